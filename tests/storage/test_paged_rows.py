"""Large collections whose sections leave memory: what is read and written, and what a crash leaves behind."""

import random

import pytest

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.comparison import Snapshot
from respkv.datatypes.elements import directory, sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.errors import DamageError
from respkv.node.restore import Restoration
from respkv.storage import store_loading, store_unloading
from respkv.storage.dropped_rows import COUNTER_KEY, PAGES_PER_BATCH
from respkv.storage.freeze import DROPPED_PARTITION, UNITS_PARTITION
from respkv.storage.log_format import LOG_WRITES
from respkv.storage.paged_rows import is_root, page_rows, rows_below
from respkv.versions.records import HASH, LIST, SORTED_SET, pack_stamp, string
from tests.support.delta_makers import Leader
from tests.support.log_entries import writes
from tests.support.tables import DictTables

STAMP = 1 << 50
EVERYTHING = 1 << 60


def started(tables, log=(), *, memory_bytes_max=1 << 30):
    restoration = Restoration(
        ring_size=16, flush_stamps={}, hints_bytes_max=1 << 20, memory_bytes_max=memory_bytes_max, now=0.0
    )
    restoration.connect(tables)
    restoration.replay([(LOG_WRITES, writes(*pairs)[1], number) for number, pairs in enumerate(log)])
    restoration.read_tables(tables)
    restoration.store.elements.begin_paging()
    return restoration.store


def freeze(store, tables):
    """Return how many bytes it has written."""
    size = 0
    for batch in store.freeze([]).batches():
        tables.write(batch)
        size += sum(len(record or b"") for _, _, record in batch)
    store.written_out()
    return size


def merge(store, tables, pairs):
    for partition, key in store_loading.cold(store, pairs[::2]):
        store_loading.loaded(store, partition, key, tables.get_row(partition, key))
    store.merge_pairs(pairs)


def opened(store, tables, key):
    store_loading.loaded(store, store.partition(key), key, tables.get_row(store.partition(key), key))
    return store.open(store.partition(key), key)


def left_over(tables):
    """Return the rows of units to which no root refers, and the entries of dropped rows."""
    pages = [page for _, _, row in tables.rows(0, DROPPED_PARTITION) if is_root(row) for page in page_rows(row)]
    used = {*pages, *[unit for page in pages for unit in rows_below(page, tables.get_row)]}
    units = {int.from_bytes(key) for _, key, _ in tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1)}
    assert used <= units
    return units - used, [key for _, key, _ in tables.rows(DROPPED_PARTITION, UNITS_PARTITION) if key != COUNTER_KEY]


def filled(kind, count, *, per_delta=1000):
    """Return a store that has only the root of a key in memory, its tables, and the leader's copy."""
    tables, copy = DictTables(), Collection(CausalContext())
    store = started(tables)
    for first in range(0, count, per_delta):
        part = copy.part(kind, pack_stamp(STAMP + first) + b"an actor")
        for number in range(first, first + per_delta):
            part.put(b"%08d" % number, pack_stamp(number * 7919 % count) if kind == SORTED_SET else bytes(40))
        store.merge_pairs([b"k", *copy.take_deltas()])
    freeze(store, tables)
    return started(tables), tables, copy


def change(copy, kind, name, *, stamp=2 * STAMP, actor=b"an actor"):
    copy.part(kind, pack_stamp(stamp) + actor).put(name, pack_stamp(5))
    return [b"k", *copy.take_deltas()]


@pytest.fixture
def tiny(monkeypatch):
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
    monkeypatch.setattr(directory, "UNITS_MAX", 3)


@pytest.mark.slow_cases
@pytest.mark.usefixtures("tiny")
@pytest.mark.parametrize("seed", range(40))
def test_any_crash_leaves_a_whole_collection_and_no_other_rows(seed):
    rng, tables, log = random.Random(seed), DictTables(), []
    leader, store = Leader(rng), started(tables)

    def go_on():
        log.append(leader.change())
        merge(store, tables, log[-1])
        store.elements.cache.unload(rng.choice([0, EVERYTHING]))

    for _ in range(10):
        for _ in range(rng.randrange(12)):
            go_on()
        covered = len(log)
        for batch in store.freeze([]).batches(rng.randint(1, 12)):
            if rng.random() < 0.04:
                store = started(tables, log)
                break
            # The tables may stall between the building and the writing of a batch.
            if rng.random() < 0.3:
                go_on()
            tables.write(batch)
        else:
            store.written_out()
            del log[:covered]
            store_unloading.unload(store, rng.choice([1, EVERYTHING]), keep=(), partitions_max=16)
        for key, copy in leader.copies.items():
            held = opened(store, tables, key)
            assert open_record(held.pack()).identity() == open_record(copy.pack()).identity()
            for kind, part in copy.parts.items():
                assert (dict(held.parts[kind].cells.items()) if kind in held.parts else {}) == dict(part.cells.items())
            if isinstance(members := held.parts.get(SORTED_SET), SortedSet):
                expected = sorted((score, name) for name, score in members.scores().items())
                assert members.ranking().slice(0, len(members)) == expected
    freeze(store, tables)
    assert left_over(tables) == (set(), [])
    store_unloading.unload(store, 1, keep=(), partitions_max=16)
    while not store.garbage.is_empty():
        store.garbage.free_some()
    store.elements.cache.unload(EVERYTHING)
    assert store.used_bytes == store.key_counts.cold_reapable.used_bytes
    assert (store.elements.unstored_bytes, store.elements.stored.roots) == (0, set())


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "reads_max"), [(HASH, 2), (LIST, 2), (SORTED_SET, 6)])
def test_a_start_reads_no_section_and_a_change_reads_and_writes_a_few(kind, reads_max):
    store, tables, copy = filled(kind, 30_000)
    assert store.elements.cache.reads_total == 0
    assert store.used_bytes < copy.packed_bytes() // 100
    pairs = change(copy, kind, b"00012345")
    assert started(tables, [pairs]).elements.cache.reads_total <= reads_max
    store.merge_pairs(pairs)
    assert 0 < store.elements.cache.reads_total <= reads_max
    assert freeze(store, tables) < reads_max * sections.SECTION_BYTES_MAX
    assert left_over(tables) == (set(), [])


@pytest.mark.slow
def test_a_walk_through_all_sections_stays_within_the_limit():
    store, _, copy = filled(LIST, 30_000)
    cache = store.elements.cache
    cache.end_turn(bytes_max=100_000, is_behind=False)
    cells = store.open(store.partition(b"k"), b"k").parts[LIST].cells
    assert [name for names, _ in cells.walk(left=False) for name in names] == sorted(copy.parts[LIST].cells)[::-1]
    assert cache.used_bytes < 150_000
    assert cache.is_spent


@pytest.mark.slow
def test_a_deletion_that_meets_a_concurrent_write_reads_only_the_section_of_that_write():
    store, tables, copy = filled(HASH, 30_000)
    other = open_record(copy.pack())
    store.merge_pairs(change(other, HASH, b"late", stamp=2 * STAMP + 1, actor=b"an other"))
    freeze(store, tables)
    store = started(tables)
    copy.clear(pack_stamp(2 * STAMP) + b"an actor")
    store.merge_pairs([b"k", *copy.take_deltas()])
    assert list(store.open(store.partition(b"k"), b"k").parts[HASH].cells) == [b"late"]
    assert store.elements.cache.reads_total <= 4
    freeze(store, tables)
    assert not list(tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1))


@pytest.mark.usefixtures("tiny")
def test_a_pinned_state_stays_readable_until_it_is_released():
    store, tables, copy = filled(HASH, 100, per_delta=100)
    dropped_rows, expected = store.elements.dropped_rows, dict(copy.parts[HASH].cells.items())
    snapshot, pin = Snapshot(opened(store, tables, b"k")), dropped_rows.pin(b"k")
    for pairs in (change(copy, HASH, b"00000001"), [b"k", string(b"", stamp=3 * STAMP, actor=b"an actor")]):
        store.merge_pairs(pairs)
        freeze(store, tables)
        assert snapshot.cells(HASH, b"", b"") == expected
    # A later reader does not need these rows.
    dropped_rows.pin(b"k")
    assert not dropped_rows.has_work()
    dropped_rows.unpin(b"k", pin)
    assert dropped_rows.has_work()
    freeze(store, tables)
    assert left_over(tables) == (set(), [])


@pytest.mark.usefixtures("tiny")
def test_a_key_that_has_left_memory_still_counts_with_its_size():
    store, tables, _ = filled(HASH, 100, per_delta=100)
    freeze(store, tables)
    size = store.live_bytes(range(16))
    assert store_unloading.unload(store, 1, keep=(), partitions_max=16) == 1
    assert store.used_bytes == 0
    assert store.live_bytes(range(16)) == size > 6000
    opened(store, tables, b"k")
    assert store.live_bytes(range(16)) == size


@pytest.mark.usefixtures("tiny")
def test_a_missing_row_is_reported_before_the_caller_can_swallow_the_error():
    store, tables, _ = filled(HASH, 100, per_delta=100)
    failures = []
    store.elements.cache.guard(clock=lambda: 0.0, on_failure=failures.append)
    tables.write([(number, key, None) for number, key, _ in tables.rows(UNITS_PARTITION, UNITS_PARTITION + 1)])
    with pytest.raises(DamageError, match="of a large collection"):
        opened(store, tables, b"k").parts[HASH].get(b"00000001")
    assert len(failures) == 1


def test_a_large_sorted_set_in_one_row_is_stored_with_its_order():
    """A restore writes such rows. If a later read builds the order, nothing counts its memory or lets it leave."""
    tables, copy = DictTables(), Collection(CausalContext())
    store = started(tables)
    part = copy.part(SORTED_SET, pack_stamp(STAMP) + b"an actor")
    for number in range(600):
        part.put_score(b"%d" % number, float(number))
    tables.write([(store.partition(b"k"), b"k", copy.pack())])
    store = started(tables)
    assert len(opened(store, tables, b"k").parts[SORTED_SET]) == 600
    freeze(store, tables)
    assert is_root(tables.get_row(store.partition(b"k"), b"k"))
    ranking = opened(store, tables, b"k").parts[SORTED_SET].ranking()
    assert ranking.slice(599, 600) == [(599.0, b"599")]
    assert ranking.unstored_bytes() == 0


@pytest.mark.usefixtures("tiny")
def test_a_freeze_reads_few_old_pages_for_each_batch():
    store, tables, copy = filled(HASH, 1000)
    for number in range(0, 1000, 20):
        merge(store, tables, change(copy, HASH, b"%08d" % number, stamp=2 * STAMP + number))
    reads = [0]

    def read(partition, key):
        reads[-1] += partition == UNITS_PARTITION
        return tables.get_row(partition, key)

    store.elements.cache.connect(read)
    for batch in store.freeze([]).batches():
        tables.write(batch)
        reads.append(0)
    assert sum(reads) > 2 * PAGES_PER_BATCH >= 2 * max(reads)
    assert left_over(tables) == (set(), [])
