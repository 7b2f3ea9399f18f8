"""How much memory the elements of collections take, packed, open and flushed."""

from __future__ import annotations

import pytest

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.storage import open_collections, store_flushing, store_unloading
from respkv.storage.garbage import PAGE_COST
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES
from respkv.storage.open_collections import OPEN_BYTES
from respkv.storage.store import Store
from respkv.versions.records import ABSENT, SET, pack_stamp, string

STAMP = 1 << 50


def collection(stamp: int, *names: bytes) -> bytes:
    """Return the delta of one SADD."""
    made = Collection(CausalContext())
    part = made.part(SET, pack_stamp(stamp) + b"an actor")
    for name in names:
        part.put(name, b"")
    (delta,) = made.take_deltas()
    return delta


def flush(store: Store) -> None:
    """Write to the tables what they lack."""
    for _ in store.freeze([]).batches():
        pass
    store.written_out()


def test_open_collections_are_packed_once_they_are_idle() -> None:
    store = Store(ring_size=16)
    store.residency.bound(1)
    names = [b"%d" % number for number in range(100)]
    for number, key in enumerate(names):
        store.merge_pairs([key, collection(STAMP + number, *names)])
    flush(store)
    open_bytes = store.used_bytes
    assert open_bytes > 100 * (OPEN_BYTES + 100 * 16)
    assert not all(store.elements.pack_unused(1000, store.add_packed) for _ in range(2)), "one portion is not enough"
    while not store.elements.pack_unused(1000, store.add_packed):
        pass
    packed = {key: store.get_whole(key) for key in names}
    assert (
        store.used_bytes
        == sum(len(key) + len(record) + ENTRY_OVERHEAD_BYTES for key, record in packed.items())
        < open_bytes / 3
    )
    # A packed collection can be changed again.
    store.merge_pairs([b"1", collection(2 * STAMP, b"new")])
    assert len(open_record(store.get_whole(b"1")).parts[SET]) == 101


@pytest.mark.slow
def test_before_format_8_large_collections_stay_in_memory_packed_by_section() -> None:
    store = Store(ring_size=16)
    store.residency.bound(1)
    names = [b"%d" % number for number in range(15_000)]
    store.merge_pairs([b"k", collection(STAMP, *names)])
    # A long record arrives in packed sections.
    for part in store.open(store.partition(b"k"), b"k").parts.values():
        for _, section in part.cells.sections():
            section.open()
    store.elements.measure_all()
    flush(store)
    open_bytes = store.used_bytes
    for _ in range(100):
        store.elements.pack_unused(1000, store.add_packed)
    assert len(store.get_whole(b"k")) < store.used_bytes < open_bytes / 3
    assert store_unloading.unload(store, 0, keep=(), partitions_max=16) == 0
    # It is deleted at once, and freed in many steps.
    store.merge_pairs([b"k", string(b"", stamp=2 * STAMP, actor=b"an actor")])
    assert store.used_bytes < 1000
    store.garbage.free_some(PAGE_COST)
    assert not store.garbage.is_empty()
    while not store.garbage.is_empty():
        store.garbage.free_some()


@pytest.mark.slow
def test_a_large_collection_that_was_cleared_takes_no_memory() -> None:
    store, partition = Store(ring_size=16), Store(ring_size=16).partition(b"k")
    store.merge_pairs([b"k", collection(STAMP, *(b"%d" % number for number in range(10_000)))])
    flush(store)
    assert store.elements.bytes == store.elements.large_bytes > 100_000
    cleared = store.open(partition, b"k")
    cleared.clear(pack_stamp(2 * STAMP) + b"an actor")
    store.update(partition, b"k", cleared)
    assert store.elements.large_bytes == 0
    assert store.elements.bytes < 2000


def test_elements_before_flushall_do_not_return() -> None:
    store, partition = Store(ring_size=16), Store(ring_size=16).partition(b"k")
    before, after = collection(STAMP, b"before"), collection(STAMP + 10, b"after")
    store.merge_pairs([b"k", before])
    store_flushing.raise_flush_stamps(store, {0: pack_stamp(STAMP + 5)}, highest=pack_stamp(STAMP + 10))
    assert store.get_whole(b"k") == b""
    # This replica has not removed the old record yet. Another one never had it, and gets both deltas late.
    other = Store(ring_size=16, flush_stamps={0: store.flush_stamps[0]})
    store.merge_pairs([b"k", after])
    other.merge_pairs([b"k", after, b"k", before])
    store_flushing.sweep(store, partition)
    assert store.get_whole(b"k") == other.get_whole(b"k")
    assert list(open_record(store.get_whole(b"k")).parts[SET].cells) == [b"after"]


def test_a_fallback_does_not_pack_everything_that_it_has_seen_removed_after_each_removal() -> None:
    leader, store = Collection(CausalContext()), Store(ring_size=16)
    names = [b"%d" % number for number in range(100)]
    for name in names:
        leader.part(SET, pack_stamp(STAMP) + b"an actor").put(name, b"")
    leader.take_deltas()
    for number, name in enumerate(names, 1):
        leader.part(SET, pack_stamp(STAMP + number) + b"an actor").remove(name)
        store.merge_pairs([b"k", *leader.take_deltas()])
    assert store.elements.is_open(b"k")
    assert len(open_record(store.get_whole(b"k")).gone) == 100
    # Once it has the elements' writes, it needs to remember nothing.
    store.merge_pairs([b"k", collection(STAMP, *names)])
    assert not open_record(store.get_whole(b"k")).gone
    assert not store.open(store.partition(b"k"), b"k").count()


@pytest.mark.slow
def test_a_large_collection_that_was_written_anew_is_freed_in_many_steps() -> None:
    leader, store = Collection(CausalContext()), Store(ring_size=16)
    part = leader.part(SET, pack_stamp(STAMP) + b"an actor")
    for number in range(15_000):
        part.put(b"%d" % number, b"")
    store.merge_pairs([b"k", *leader.take_deltas()])
    leader.clear(pack_stamp(STAMP + 1) + b"an actor")
    leader.part(SET, pack_stamp(STAMP + 2) + b"an actor").put(b"1", b"")
    store.merge_pairs([b"k", *leader.take_deltas()])
    assert list(open_record(store.get_whole(b"k")).parts[SET].cells) == [b"1"]
    store.garbage.free_some(PAGE_COST)
    assert not store.garbage.is_empty()


@pytest.mark.slow
def test_a_flushed_collection_has_no_record_although_it_is_still_open() -> None:
    """A freeze wrote it to the tables, and packed a large one all at once."""
    store, names = Store(ring_size=16), [b"%d" % number for number in range(10_000)]
    for key, count in ((b"small", 100), (b"large", 10_000)):
        store.merge_pairs([key, collection(STAMP, *names[:count])])
    flush(store)
    assert not store_flushing.raise_flush_stamps(
        store, {0: pack_stamp(STAMP + 1)}, highest=pack_stamp(2 * STAMP)
    ).is_empty, "it is not swept at once"
    assert store.elements.is_open(b"small")
    assert store.get_whole(b"small") == ABSENT
    written = {key: record for batch in store.freeze([]).batches() for _, key, record in batch}
    assert written[b"large"] is None


@pytest.mark.slow
def test_a_lagging_copy_walks_its_removals_only_a_few_times_during_a_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(open_collections, "REMOVALS_MIN", 30)
    leader, names = Collection(CausalContext()), [b"%d" % number for number in range(300)]
    additions: list[bytes] = []
    for number, name in enumerate(names):
        leader.part(SET, pack_stamp(STAMP + number) + b"an actor").put(name, b"")
        additions += leader.take_deltas()

    part = leader.part(SET, pack_stamp(STAMP + 1000) + b"an actor")
    for name in names[1:]:
        part.remove(name)
    store = Store(ring_size=16)
    store.elements.limit_large(1)
    store.merge_pairs([b"key", *leader.take_deltas()])
    assert list(store.elements.lagging) == [b"key"]

    walked: list[int] = []
    forget = Collection.forget_seen_removals
    monkeypatch.setattr(Collection, "forget_seen_removals", lambda self: (walked.append(len(self.gone)), forget(self)))
    for addition in additions[:250]:
        store.merge_pairs([b"key", addition])
    assert list(store.elements.lagging) == [b"key"]
    for addition in additions[250:]:
        store.merge_pairs([b"key", addition])
    assert (store.elements.lagging, store.open(store.partition(b"key"), b"key").count()) == ({}, 1)
    assert sum(walked) < 3 * len(names)
