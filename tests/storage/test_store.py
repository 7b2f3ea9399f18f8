"""Tests of the store: a random history against a dictionary, then single situations."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from respkv.storage import residency, store_flushing, store_loading, store_unloading
from respkv.storage import store as storage
from respkv.storage.freeze import BATCH_ROWS, Row
from respkv.storage.garbage import FREED_PER_TURN, FREED_PER_TURN_MIN
from respkv.storage.hash_trees import HashTrees
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES, entry_bytes
from respkv.storage.store import Store
from respkv.storage.timetables import tick_of
from respkv.versions import records
from respkv.versions.records import ABSENT, pack_stamp
from respkv.versions.vectors import successor
from tests.support.keyspace_alone import Leader
from tests.support.tables import DictTables

RING_SIZE = 16
KEYS = [b"key:%d" % number for number in range(12)]
NAMES = st.sampled_from(KEYS)
ACTOR = b"actor-aa"


def expire_some(store: Store, now_ms: int, keys_max: int) -> int:
    """Check some keys as a node does, but without waiting for the end of the tick. Returns how many have expired."""
    keys = store.key_counts.timetable.take(tick_of(now_ms), keys_max)
    expired = store.expire_keys(keys, now_ms)
    for key in keys:
        if key in store.key_counts.volatile[store.partition(key)]:
            store.key_counts.postpone(store.partition(key), key, now_ms, now_ms=now_ms)
    return len(expired)


class StoreAgainstModel(RuleBasedStateMachine):
    """The model has the newest record of each key that exists."""

    def __init__(self) -> None:
        super().__init__()
        self.store = Store(ring_size=RING_SIZE)
        self.tables: dict[bytes, bytes] = {}
        self.model: dict[bytes, bytes] = {}
        self.stamp = 10
        self.now_ms = 0
        self.batches: Iterator[list[Row]] | None = None

    def load(self, key: bytes) -> None:
        for partition, cold in store_loading.cold(self.store, [key]):
            store_loading.loaded(self.store, partition, cold, self.tables.get(cold))

    def alive(self, record: bytes) -> bytes:
        return records.without_expired_value(record, self.now_ms)

    @rule(
        key=NAMES,
        value=st.binary(max_size=4),
        kind=st.sampled_from(["set", "set", "delete", "expire"]),
        late=st.integers(0, 12),
        ttl=st.integers(0, 9),
    )
    def write(self, key: bytes, value: bytes, kind: str, late: int, ttl: int) -> None:
        self.stamp += 1
        stamp = max(self.stamp - late, 1)
        if kind == "delete":
            record = records.tombstone(stamp=stamp, actor=ACTOR)
        else:
            record = records.string(
                value, stamp=stamp, actor=ACTOR, expire_at_ms=self.now_ms + ttl if kind == "expire" else None
            )
        self.load(key)
        partition = self.store.partition(key)
        held = self.store.get(key)
        newer = self.store.merge(partition, key, record)
        if record >= self.store.flush_stamps[0]:
            assert newer == (held > record)
            self.model[key] = max(self.model.get(key, ABSENT), record)
        else:
            assert newer

    @rule(keys=st.lists(NAMES, min_size=1, unique=True))
    def write_many(self, keys: list[bytes]) -> None:
        pairs: list[bytes] = []
        for key in keys:
            self.stamp += 1
            self.load(key)
            pairs += (key, records.string(b"many", stamp=self.stamp, actor=ACTOR))
        assert self.store.merge_many([self.store.partition(key) for key in keys], pairs) == []
        assert self.store.merge_pairs(pairs) == []
        for key, record in zip(pairs[::2], pairs[1::2], strict=True):
            if record >= self.store.flush_stamps[0]:
                self.model[key] = max(self.model.get(key, ABSENT), record)

    @rule(key=NAMES)
    def read(self, key: bytes) -> None:
        self.load(key)
        assert self.alive(self.store.get(key)) == self.alive(self.model.get(key, ABSENT))

    @rule(key=NAMES)
    def forget(self, key: bytes) -> None:
        self.load(key)
        self.store.forget(self.store.partition(key), key)
        self.model.pop(key, None)

    @precondition(lambda self: self.batches is None)
    @rule()
    def freeze(self) -> None:
        self.batches = self.store.freeze([]).batches()

    @precondition(lambda self: self.batches is not None)
    @rule()
    def flush(self) -> None:
        assert self.batches is not None
        for batch in self.batches:
            assert len(batch) <= BATCH_ROWS
            for partition, key, record in batch:
                assert partition == self.store.partition(key)
                if record is None:
                    self.tables.pop(key, None)
                else:
                    self.tables[key] = record
        self.store.written_out()
        self.batches = None

    @rule(limit=st.sampled_from([0, 500, 1500]))
    def bound(self, limit: int) -> None:
        self.store.residency.bound(limit)

    @precondition(lambda self: self.store.residency.bounded)
    @rule(limit=st.integers(0, 1500), keep=st.sets(NAMES, max_size=2), partitions=st.integers(1, 16))
    def unload(self, limit: int, keep: set[bytes], partitions: int) -> None:
        there = {key for key in keep if key in self.store.partitions[self.store.partition(key)]}
        store_unloading.unload(self.store, limit, keep=dict.fromkeys(keep, 1), partitions_max=partitions)
        assert all(key in self.store.partitions[self.store.partition(key)] for key in there)

    @rule(keep=st.sets(NAMES, max_size=2))
    def drop_absent(self, keep: set[bytes]) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(residency, "ABSENT_KEYS_MAX", 2)
            store_unloading.drop_absent(self.store, keep=keep)

    @rule(milliseconds=st.integers(0, 8), keys_max=st.integers(1, 20))
    def expire(self, milliseconds: int, keys_max: int) -> None:
        self.now_ms += milliseconds
        assert expire_some(self.store, self.now_ms, keys_max) <= keys_max

    @rule(back=st.integers(0, 6), knows=st.booleans())
    def flush_all(self, back: int, knows: bool) -> None:  # noqa: FBT001
        """If this node hears of FLUSHALL late, it may have records above the floor."""
        floor = pack_stamp(max(self.stamp + 1 - back, 1))
        highest = pack_stamp(self.stamp)
        if not knows and highest < floor:
            highest = pack_stamp(self.stamp + 5)
        before = self.store.flush_stamps[0]
        was_unused = all(map(self.store.is_unused, range(RING_SIZE)))
        emptied = store_flushing.raise_flush_stamps(self.store, {0: floor}, highest=highest).is_empty
        if floor > before:
            assert emptied == (highest < floor or was_unused)
            self.model = {key: record for key, record in self.model.items() if record >= floor}
        self.stamp = max(self.stamp, int.from_bytes(floor))

    @rule(partition=st.integers(0, RING_SIZE - 1))
    def sweep(self, partition: int) -> None:
        store_flushing.sweep(self.store, partition)

    @precondition(lambda self: self.store.residency.unread)
    @rule(choice=st.integers(0, 99), rows_max=st.integers(1, 2), limit=st.sampled_from([0, 1, 1500]))
    def startup_scan(self, choice: int, rows_max: int, limit: int) -> None:
        unread = self.store.residency.unread
        partition = list(unread)[choice % len(unread)]
        tables = DictTables((self.store.partition(key), key, record) for key, record in self.tables.items())
        rows, next_hash = tables.scan(partition, first_hash=unread[partition], rows_max=rows_max)
        store_loading.startup_scan(self.store, partition, rows, next_hash, memory_bytes_max=limit)

    @precondition(lambda self: self.batches is None)
    @rule()
    def restart(self) -> None:
        self.freeze()
        self.flush()
        self.store = Store(ring_size=RING_SIZE, flush_stamps={0: self.store.flush_stamps[0]})
        store_loading.begin_startup_scan(self.store, sorted({self.store.partition(key) for key in self.tables}))
        self.store.residency.note_newest_row(pack_stamp(self.stamp))

    @rule()
    def delete_flushed(self) -> None:
        """Delete flushed rows from the tables, some time later."""
        self.tables = {key: record for key, record in self.tables.items() if record >= self.store.flush_stamps[0]}
        self.store.garbage.free_some()

    def stored(self, key: bytes) -> bytes:
        """The record of a key in memory or in the tables."""
        in_tables = ABSENT if self.store.residency.resident else self.tables.get(key, ABSENT)
        record = self.store.partitions[self.store.partition(key)].get(key, in_tables)
        return record if record >= self.store.flush_stamps[0] else ABSENT

    def check_counts(self, partition: int) -> None:
        """Counts and trees cover the keys in memory, and the rows that the survey has read."""
        store, tree = self.store, HashTrees(ring_size=RING_SIZE)
        keys = [key for key in KEYS if store.partition(key) == partition]
        keys = [
            key for key in keys if key in store.partitions[partition] or not store.residency.is_unread(partition, key)
        ]
        sizes = [entry_bytes(key, self.stored(key)) for key in keys if records.holds_value(self.stored(key))]
        assert (store.key_counts.live[partition], store.live_bytes([partition])) == (len(sizes), sum(sizes))
        expiring = [key for key in keys if records.traits(self.stored(key)) & records.WILL_EXPIRE]
        assert store.key_counts.awaiting_expiry_count(partition) == len(expiring)
        assert store.key_counts.expiry_counts(range(partition, partition + 1))[0] == len(expiring)
        assert store.key_counts.size_of(range(partition, partition + 1)) == len(sizes)
        assert store.key_counts.sizes_of(range(partition, partition + 1)).total == len(sizes)
        assert store.key_counts.reapable_count == sum(map(len, store.key_counts.reapable))
        assert (partition in store.trees.spoilt) == (partition in store.residency.unread)
        if not store.tree_changes.count():
            for key in keys:
                tree.replace(partition, key, ABSENT, records.identity(self.stored(key)))
            assert store.trees.roots[partition] == tree.roots[partition]

    @rule()
    def update_trees(self) -> None:
        self.store.update_trees(100)

    @invariant()
    def nothing_is_lost_and_nothing_comes_back(self) -> None:
        store = self.store
        held_bytes = 0
        for key in KEYS:
            in_memory = store.partitions[store.partition(key)].get(key)
            in_tables = self.tables.get(key, ABSENT)
            if in_memory is not None:
                held_bytes += len(key) + len(in_memory) + ENTRY_OVERHEAD_BYTES
                if in_memory != in_tables:
                    is_below = in_memory < store.flush_stamps[0] and in_tables < store.flush_stamps[0]
                    assert (
                        store.residency.is_on_its_way(store.partition(key), key)
                        or (not in_memory and in_tables < store.flush_stamps[0])
                        or is_below
                    )
            elif in_tables >= store.flush_stamps[0] and store.residency.resident and in_tables:
                assert store.residency.is_on_its_way(store.partition(key), key)
            assert self.alive(self.stored(key)) == self.alive(self.model.get(key, ABSENT)), key
        assert store.used_bytes == held_bytes
        for partition in range(RING_SIZE):
            if partition not in store.unswept:
                self.check_counts(partition)
            volatile = store.key_counts.volatile[partition]
            assert volatile.keys() == {
                key for key, record in store.partitions[partition].items() if records.will_expire(record)
            }
            assert all(key in slot.keys for key, slot in volatile.items())


TestStore = pytest.mark.slow(StoreAgainstModel.TestCase)
TestStore.settings = settings(max_examples=80, stateful_step_count=40)


@pytest.mark.slow
def test_only_some_absent_keys_are_remembered() -> None:
    store = Store(ring_size=RING_SIZE)
    store.residency.bound(1)
    store.merge_pairs([b"k", records.string(b"v", stamp=5, actor=ACTOR)])
    list(store.freeze([]).batches())
    store.written_out()
    assert store_unloading.unload(store, 0, keep={}, partitions_max=RING_SIZE) == 1
    store.residency.bound(0)
    asked = [b"missing:%d" % number for number in range(residency.ABSENT_KEYS_MAX + 1000)]
    for key in asked:
        store_loading.loaded(store, store.partition(key), key, None)
        store_unloading.drop_absent(store, keep=asked[:10])
    assert sum(map(len, store.partitions)) <= residency.ABSENT_KEYS_MAX
    assert not store_loading.cold(store, asked[:10])
    assert len(store_loading.cold(store, asked)) == 1000


@pytest.mark.slow
def test_keys_that_were_deleted_leave_memory_once_the_tables_lack_them() -> None:
    store = Store(ring_size=RING_SIZE)
    store.residency.bound(1 << 30)
    deleted = [b"deleted:%d" % number for number in range(residency.ABSENT_KEYS_MAX + 1000)]
    for key in deleted:
        store.merge_pairs([key, records.string(b"v", stamp=5, actor=ACTOR)])
        store.forget(store.partition(key), key, by_all=True)
    for _ in store.freeze([]).batches():
        store_unloading.drop_absent(store, keep=())
        assert sum(map(len, store.partitions)) == len(deleted), "the tables may still have them"
    store.written_out()
    store_unloading.drop_absent(store, keep=())
    assert sum(map(len, store.partitions)) == residency.ABSENT_KEYS_MAX


def test_a_freeze_writes_each_key_once_as_it_is_when_its_batch_is_made() -> None:
    store = Store(ring_size=RING_SIZE)
    extra: list[Row] = [(0xFFFE, b"hint%d" % number, b"\xff") for number in range(BATCH_ROWS + 1)]
    old, new = (records.string(b"v", stamp=stamp, actor=ACTOR) for stamp in (5, 6))
    keys = [b"k%d" % number for number in range(BATCH_ROWS + 1)]
    store.merge_pairs([word for key in keys for word in (key, old)])
    freeze = store.freeze(extra)
    store.merge_pairs([word for key in keys for word in (key, new)])
    batches = list(freeze.batches())
    assert [len(batch) for batch in batches] == [BATCH_ROWS, BATCH_ROWS, 2]
    rows = [row for batch in batches for row in batch]
    assert rows[: len(extra)] == extra
    written = sorted((store.partition(key), key, new) for key in keys)
    assert sorted(rows[len(extra) :]) == written
    store.written_out()
    # The keys are written again, because the store does not know that the rows were new already.
    assert sorted(row for batch in store.freeze([]).batches() for row in batch) == written


def test_a_freeze_writes_big_records_one_by_one() -> None:
    store = Store(ring_size=RING_SIZE)
    big = records.string(bytes(300_000), stamp=5, actor=ACTOR)
    store.merge_pairs([b"a", big, b"b", big, b"c", big])
    assert [len(batch) for batch in store.freeze([]).batches()] == [1, 1, 1]


@pytest.mark.slow
def test_overwriting_takes_no_memory_until_the_next_freeze() -> None:
    store = Store(ring_size=RING_SIZE)
    partition = store.partition(b"hot")

    def overwrite(first: int) -> None:
        for stamp in range(first, first + 20_000, 2):
            store.merge(partition, b"hot", records.string(b"v", stamp=stamp, actor=ACTOR))
            store.merge_many([partition], [b"hot", records.string(b"v", stamp=stamp + 1, actor=ACTOR)])

    overwrite(1)
    tracemalloc.start()
    try:
        overwrite(20_001)
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < 10_000


def test_deleted_copies_leave_nothing_in_memory() -> None:
    store = Store(ring_size=RING_SIZE)
    for number in range(1000):
        key = b"guest:%d" % number
        store.merge_pairs([key, records.string(b"v", stamp=5, actor=ACTOR)])
        store.forget(store.partition(key), key)
    assert not any(store.partitions)
    assert store.keys_count() == 0
    assert all(record is None for batch in store.freeze([]).batches() for _, _, record in batch)


def test_a_start_counts_all_records_and_keeps_those_that_fit() -> None:
    store = Store(ring_size=RING_SIZE, flush_stamps={0: pack_stamp(3)})
    store.residency.bound(3000)
    newer = records.string(b"log", stamp=9, actor=ACTOR)
    store.merge_pairs([b"key:1", newer, b"key:2", records.string(b"log", stamp=4, actor=ACTOR)])
    for number in range(40):
        key = b"key:%d" % number
        store_loading.warm(
            store,
            store.partition(key),
            key,
            records.string(b"table", stamp=5 if number else 2, actor=ACTOR),
            memory_bytes_max=3000,
        )
    assert not store.residency.resident
    assert store.used_bytes < 3000 + 300
    assert store.used_bytes == sum(
        len(key) + len(record) + ENTRY_OVERHEAD_BYTES
        for in_memory in store.partitions
        for key, record in in_memory.items()
    )
    assert store.get(b"key:1") == newer
    assert records.value_of(store.get(b"key:2"), 0) == b"table"
    assert store.keys_count() == 39, "key 0 was flushed"


def test_expiry_removes_the_value_and_keeps_the_version() -> None:
    store = Store(ring_size=RING_SIZE)
    store.merge_pairs([b"k", records.string(b"value", stamp=5, actor=ACTOR, expire_at_ms=100)])
    assert [expire_some(store, now_ms, 1000) for now_ms in (99, 100, 200)] == [0, 1, 0]
    assert (records.stamp_of(store.get(b"k")), store.keys_count()) == (5, 0)
    # A late write of an older version does not bring the key back.
    assert store.merge_pairs([b"k", records.string(b"older", stamp=4, actor=ACTOR)]) == [0]
    assert records.value_of(store.get(b"k"), 100) is None


@pytest.mark.parametrize("name", [b"k%d", b"{one partition}%d"])
def test_many_keys_that_expire_at_once_are_removed_in_limited_steps(name: bytes) -> None:
    store = Store(ring_size=RING_SIZE)
    for number in range(1000):
        store.merge_pairs([name % number, records.string(b"value", stamp=5, actor=ACTOR, expire_at_ms=100)])
        store.merge_pairs([b"later" + name % number, records.string(b"value", stamp=5, actor=ACTOR, expire_at_ms=200)])
    steps = [expire_some(store, 100, 60) for _ in range(1000 // 60 + 1)]
    assert sum(steps) == 1000
    assert max(steps) <= 60
    assert store.keys_count() == 1000


def test_a_late_write_from_before_flushall_is_refused() -> None:
    store = Store(ring_size=RING_SIZE)
    old = records.string(b"v", stamp=5, actor=ACTOR)
    store.merge_pairs([b"k", old])
    assert store_flushing.raise_flush_stamps(store, {0: pack_stamp(6)}, highest=pack_stamp(5)).is_empty
    assert store.get(b"k") == ABSENT
    # The coordinator is told that the write has lost. If the client still waits, it writes again with a new stamp.
    assert store.merge_pairs([b"k", old]) == [0]
    assert store.merge_many([store.partition(b"k")], [b"k", old]) == [0]
    store_loading.loaded(store, store.partition(b"k"), b"k", old)
    assert store.get(b"k") == ABSENT
    assert store.merge_pairs([b"k", records.string(b"v", stamp=7, actor=ACTOR)]) == []
    assert not store_flushing.raise_flush_stamps(store, {0: pack_stamp(6)}, highest=pack_stamp(9)).is_empty
    assert records.stamp_of(store.get(b"k")) == 7


def test_the_memory_of_flushed_siblings_is_free() -> None:
    store = Store(ring_size=RING_SIZE)
    store.residency.bound(1 << 30)
    for stamp, actor in ((5, b"actor-aa"), (7, b"actor-bb")):
        store.merge_pairs([b"k", successor(ABSENT, ABSENT, records.string(b"v" * 100, stamp=stamp, actor=actor))])
    assert records.siblings_count(store.get(b"k")) == 2
    store_flushing.raise_flush_stamps(store, {0: pack_stamp(6)}, highest=pack_stamp(7))
    store_flushing.sweep(store, store.partition(b"k"))
    assert records.siblings_count(store.get(b"k")) == 1
    assert store.used_bytes == len(b"k") + len(store.get(b"k")) + ENTRY_OVERHEAD_BYTES


def test_a_limit_that_is_set_later_unloads_only_some_records_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Setting `maxmemory` took 0.15 s with 500,000 keys, and a turn could unload all records of a partition."""
    monkeypatch.setattr(storage, "FREED_PER_TURN", 100)
    store = Store(ring_size=RING_SIZE)
    keys = [b"key:%d" % number for number in range(1000)]
    store.merge_pairs([word for key in keys for word in (key, records.string(b"v", stamp=5, actor=ACTOR))])
    list(store.freeze([]).batches())
    store.written_out()
    store.forget(store.partition(keys[0]), keys[0], by_all=True)
    store.residency.bound(1)
    assert [store_unloading.unload(store, 0, keep={}, partitions_max=RING_SIZE // 2) for _ in range(3)] == [
        100,
        100,
        100,
    ]
    assert store_loading.cold(store, keys[:1]) == [], "the tables still have it"


def test_records_that_are_used_stay_in_memory_while_others_come_and_go() -> None:
    store, limit = Store(ring_size=RING_SIZE), 200_000
    store.residency.bound(limit)
    store.residency.note_unloaded()
    read: list[bytes] = []

    def row(_: int, key: bytes) -> bytes:
        read.append(key)
        return records.string(bytes(200), stamp=(len(read) // 10 << 16) + len(read) % 10, actor=ACTOR)

    store.cached_rows.connect(row)
    hot = [b"hot:%d" % number for number in range(50)]
    for turn in range(300):
        assert not store_loading.cold(store, [*hot, *(b"%d:%d" % (turn, number) for number in range(10))])
        store.cached_rows.end_turn()
        store_unloading.unload(store, limit, keep={})
        assert store.used_bytes <= limit
    assert sum(key in hot for key in read) < 1.2 * len(hot)


@pytest.mark.slow
def test_the_keys_of_a_freeze_are_freed_little_by_little() -> None:
    store, keys = Store(ring_size=RING_SIZE), [b"k%d" % number for number in range(3 * FREED_PER_TURN)]
    for key in keys:
        store.merge_pairs([key, records.tombstone(stamp=5, actor=ACTOR)])
        store.forget(store.partition(key), key, by_all=True)
    listed, freeze = list(store.dirty.listed), store.freeze([])
    assert sum(map(len, freeze.batches())) == len(keys)
    store.written_out()
    assert freeze.deleted == []
    store.garbage.free_some()
    assert sum(map(len, listed)) == len(keys) - FREED_PER_TURN


@pytest.mark.parametrize("during", ["nothing", "deletion", "load", "sweep"])
def test_new_keys_are_only_counted_and_a_freeze_writes_no_others(during: str) -> None:
    store = Store(ring_size=RING_SIZE)
    partition = store.partition(b"a")

    def write(*names: bytes, stamp: int) -> None:
        for name in names:
            store.merge(partition, b"{a}" + name, records.string(b"v", stamp=stamp, actor=ACTOR))

    def written(batches: Iterator[list[Row]]) -> list[bytes]:
        names = sorted(key[3:] for batch in batches for _, key, _ in batch)
        store.written_out()
        return names

    write(b"1", b"2", b"3", stamp=5)
    write(b"1", stamp=6)
    assert store.dirty.all_listed(partition) == []
    assert written(store.freeze([]).batches()) == [b"1", b"2", b"3"]
    write(b"4", b"2", b"5", stamp=7)
    batches = store.freeze([]).batches()
    write(b"6", stamp=8)
    if during == "deletion":
        store.forget(partition, b"{a}6")
    elif during == "load":
        store_loading.loaded(store, partition, b"{a}0", records.string(b"v", stamp=1, actor=ACTOR))
    elif during == "sweep":
        store_flushing.raise_flush_stamps(store, {0: records.pack_stamp(6)}, highest=records.pack_stamp(8))
        store_flushing.sweep(store, partition)
    write(b"7", b"5", stamp=9)
    assert written(batches) == [b"2", b"4", b"5"]
    assert written(store.freeze([]).batches()) == [b"5", b"6", b"7"]


def test_what_a_flush_leaves_of_collections_is_reaped_or_removed() -> None:
    """Their last changes are later than the flush, and the elements that these were about are not."""
    leader = Leader()
    leader("SADD", "emptied", "a", "b")
    leader("HSETEX", "hash", "EX", 100, "FIELDS", 1, "old", 1)
    leader.end_turn()
    floor = records.pack_stamp(leader.clock.next())
    for line in ("SREM emptied a", "HPERSIST hash FIELDS 1 old", "HSET hash new 1"):
        leader(*line.split())
    leader.end_turn()
    store, counts = leader.store, leader.store.key_counts
    store_flushing.raise_flush_stamps(store, {0: floor}, highest=records.pack_stamp(leader.clock.last))
    for partition in range(store.layout.ring_size):
        store_flushing.sweep(store, partition)
    assert [key for keys in counts.reapable for key in keys] == [b"emptied"]
    assert [key for keys in (*counts.volatile, *counts.with_deadlines) for key in keys] == [b"hash"] * 2


@pytest.mark.parametrize("place", ["open", "packed", "row"])
def test_a_flush_leaves_nothing_of_a_key_that_had_expired_before_it(place):
    """The leader's stamps are ahead of its clock, so its last write is newer than the flush."""
    leader = Leader()
    leader("SADD", "k", "a")
    leader("PEXPIRE", "k", 100)
    leader.clock.advance(leader.turn.wall_ms + 1000)
    floor = pack_stamp(leader.clock.next())
    leader("SADD", "k", "b")
    leader.end_turn()
    store, partition, record = leader.store, leader.store.partition(b"k"), leader.store.get_whole(b"k")
    if place == "row":
        store = Store(ring_size=16, flush_stamps={0: floor})
        store_loading.begin_startup_scan(store, [partition])
        store_loading.startup_scan(store, partition, [(b"k", record)], None, memory_bytes_max=0)
    else:
        store.open(partition, b"k")
        if place == "packed":
            store.elements.close(b"k", store.add_packed)
        store_flushing.raise_flush_stamps(store, {0: floor}, highest=pack_stamp(leader.clock.last))
        store_flushing.sweep(store, partition)
    assert (store.records(partition), any(store.trees.leaves(partition)), store.used_bytes) == ({}, False, 0)


def test_a_quiet_turn_frees_little_and_a_busy_one_more_than_it_changes() -> None:
    store = Store(ring_size=RING_SIZE)
    store.size_steps()
    assert store.step_size == FREED_PER_TURN_MIN
    for number in range(1000):
        key = b"k%d" % number
        store.dirty.add(store.partition(key), key)
        store.dirty.add(store.partition(key), key)
    assert store.dirty.count() == 1000
    store.size_steps()
    assert 1000 < store.step_size <= FREED_PER_TURN
    store.freeze([])
    store.size_steps()
    assert (store.dirty.count(), store.step_size) == (0, FREED_PER_TURN_MIN)
