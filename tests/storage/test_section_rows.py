"""Large collections survive a crash at any moment of a freeze, and rewrite only the sections that have changed."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements import sections
from respkv.node.restore import Restoration
from respkv.storage import store_flushing, store_loading
from respkv.storage.log_format import LOG_WRITES
from respkv.storage.store import Store
from respkv.versions.records import HASH, LIST, identity, pack_stamp, string
from tests.support.delta_makers import Leader
from tests.support.log_entries import writes
from tests.support.tables import DictTables

Table = dict[tuple[int, bytes], bytes]


def restored(log: list[list[bytes]], table: Table, *, memory_bytes_max: int = 0) -> Store:
    """Start a node with this log and these tables."""
    restoration = Restoration(
        ring_size=16, flush_stamps={}, hints_bytes_max=1 << 20, memory_bytes_max=memory_bytes_max, now=0.0
    )
    tables = DictTables((*place, record) for place, record in table.items())
    restoration.connect(tables)
    restoration.replay([(LOG_WRITES, writes(*pairs)[1], number) for number, pairs in enumerate(log)])
    restoration.read_tables(tables)
    return restoration.store


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(40))
def test_any_crash_leaves_a_whole_collection(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    rng = random.Random(seed)
    leader, store = Leader(rng), Store(ring_size=16)
    table: Table = {}
    log: list[list[bytes]] = []
    for _ in range(8):
        for _ in range(rng.randrange(12)):
            log.append(leader.change())
            store.merge_pairs(log[-1])
        freeze, covered, is_interrupted = store.freeze([]), len(log), False
        for batch in freeze.batches(rng.randint(1, 8)):
            if rng.random() < 0.06:
                is_interrupted = True
                break
            for partition, key, record in batch:
                if record is None:
                    table.pop((partition, key), None)
                else:
                    table[partition, key] = record
            # Commands go on while a freeze is being written.
            log.append(leader.change())
            store.merge_pairs(log[-1])
        if is_interrupted:
            store = restored(log, table)
        else:
            store.written_out()
            del log[:covered]
        for key, copy in leader.copies.items():
            held = open_record(store.get_whole(key))
            assert identity(held.pack()) == identity(copy.pack())
            assert {kind: dict(part.cells.items()) for kind, part in held.parts.items()} == {
                kind: dict(part.cells.items()) for kind, part in copy.parts.items() if part.cells
            }
    used = sum(len(numbers) for numbers in store.elements.stored.rows.values())
    assert sum(partition >= 1 << 14 for partition, _ in table) <= used, "no row is forgotten"


@pytest.mark.slow
def test_a_change_writes_one_section_of_a_large_collection() -> None:
    leader, store = Leader(random.Random(1)), Store(ring_size=16)
    copy = leader.copies[b"a"]
    part = copy.part(HASH, pack_stamp(leader.stamp) + b"an actor")
    for number in range(100_000):
        part.put(b"element:%d" % number, b"value")
    (delta,) = copy.take_deltas()
    store.merge_pairs([b"a", delta])
    assert sum(len(record or b"") for batch in store.freeze([]).batches() for _, _, record in batch) > 3_000_000
    store.written_out()
    copy.part(HASH, pack_stamp(leader.stamp + 1) + b"an actor").put(b"new", b"")
    store.merge_pairs([b"a", *copy.take_deltas()])
    rows = [row for batch in store.freeze([]).batches() for row in batch]
    assert len(rows) == 3, "the section, the key's own row, and the deletion of the old section"
    assert sum(len(record or b"") for _, _, record in rows) < 30_000


def test_flushall_deletes_the_rows_of_a_large_collection_even_if_newer_writes_have_arrived() -> None:
    leader, store = Leader(random.Random(1)), Store(ring_size=16)
    part = leader.copies[b"a"].part(HASH, pack_stamp(leader.stamp) + b"an actor")
    for number in range(1000):
        part.put(b"%d" % number, b"")
    store.merge_pairs([b"a", *leader.copies[b"a"].take_deltas()])
    written = {(partition, key) for batch in store.freeze([]).batches() for partition, key, _ in batch}
    store.written_out()
    assert len(written) > 4
    assert not store_flushing.raise_flush_stamps(
        store, {0: pack_stamp(leader.stamp + 1)}, highest=pack_stamp(leader.stamp + 2)
    ).is_empty
    for partition in range(16):
        store_flushing.sweep(store, partition)
    assert {
        (partition, key) for batch in store.freeze([]).batches() for partition, key, record in batch if record is None
    } == written


def test_a_section_whose_row_was_deleted_is_written_again() -> None:
    """A key with two types is large, becomes small, and is large again because of the other type."""
    leader, store = Leader(random.Random(1)), Store(ring_size=16)
    copy, table = leader.copies[b"a"], Table()
    partition = store.partition(b"a")

    def save(kind: int, added: list[bytes], removed: list[bytes]) -> None:
        leader.stamp += 1
        part = copy.part(kind, pack_stamp(leader.stamp) + b"an actor")
        for name in added:
            part.put(name, b"")
        for name in removed:
            part.remove(name)
        store.merge_pairs([b"a", *copy.take_deltas()])
        for batch in store.freeze([]).batches():
            table.update({(partition, key): record or b"" for partition, key, record in batch})
        store.written_out()

    save(HASH, [b"%d" % number for number in range(300)], [])
    assert store.elements.is_divided(b"a")
    save(
        HASH,
        [],
        [
            name
            for _, section in store.open(partition, b"a").parts[HASH].cells.sections()[1:]
            for name in section.view()
        ],
    )
    assert not store.elements.is_divided(b"a")
    save(LIST, [b"%d" % number for number in range(300)], [])
    found = restored([], {place: record for place, record in table.items() if record})
    assert open_record(found.get_whole(b"a")).count() == copy.count()


def test_a_collection_that_has_lost_a_row_does_not_exist() -> None:
    leader, store = Leader(random.Random(1)), Store(ring_size=16)
    part = leader.copies[b"a"].part(HASH, pack_stamp(leader.stamp) + b"an actor")
    for number in range(1000):
        part.put(b"%d" % number, b"")
    other = string(b"v", stamp=1, actor=b"an actor")
    store.merge_pairs([b"a", *leader.copies[b"a"].take_deltas(), b"b", other, b"c", other])
    table = {
        (partition, key): record or b"" for batch in store.freeze([]).batches() for partition, key, record in batch
    }
    del table[max(table)]
    found = restored([], table, memory_bytes_max=1)
    assert not found.residency.resident
    assert not store_loading.cold(found, [b"a"]), "what is left of it would be loaded"
