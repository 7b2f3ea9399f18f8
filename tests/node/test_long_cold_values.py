"""Long values that are only in the tables come into memory a few at a time, however many of them are asked for."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from respkv.node import turns
from tests.support.harness import Process, World

pytestmark = pytest.mark.slow

KEYS = [b"long:%d" % number for number in range(100)]
VALUE = b"x" * (1 << 20)
PEAK_BYTES_MAX = 40 << 20
"""All values take 100 MB."""


def watch(process: Process) -> Callable[[], int]:
    """Return a function that tells the most memory that records have taken, together with those being loaded."""
    disk, store, peak = process._disk, process.node.store, [0]

    def obey(out: turns.Departures) -> None:
        loading = sum(len(process.tables[place].get(key, b"")) for _, keys in out.loads for place, key in keys)
        peak[0] = max(peak[0], store.used_bytes + loading)
        disk(out)

    process._disk = obey
    return lambda: peak[0]


def filled(write: Callable[[bytes], list[bytes]], *, nodes_count: int = 1, **directives: str) -> World:
    world = World(nodes_count, maxmemory="4mb", **directives)
    client = world.connect()
    for key in KEYS:
        assert not isinstance(client(*write(key)), Exception)
    world.run(0.5)
    return world


def set_string(key: bytes) -> list[bytes]:
    return [b"SET", key, VALUE]


def set_hash(key: bytes) -> list[bytes]:
    return [b"HSET", key, b"long", VALUE[: 900 << 10], b"short", b"1"]


@pytest.mark.parametrize("command", ["EXISTS", "UNLINK"])
def test_one_command_on_all_keys(command: str) -> None:
    world = filled(set_string)
    client, peak = world.connect(), watch(world.processes[0])
    assert client(command, *KEYS, "missing") == len(KEYS)
    assert peak() < PEAK_BYTES_MAX


def test_long_values_among_many_short_ones() -> None:
    world = filled(set_string)
    client = world.connect()
    for start in range(0, 20_000, 1000):
        assert client("MSET", *(word for number in range(start, start + 1000) for word in (f"k{number}", "v"))) == b"OK"
    peak = watch(world.processes[0])
    assert client("EXISTS", *KEYS) == len(KEYS)
    assert peak() < PEAK_BYTES_MAX


@pytest.mark.parametrize("database", [0, 1])
def test_a_pipeline_on_collections_keeps_its_order(database: int) -> None:
    world = World(1, maxmemory="4mb")
    client = world.connect()
    assert client("SELECT", database) == b"OK"
    for key in KEYS:
        assert client(*set_hash(key)) == 2
    peak = watch(world.processes[0])
    client.post(*([b"HINCRBY", key, b"short", b"1"] for key in KEYS * 2))
    assert client.replies(2 * len(KEYS)) == b":2\r\n" * len(KEYS) + b":3\r\n" * len(KEYS)
    assert peak() < PEAK_BYTES_MAX


def test_keys_that_wait_in_memory_do_not_slow_the_loads_before_them() -> None:
    world = filled(set_string)
    client, store = world.connect(), world.processes[0].node.store
    assert client("CONFIG", "SET", "maxmemory", "20mb") == b"OK"
    assert client("EXISTS", *KEYS[-16:]) == 16
    assert store.used_bytes > 16 << 20
    began = world.now
    client.post("CONFIG SET maxmemory 4mb", [b"EXISTS", *KEYS])
    assert client.replies(2) == b"+OK\r\n:%d\r\n" % len(KEYS)
    assert world.now - began < 1.0


def test_many_clients_at_once() -> None:
    world = filled(set_hash)
    clients, peak = [world.connect() for _ in KEYS], watch(world.processes[0])
    for client, key in zip(clients, KEYS, strict=True):
        client.begin("HGET", key, "short")
    assert [client.receive() for client in clients] == [b"1"] * len(KEYS)
    assert peak() < PEAK_BYTES_MAX


def test_keys_that_expire_together() -> None:
    at_ms = World(1).wall_ms + 60_000
    world = filled(lambda key: [*set_string(key), b"PXAT", b"%d" % at_ms])
    peak = watch(world.processes[0])
    world.run(65)
    assert world.connect()("DBSIZE") == 0
    assert peak() < PEAK_BYTES_MAX


def test_a_replica_that_a_peer_asks_for_all_keys() -> None:
    world = filled(set_string, nodes_count=2, replication_factor="1", read_quorum="1", write_quorum="1")
    client, peaks = world.connect(), [watch(process) for process in world.processes]
    assert client("EXISTS", *KEYS) == len(KEYS)
    assert max(peak() for peak in peaks) < PEAK_BYTES_MAX
