"""Rows that go straight to the tables, or are deleted there: one scene for each rule of `storage.direct_rows`."""

from __future__ import annotations

import pytest

from respkv.background.rows import Rows
from respkv.databases import hidden_key
from respkv.node.node import Node
from respkv.simulation.checks.copies import check_idle, check_trees
from respkv.storage import store_loading, store_unloading
from respkv.storage.changes import Change
from respkv.transport.steps import Steps
from respkv.versions import records
from tests.simulation.scene import Scene

KEYS = [b"k%d" % number for number in range(40)]


def lone_node(*, maxmemory: str = "1") -> Scene:
    """Return a node whose tables take all writes. With the default limit, it unloads every record that it can."""
    scene = Scene(nodes=1, cached_ratio=1.0, directives={"replication-factor": "1", "maxmemory": maxmemory})
    scene.process(0).disk.refusal_ratio = 0.0
    while not store_unloading.prepare_unloading(scene.node(0).store):
        pass
    return scene


def string(node: Node, value: bytes = b"copied", *, age: int = 0) -> bytes:
    return records.string(value, stamp=node.clock.last - age, actor=bytes(8))


def copy(scene: Scene, rows: Rows) -> None:
    """Give the node some records as a copy of partitions does."""
    node = scene.node(0)
    if left := node.local.take_new([word for row in rows for word in row]):
        node.replica.keep(left, lambda: None)


def freeze(scene: Scene) -> None:
    scene.node(0).freeze_soon()
    scene.run(2.0)
    assert scene.node(0).store.frozen is None


def with_cold_keys() -> tuple[Scene, Rows]:
    """Return a node that has `KEYS` only in its tables, and their rows."""
    scene = lone_node()
    rows = [(key, string(scene.node(0))) for key in KEYS]
    copy(scene, rows)
    freeze(scene)
    assert scene.node(0).direct_rows.written_total == len(KEYS)
    assert not any(scene.node(0).store.partitions)
    return scene, rows


def drop(scene: Scene, rows: Rows) -> Rows:
    local = scene.node(0).local
    return local.direct_rows.drop(rows, local.turn.log)


def restart(scene: Scene) -> None:
    scene.process(0).kill()
    scene.process(0).start()
    scene.run(3.0)
    scene.wait_for_rest()


def faults(scene: Scene) -> list[str]:
    scene.wait_for_rest()
    return [*check_idle(scene.world), *check_trees(scene.world)]


def test_copies_and_deletions_are_counted_without_entering_memory() -> None:
    scene, rows = with_cold_keys()
    assert scene.ask(0, "DBSIZE") == [40]
    changed = (KEYS[0], string(scene.node(0), b"another"))
    assert drop(scene, [changed, *rows[10:]]) == [changed]
    assert not any(scene.node(0).store.partitions)
    assert scene.ask(0, "DBSIZE", "GET k0", "GET k10") == [10, b"copied", None]
    assert faults(scene) == []


def test_equal_copies_are_skipped_and_others_are_merged() -> None:
    scene, rows = with_cold_keys()
    node = scene.node(0)
    newer, older = string(node, b"newer"), string(node, b"older", age=1 << 40)
    pairs = [KEYS[0], newer, KEYS[1], older, *rows[2], b"twice", older, b"twice", newer]
    assert node.local.take_new(pairs) == [KEYS[0], newer, KEYS[1], older, b"twice", newer]


def test_tables_that_refuse_a_write_leave_all_rows_to_the_usual_way() -> None:
    scene, rows = with_cold_keys()
    scene.process(0).disk.refusal_ratio = 1.0
    assert drop(scene, rows) == rows
    copy(scene, [(b"new", string(scene.node(0)))])
    assert scene.node(0).direct_rows.written_total == len(KEYS)
    assert scene.ask(0, "DBSIZE", "GET new") == [41, b"copied"]
    assert faults(scene) == []


def test_a_copy_from_before_a_flush_is_not_stored() -> None:
    scene = lone_node()
    old = string(scene.node(0))
    assert scene.ask(0, "FLUSHALL") == [b"OK"]
    copy(scene, [(key, old) for key in KEYS])
    assert scene.process(0).disk.row_keys() == set()
    assert scene.ask(0, "DBSIZE") == [0]


def test_an_old_copy_does_not_replace_the_row_of_a_key_in_memory() -> None:
    scene = lone_node(maxmemory="10mb")
    old = string(scene.node(0))
    assert scene.ask(0, "SET k new") == [b"OK"]
    freeze(scene)
    copy(scene, [(b"k", old)])
    freeze(scene)
    restart(scene)
    assert scene.ask(0, "GET k") == [b"new"]


def test_a_freeze_does_not_delete_the_copy_of_a_key_that_was_dirty() -> None:
    """A flush removes keys from memory that are still dirty."""
    scene, _ = with_cold_keys()
    assert scene.ask(0, "SET k0 v", "SET k1 v", "FLUSHALL") == [b"OK"] * 3
    scene.run(1.0)
    copy(scene, [(key, string(scene.node(0))) for key in (b"other", b"k0", b"k1")])
    freeze(scene)
    assert scene.ask(0, "GET k0", "GET k1") == [b"copied"] * 2


def test_a_load_under_way_does_not_hide_a_copy() -> None:
    scene, _ = with_cold_keys()
    node, disk = scene.node(0), scene.process(0).disk
    # The disk has found no row, and its answer arrives after the copy.
    node.store.cached_rows.connect(lambda *_: None)
    node.load_queue.when_loaded([b"new"], lambda: None)
    token, keys = node.load_queue.requests.pop()
    found = [disk.row(*keys[0])]
    record = string(node)
    copy(scene, [(b"other", record), (b"new", record)])
    node.load_queue.loaded(token, found)
    for token, keys in node.load_queue.requests:
        node.load_queue.loaded(token, disk.get_many(keys))
    assert node.store.get(b"new") == record


def test_a_scan_under_way_returns_no_row_that_is_gone() -> None:
    scene, rows = with_cold_keys()
    node, partition = scene.node(0), scene.node(0).store.partition(KEYS[0])
    stale: list[bytes] = []

    def read() -> Steps:
        found, _ = yield from node.rows.fetch(partition, 0, 100)
        stale.extend(key for key, _ in found if scene.process(0).disk.row(partition, key) is None)
        return b""

    node.operations.start(read())
    token = node.rows.requests.pop()[0]
    drop(scene, rows)
    node.rows.on_scanned(token, rows[:1], None)
    assert stale == []
    assert node.direct_rows.deleted_total > 0


def test_a_hidden_record_is_copied_into_memory() -> None:
    """Its readers never load it."""
    scene, _ = with_cold_keys()
    node, key = scene.node(0), hidden_key(1, b"name")
    record = string(node)
    copy(scene, [(b"other", record), (key, record)])
    assert node.store.get(key) == record


def test_a_copy_into_a_partition_that_is_being_counted_counts_once() -> None:
    scene = lone_node()
    node = scene.node(0)
    store_loading.begin_startup_scan(node.store, list(range(node.store.layout.ring_size)))
    copy(scene, [(key + b"new", string(node)) for key in KEYS])
    scene.wait_until(lambda: not node.store.trees.spoilt)
    assert faults(scene) == []


def test_copies_survive_a_crash_before_the_tables_are_written_out() -> None:
    scene, _ = with_cold_keys()
    copy(scene, [(key + b"new", string(scene.node(0))) for key in KEYS])
    scene.run(1.5)
    restart(scene)
    assert scene.ask(0, "DBSIZE") == [80]


def test_deleted_rows_do_not_return_after_a_crash() -> None:
    scene, rows = with_cold_keys()
    assert drop(scene, rows) == []
    scene.run(1.5)
    restart(scene)
    assert scene.ask(0, "DBSIZE") == [0]


class Listener:
    """Keeps the records of which the feed tells."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        raise AssertionError(flush_stamps)

    def on_changes(self, changes: list[Change]) -> None:
        self.records |= {key: record for _, key, record in changes}


def test_the_feed_hears_of_copies_and_deletions() -> None:
    (scene, rows), listener = with_cold_keys(), Listener()
    scene.node(0).store.feed.add(listener)
    record = string(scene.node(0))
    copy(scene, [(b"new", record)])
    drop(scene, rows[:1])
    scene.run(0.1)
    assert listener.records == {b"new": record, KEYS[0]: records.ABSENT}


@pytest.mark.slow
@pytest.mark.parametrize("cached_ratio", [0.5, 1.0])
def test_a_join_moves_all_types_around_memory(cached_ratio: float) -> None:
    scene = Scene(nodes=4, newcomers=1, cached_ratio=cached_ratio, directives={"maxmemory": "20kb"})
    lines = ("SET s{} v", "SET e{} v EX 5000", "HSET h{} f v", "INCR n{}", "RPUSH l{} a b", "SET d{} v", "DEL d{}")
    for number in range(100):
        scene.ask(0, *(line.format(number) for line in lines))
    for _, node in scene.world.nodes():
        node.freeze_soon()
    scene.run(2.0)
    scene.process(3).start()
    scene.wait_until(lambda: any(scene.node(3).replica.holds) and scene.node(3).cluster.is_bootstrapped)
    scene.wait_for_rest()
    assert scene.node(3).direct_rows.written_total > 50
    assert sum(node.direct_rows.deleted_total for _, node in scene.world.nodes()) > 50
    assert faults(scene) + scene.differences() + scene.strays() == []
    assert scene.ask(3, "DBSIZE", "HGET h7 f", "INCR n7", "LLEN l7") == [500, b"v", 2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("starter", [0, 1])
def test_a_comparison_brings_missed_keys_straight_to_the_tables(starter: int) -> None:
    """The node that lacks them may be the one that starts the comparison, or the one that answers."""
    directives = {"maxmemory": "20kb", "max-hints-size": "1", "anti-entropy-interval": "0", "sloppy-quorum": "no"}
    scene = Scene(nodes=3, cached_ratio=1.0, directives=directives)
    unreachable = sorted(scene.world.processes, key=lambda process: process.me)[-starter]
    gateway = (unreachable.index + 1) % 3
    assert scene.ask(gateway, *(f"SET k{number} old" for number in range(50))) == [b"OK"] * 50
    scene.run(3.0)
    unreachable.kill()
    scene.run(5.0)
    assert scene.ask(gateway, *(f"SET k{number} new" for number in range(500))) == [b"OK"] * 500
    unreachable.start()
    unreachable.disk.refusal_ratio = 0.0
    scene.run(5.0)
    scene.ask(gateway, "RESPKV REPAIR")
    scene.wait_until(lambda: not scene.differences())
    assert scene.node(unreachable.index).direct_rows.written_total > 350
    assert faults(scene) == []
