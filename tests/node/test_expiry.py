"""Expired values are deleted, even if they left memory long before."""

from __future__ import annotations

import math
import re

import pytest

from respkv.node.upkeep.expiry import KEYS_PER_TURN
from respkv.storage import timetables
from respkv.versions import records
from tests.support.harness import Connection, World

SWEEP_S = 20.0


@pytest.mark.slow
def test_values_that_are_only_in_the_tables_expire() -> None:
    world = World(1, tombstone_grace="100000")
    client, (process,) = world.connect(), world.processes
    for number in range(600):
        client("SET", f"short:{number}", "v" * 10, "PX", 5000)
        client("SET", f"stays:{number}", "v" * 10)
    process.flush_to_tables()
    assert not any(process.node.store.partitions)
    world.run(5.5)
    assert client("DBSIZE") == 600
    assert process.node.statistics.expired_keys == 600
    process.flush_to_tables()
    lengths = [
        len(record) for rows in process.tables.values() for key, record in rows.items() if key.startswith(b"short:")
    ]
    assert (len(lengths), max(lengths)) == (600, 34)
    # After that, the tables are not read again.
    world.run(SWEEP_S)
    before = process.scans_total
    world.run(2 * SWEEP_S)
    assert process.scans_total == before


@pytest.mark.slow
def test_many_keys_that_expire_together_are_hidden_at_once_and_deleted_soon() -> None:
    world = World(1, tombstone_grace="100000")
    client = world.connect()
    expire_at_ms = world.wall_ms + 5000
    for number in range(10 * KEYS_PER_TURN):
        client("SET", f"short:{number}", "v", "PXAT", expire_at_ms)
    world.run((expire_at_ms - world.wall_ms) / 1000)
    assert client("GET", "short:0") is None
    assert client("SCAN", 0, "COUNT", 100_000) == [b"0", []]
    world.run(0.2)
    assert client("DBSIZE") == 0


@pytest.mark.slow
def test_tables_are_read_again_as_long_as_values_are_going_to_expire() -> None:
    world = World(1, tombstone_grace="100000")
    client, (process,) = world.connect(), world.processes
    client("SET", "stays", "v")
    process.flush_to_tables()
    world.run(SWEEP_S)
    assert process.scans_total == 0
    client("SET", "soon", "v", "PX", 1000)
    client("SET", "late", "v", "PX", 100_000)
    process.flush_to_tables()
    world.run(SWEEP_S)
    assert client("DBSIZE") == 2
    assert client("GET", "late") == b"v"
    process.flush_to_tables()
    world.run(100.0 + SWEEP_S)
    assert client("DBSIZE") == 1


def test_idle_node_needs_no_turns_for_expiry_unless_a_key_expires() -> None:
    world = World(1)
    client, expiry = world.connect(), world.processes[0].node.expiry
    world.run(2.0)
    assert expiry.next_due() == math.inf
    client("SET", "short", "v", "PX", 500)
    assert expiry.next_due() < math.inf
    world.run(1.0)
    assert client("DBSIZE") == 0
    assert expiry.next_due() == math.inf


def expired_events(listener: Connection) -> list[bytes]:
    return re.findall(rb"expired\r\n\$\d+\r\n(\w+)\r\n", listener.take())


@pytest.mark.slow
@pytest.mark.parametrize("is_cold", [False, True])
def test_events_come_on_time_beside_many_keys_that_expire_later(*, is_cold: bool) -> None:
    world = World(1, notify_keyspace_events="Ex")
    client, listener, (process,) = world.connect(), world.connect(), world.processes
    listener("SUBSCRIBE", "__keyevent@0__:expired")
    for number in range(20 * KEYS_PER_TURN):
        client("SET", f"session:{number}", "v", "EX", 3600)
    client("SET", "string", "v", "PX", 2000)
    client("SADD", "set", "v")
    client("PEXPIRE", "set", 2000)
    for key, first_ms in (("shortened", 3_600_000), ("extended", 500)):
        client("SET", key, "v", "PX", first_ms)
        client("PEXPIRE", key, 2000)
    if is_cold:
        process.flush_to_tables()
    world.run(1.9)
    assert expired_events(listener) == []
    world.run(0.25)
    assert sorted(expired_events(listener)) == [b"extended", b"set", b"shortened", b"string"]


@pytest.mark.slow
def test_keys_that_the_timetable_has_left_out_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timetables, "COLD_BYTES_MIN", 3000)
    world = World(1, tombstone_grace="100000")
    client, (process,) = world.connect(), world.processes
    for number in range(600):
        client("SET", f"short:{number}", "v", "PX", 5000 + number // 100 * 5000)
    process.flush_to_tables()
    cold = process.node.store.key_counts.cold_timetable
    assert cold.complete_before_ms < world.wall_ms + 30_000
    world.run(0.3)
    for left in range(500, -1, -100):
        world.run(5.0)
        assert client("DBSIZE") == left
        assert cold.used_bytes <= 3000
    assert process.node.expiry.next_due() == math.inf


@pytest.mark.slow
def test_expiry_keeps_up_with_a_node_that_is_never_idle() -> None:
    world = World(1, tombstone_grace="100000")
    node, per_turn = world.nodes[0], 5 * KEYS_PER_TURN
    world.run(2.0)
    for turn in range(60):
        world.now += 0.05
        record = records.string(b"v", stamp=world.wall_ms << 16, actor=bytes(8), expire_at_ms=world.wall_ms + 100)
        node.store.merge_pairs([word for number in range(per_turn) for word in (b"%d.%d" % (turn, number), record)])
        world.processes[0].turn()
    assert node.store.keys_count() < 10 * per_turn


@pytest.mark.slow
def test_expiry_does_not_fall_behind_when_turns_become_long() -> None:
    """Its steps used to take ten turns to grow. On a busy machine, events then came seconds late."""
    world = World(1, tombstone_grace="100000")
    node, per_turn = world.nodes[0], 10 * KEYS_PER_TURN
    world.run(2.0)
    for turn in range(10):
        world.now += 0.3
        record = records.string(b"v", stamp=world.wall_ms << 16, actor=bytes(8), expire_at_ms=world.wall_ms + 500)
        node.store.merge_pairs([word for number in range(per_turn) for word in (b"%d.%d" % (turn, number), record)])
        world.processes[0].turn()
        assert node.store.keys_count() <= 2 * per_turn, "only the keys of the last two turns live"
