"""Tests of what a start reads before the node serves, and what it leaves to the survey."""

import msgspec
import pytest

from respkv.databases import prefix_for
from respkv.node.restore import SAMPLE_ROWS, Restoration
from respkv.placement.layout import Layout
from respkv.storage import store_loading
from respkv.storage.log_format import LOG_KEYS_DROPPED, LOG_WRITES
from respkv.versions.records import ABSENT, string
from tests.support.tables import DictTables

RING_SIZE = 8
LAYOUT = Layout(RING_SIZE)
KEYS = [b"key:%d" % number for number in range(2000)]
SINGLE_LEADER_KEYS = [prefix_for(1, is_distributed=True) + key for key in KEYS[:300]]


def record(stamp):
    return string(b"v", stamp=stamp, actor=b"an actor")


def start(keys=KEYS, log=(), *, newest=50, rows_max=100, maxmemory=0):
    tables = DictTables([(LAYOUT.partition(key), key, record(40)) for key in keys], newest=newest)
    restored = Restoration(ring_size=RING_SIZE, flush_stamps={}, hints_bytes_max=0, memory_bytes_max=maxmemory, now=0.0)
    restored.connect(tables)
    restored.replay([(kind, msgspec.msgpack.encode(words), 1) for kind, words in log])
    restored.read_tables(tables, rows_max=rows_max)
    return restored, tables


def finish_startup_scan(store, tables, *, maxmemory=0):
    for partition, cursor in list(store.residency.unread.items()):
        store_loading.startup_scan(
            store, partition, *tables.scan(partition, first_hash=cursor, rows_max=9999), memory_bytes_max=maxmemory
        )


@pytest.mark.slow
def test_a_start_reads_a_sample_and_estimates_the_rest():
    restored, tables = start()
    store = restored.store
    assert tables.scanned_count == RING_SIZE * SAMPLE_ROWS
    assert set(store.residency.unread) == store.trees.spoilt == set(range(RING_SIZE)), "empty partitions are finished"
    assert restored.clock.last == 50
    assert store.keys_count() + store.residency.unread_size(range(RING_SIZE))[0] == pytest.approx(len(KEYS), rel=0.2)


@pytest.mark.slow
@pytest.mark.parametrize("maxmemory", [0, 100_000])
def test_the_survey_ends_where_a_start_that_reads_everything_does(maxmemory):
    log = [(LOG_WRITES, [KEYS[0], record(30), KEYS[1], record(60), b"new", record(61)]), (LOG_KEYS_DROPPED, KEYS[2:9])]
    whole = start(log=log, newest=None, maxmemory=maxmemory)[0].store
    restored, tables = start(log=log, maxmemory=maxmemory)
    store = restored.store
    assert [store.get(key) for key in KEYS[:3]] == [record(40), record(60), ABSENT]
    finish_startup_scan(store, tables, maxmemory=maxmemory)
    for each in (store, whole):
        assert each.update_trees(100)
        assert (each.keys_count(), each.residency.resident, each.trees.spoilt) == (len(KEYS) - 6, not maxmemory, set())
    assert store.trees.roots == whole.trees.roots
    assert store.key_counts.live_bytes == whole.key_counts.live_bytes
    assert not maxmemory or store.used_bytes < 1.01 * maxmemory


def test_tables_that_do_not_know_their_newest_stamp_are_read_whole_once():
    restored, tables = start(newest=None)
    assert (restored.store.keys_count(), restored.clock.last, tables.newest.stamp) == (len(KEYS), 40, 40)
    assert restored.lacks_newest_row


def test_few_rows_are_read_before_the_node_serves():
    restored, _ = start(rows_max=2 * len(KEYS))
    assert restored.store.keys_count() == len(KEYS)
    assert not restored.store.residency.bounded
    assert not restored.lacks_newest_row


@pytest.mark.slow_cases
@pytest.mark.parametrize(("maxmemory", "is_read"), [(0, True), (1 << 20, True), (100_000, False)])
def test_a_single_leader_database_is_read_first_if_the_data_fits_into_memory(maxmemory, is_read):
    residency = start(KEYS + SINGLE_LEADER_KEYS, maxmemory=maxmemory)[0].store.residency
    assert residency.has_unread(range(RING_SIZE))
    assert residency.has_unread(LAYOUT.single_leader_partitions(1)) != is_read
