"""A flush deletes all rows of a large collection that is in memory and has not changed since the last freeze."""

from __future__ import annotations

import pytest

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.node.restore import Restoration
from respkv.storage import store_flushing
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.store import Store
from respkv.versions.records import HASH, pack_stamp
from tests.support.tables import DictTables

STAMP = 1 << 50


def freeze(store: Store, tables: DictTables) -> None:
    for batch in store.freeze([]).batches():
        tables.write(batch)
    store.written_out()


@pytest.mark.parametrize("highest", [STAMP, STAMP + 2], ids=["no newer writes", "newer writes"])
def test_no_row_is_left(highest: int) -> None:
    tables, copy = DictTables(), Collection(CausalContext())
    restoration = Restoration(ring_size=16, flush_stamps={}, hints_bytes_max=1 << 20, memory_bytes_max=1 << 30, now=0.0)
    restoration.connect(tables)
    restoration.read_tables(tables)
    store = restoration.store
    store.elements.begin_paging()
    part = copy.part(HASH, pack_stamp(STAMP) + b"an actor")
    for number in range(2000):
        part.put(b"%d" % number, bytes(40))
    store.merge_pairs([b"k", *copy.take_deltas()])
    freeze(store, tables)
    assert store.elements.stored.roots == {b"k"}
    assert list(tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1))

    store_flushing.raise_flush_stamps(store, {0: pack_stamp(STAMP + 1)}, highest=pack_stamp(highest))
    for partition in list(store.unswept):
        store_flushing.sweep(store, partition)
    freeze(store, tables)
    assert not store.elements.stored.roots
    assert not list(tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1))
