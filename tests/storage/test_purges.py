"""A flush deletes whole partitions from the tables where that is safe, and the other rows one by one."""

from __future__ import annotations

import pytest

from respkv.storage.freeze import PARTITIONS_MAX
from respkv.storage.partition_bounds import PartitionBounds
from respkv.versions.records import pack_stamp
from tests.simulation.scene import Scene, both_ways

KEYS = "MSET " + " ".join(f"k{number} old" for number in range(40))


def stored_keys(scene: Scene, index: int = 0) -> list[bytes]:
    return [key for _, key, _ in scene.process(index).disk.rows(0, PARTITIONS_MAX)]


def test_only_a_scan_without_gaps_replaces_what_a_start_assumes() -> None:
    bounds, rows = PartitionBounds(newest=9, may_have_roots=True), [(b"k", pack_stamp(3))]
    for number in range(4):
        bounds.note_scanned(number, rows, first_hash=0, next_hash=100)
    bounds.note_scanned(0, [], first_hash=100, next_hash=None)
    bounds.note_scanned(1, [], first_hash=101, next_hash=None)
    bounds.note_scanned(2, [(b"new", pack_stamp(5))], first_hash=50, next_hash=None)
    assert bounds.split(range(4), pack_stamp(5)) == ([range(1)], [range(1, 4)])
    assert bounds.split(range(4), pack_stamp(10)) == ([range(1), range(2, 3)], [range(1, 2), range(3, 4)])


@pytest.mark.slow
def test_a_late_flush_keeps_later_writes_that_are_in_the_tables() -> None:
    scene = Scene(nodes=3, directives={"maxmemory": "1mb"})
    scene.ask(0, KEYS)
    scene.wait_for_rest()
    scene.cut(*both_ways(2, 0, 1))
    scene.ask(0, "FLUSHDB")
    scene.run(2.0)
    # The node has a row that is newer than the flush before it learns of the flush.
    scene.ask(0, "SET k1 new")
    store = scene.node(2).store
    store.merge(store.partition(b"k1"), b"k1", scene.node(0).store.get(b"k1"))
    scene.node(2).persistence.freeze_soon()
    scene.run(1.0)
    assert len(stored_keys(scene, 2)) == 40
    scene.mend(*both_ways(2, 0, 1))
    scene.wait_until(lambda: stored_keys(scene, 2) == [b"k1"])
    assert scene.process(2).disk.ranges_deleted_count > 0
    scene.wait_for_rest()


def test_a_purge_that_a_crash_has_undone_is_repeated() -> None:
    scene = Scene(nodes=1, directives={"replication-factor": "1", "maxmemory": "1mb"})
    scene.ask(0, KEYS)
    scene.node(0).persistence.freeze_soon()
    scene.run(1.0)
    scene.ask(0, "FLUSHDB", "SET k1 new")
    process = scene.process(0)
    process.kill(power_lost=False)
    assert len(stored_keys(scene)) > 1
    process.start()
    scene.wait_until(lambda: set(stored_keys(scene)) <= {b"k1"}, within_s=5.0)
    assert scene.ask(0, "KEYS *", "GET k1") == [[b"k1"], b"new"]
