"""FLUSHALL hides old records at once, and removes them over many turns.

Here its floor arrives late, after newer writes.
"""

from __future__ import annotations

import pytest

from respkv.cluster.state import FLUSH_LEAD_MS
from respkv.config import shared_config
from respkv.node.node import Node
from respkv.versions.clock import milliseconds
from respkv.versions.records import ABSENT, pack_stamp, string, tombstone
from respkv.versions.vectors import merge, successor
from tests.simulation.scene import Scene
from tests.support.harness import Process, World


def start() -> tuple[World, Process, Node]:
    world = World(1)
    return world, world.processes[0], world.processes[0].node


def next_floor(world: World) -> int:
    """Return a stamp between all earlier and all later writes."""
    world.run(0.01)
    return world.processes[0].node.clock.next()


def flush(node: Node, floor: int) -> None:
    node.cluster.adopt(shared_config.flushed(node.cluster.config, [0], floor, stamp=node.clock.next(), actor=bytes(8)))


@pytest.mark.slow
def test_no_turn_visits_all_records() -> None:
    world, process, node = start()
    client, store = world.connect(), node.store
    old = [b"old:%d" % number for number in range(30_000)]
    for first in range(0, len(old), 1000):
        client("MSET", *[word for key in old[first : first + 1000] for word in (key, "v")])
    floor = next_floor(world)
    client("MSET", "kept:1", "v", "kept:2", "v", old[0], "newer")
    flush(node, floor)
    assert sum(map(len, store.partitions)) == 30_002
    # A node learns of a floor in a turn, and begins to sweep in the next one.
    process.turn()
    process.turn()
    assert 20_000 < sum(map(len, store.partitions)) < 30_000
    assert client("MGET", old[0], old[1]) == [b"newer", None]
    world.settle()
    assert store.garbage.is_empty()
    assert {key for records in store.partitions for key in records} == {b"kept:1", b"kept:2", old[0]}
    assert client("DBSIZE") == 3


def test_later_writes_are_counted_at_once() -> None:
    world, process, node = start()
    client, store = world.connect(), node.store
    for number in range(100):
        client("SET", f"key:{number}", "v")
    floor = next_floor(world)
    client("SET", "between", "v")
    flush(node, floor)
    for number in range(50):
        store.merge_pairs([b"key:%d" % number, pack_stamp(floor + 100) + b"actor-aa\x01sv"])
    assert store.keys_count() == 50
    store.forget(store.partition(b"key:0"), b"key:0")
    assert store.keys_count() == 49
    process.turn()
    world.settle()
    assert client("DBSIZE") == 50


@pytest.mark.slow
@pytest.mark.parametrize("again", [False, True])
def test_newer_records_that_are_only_in_the_tables_are_counted(*, again: bool) -> None:
    world, process, node = start()
    client = world.connect()
    for number in range(300):
        client("SET", f"key:{number}", "v")
    floor = next_floor(world)
    for number in range(100):
        client("SET", f"key:{number}", "newer")
    second_floor = next_floor(world)
    for number in range(20):
        client("SET", f"key:{number}", "newest")
    process.flush_to_tables()
    assert not node.store.residency.resident
    flush(node, floor)
    if again:
        # A second FLUSHALL arrives while the keys are counted.
        process.turn()
        flush(node, second_floor)
    client("SET", "key:0", "in memory")
    client("DEL", "key:1")
    client("SET", "key:2", "v", "PX", "1")
    client("GET", "key:3")
    client("SET", "key:299", "new")
    world.run(1.0)
    # Of the newer ones, one was deleted and one has expired. One is new.
    count = (20 if again else 100) - 1
    assert client("DBSIZE") == count
    assert sum(client("EXISTS", f"key:{number}") for number in range(300)) == count
    assert not node.store.trees.spoilt


def test_siblings_below_the_floor_are_not_counted() -> None:
    world, process, node = start()
    floor = next_floor(world)
    below = successor(ABSENT, ABSENT, string(b"v", stamp=floor - 10, actor=b"actor-aa"))
    # A later deletion that had not seen this value.
    deleted = successor(ABSENT, ABSENT, tombstone(stamp=floor + 10, actor=b"actor-bb"))
    node.store.merge_pairs([b"key", merge(below, deleted)])
    process.flush_to_tables()
    flush(node, floor)
    world.run(1.0)
    assert node.store.keys_count() == 0


def test_a_flush_reads_no_rows_unless_newer_records_have_left_memory() -> None:
    world, process, node = start()
    client, store = world.connect(), node.store
    client("SET", "k", "v")
    client("SELECT", 1)
    client("SET", "kept", "v")
    process.flush_to_tables()
    flush(node, next_floor(world))
    while store.unswept:
        node.flush.tick()
    assert not store.residency.resident
    assert not store.residency.unread
    assert not store.trees.spoilt
    assert store.keys_count() == 1


@pytest.mark.slow
def test_flushdb_keeps_the_hints_of_other_databases() -> None:
    scene = Scene()
    assert scene.ask(0, "SELECT 1", "SET flushed 1", "SELECT 0") == [b"OK"] * 3
    scene.process(2).kill(power_lost=False)
    scene.run(3)
    assert scene.ask(0, "SET kept 1", "SELECT 1", "FLUSHDB") == [b"OK"] * 3
    scene.run(1)
    assert b"respkv_hints_held:1\r\n" in scene.ask(0, "INFO hints")[0]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["FLUSHALL", "FLUSHDB"])
def test_a_series_of_flushes_removes_each_write_and_keeps_the_clocks_near_the_wall_clock(line: str) -> None:
    scene = Scene(nodes=3)
    scene.ask(0, "SELECT 1", "SET other 1")
    for number in range(100):
        assert scene.ask(number % 3, f"SET k{number} v") == [b"OK"]
        assert scene.ask((number + 1) % 3, line, "DBSIZE") == [b"OK", 0]
    for _, node in scene.world.nodes():
        assert milliseconds(node.clock.last) - node.coordinator.turn.wall_ms <= 2 * FLUSH_LEAD_MS


def test_a_flush_sweeps_only_the_partitions_that_are_in_use() -> None:
    world, _, node = start()
    world.connect().ask("SET k v", "SELECT 1", "SET other v")
    flush(node, next_floor(world))
    assert list(node.store.unswept) == [node.store.partition(b"k")]


@pytest.mark.slow_cases
@pytest.mark.parametrize("options", [(), ("MATCH", "key:*")])
@pytest.mark.parametrize("database", [0, 1])
def test_tombstones_do_not_count_towards_a_page_of_scan(database: int, options: tuple[str, ...]) -> None:
    client, keys = World(4).connect(), [f"key:{number}" for number in range(1000)]
    client("SELECT", database)
    client("MSET", *[word for key in keys for word in (key, "v")])
    assert 10 <= len(client("SCAN", 0, *options)[1]) <= 20
    assert client("DEL", *keys[3:]) == 997
    cursor, found = client("SCAN", 0, *options)
    assert (cursor, sorted(found)) == (b"0", [b"key:0", b"key:1", b"key:2"])
