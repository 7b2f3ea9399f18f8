from __future__ import annotations

import pytest

from tests.support.harness import Connection, World


def fill(world: World, count: int) -> set[bytes]:
    client = world.connect()
    names = {b"key:%d" % number for number in range(count)}
    for name in names:
        assert client("SET", name, "value") == b"OK"
    world.run(0.1)  # Two replicas have acknowledged the last one. The third may be asked next.
    return names


def scan_all(client: Connection, *options: str | int) -> list[bytes]:
    found: list[bytes] = []
    cursor = b"0"
    for _ in range(10_000):
        cursor, keys = client("SCAN", cursor, *options)
        found += keys
        if cursor == b"0":
            return found
    raise AssertionError("SCAN does not end")


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3, 5])
def test_every_node_returns_all_keys(count: int) -> None:
    world = World(count)
    names = fill(world, 300)
    for index in range(count):
        client = world.connect(index)
        assert client("DBSIZE") == 300
        assert sorted(client("KEYS", "*")) == sorted(names)
        assert sorted(scan_all(client)) == sorted(names)
        assert client("RANDOMKEY") in names


@pytest.mark.slow
def test_with_scope_primary_each_node_returns_its_own_keys() -> None:
    world = World(4, scan_scope="primary")
    names = fill(world, 200)
    clients = [world.connect(index) for index in range(4)]
    told = [client("KEYS", "*") for client in clients]
    assert sorted(key for keys in told for key in keys) == sorted(names)
    assert [client("DBSIZE") for client in clients] == list(map(len, told))
    assert [sorted(scan_all(client, "COUNT", 7)) for client in clients] == list(map(sorted, told))
    assert clients[0]("RANDOMKEY") in told[0]


@pytest.mark.slow
def test_a_scan_may_continue_on_other_nodes_while_keys_are_written() -> None:
    world = World(3)
    names = fill(world, 500)
    clients = [world.connect(index) for index in range(3)]
    found: set[bytes] = set()
    cursor, number = b"0", 0
    while number == 0 or cursor != b"0":
        cursor, keys = clients[number % 3]("SCAN", cursor, "COUNT", 20)
        assert int(cursor) < 2**53
        found.update(keys)
        number += 1
        clients[(number + 1) % 3]("SET", f"new:{number}", "value")
    assert number > 10
    assert names <= found
    assert clients[0]("DBSIZE") == 500 + number


@pytest.mark.slow
def test_match_count_and_type() -> None:
    world = World(3)
    fill(world, 100)
    client = world.connect()
    assert sorted(scan_all(client, "MATCH", "key:1?", "COUNT", 50)) == [b"key:1%d" % digit for digit in range(10)]
    assert len(scan_all(client, "TYPE", "string")) == 100
    client("RPUSH", "queue", "a")
    client("INCR", "counter")
    assert scan_all(client, "TYPE", "list") == [b"queue"]
    assert len(scan_all(client, "TYPE", "STRING")) == 101
    assert scan_all(client, "TYPE", "hash") == scan_all(client, "TYPE", "what") == []
    assert client("DEL", "queue", "counter") == 2
    cursor, keys = client("SCAN", 0, "COUNT", 1_000_000_000)
    assert (cursor, len(keys)) == (b"0", 100)
    assert client("KEYS", "[") == []


@pytest.mark.slow
def test_flush() -> None:
    world = World(3)
    fill(world, 50)
    client = world.connect(1)
    assert client("FLUSHALL") == b"OK"
    assert [world.connect(index)("DBSIZE") for index in range(3)] == [0, 0, 0]
    assert client("KEYS", "*") == []
    client("SET", "a", "1")
    assert client("KEYS", "*") == [b"a"]
    assert client("FLUSHDB", "ASYNC") == b"OK"
    assert scan_all(client) == []


@pytest.mark.slow
def test_with_scope_primary_flushall_removes_only_own_keys() -> None:
    world = World(3, scan_scope="primary")
    fill(world, 120)
    clients = [world.connect(index) for index in range(3)]
    sizes = [client("DBSIZE") for client in clients]
    assert clients[0]("FLUSHALL") == b"OK"
    assert [client("DBSIZE") for client in clients] == [0, *sizes[1:]]
    assert [clients[1]("FLUSHALL"), clients[2]("FLUSHALL")] == [b"OK", b"OK"]
    assert [client("DBSIZE") for client in clients] == [0, 0, 0]


@pytest.mark.slow
def test_other_replicas_answer_for_a_dead_node() -> None:
    world = World(5)
    names = fill(world, 200)
    world.crash(2)
    world.run(2.0)
    client = world.connect(0)
    assert client("DBSIZE") == 200
    assert sorted(scan_all(client)) == sorted(names)


@pytest.mark.slow
def test_without_a_live_replica_of_some_partitions_there_is_no_quorum() -> None:
    world = World(3, replication_factor="1")
    fill(world, 10)
    world.crash(2)
    world.run(2.0)
    reply = world.connect(0)("DBSIZE")
    assert str(reply).startswith("NOQUORUM no replica of ")


@pytest.mark.slow
def test_keys_on_disk_are_returned_too() -> None:
    world = World(3)
    names = fill(world, 300)
    for process in world.processes:
        process.flush_to_tables()
        assert not process.node.store.residency.resident
    client = world.connect(1)
    fresh = {b"fresh:%d" % number for number in range(100)}
    for name in fresh:
        client("SET", name, "value")
    for number in range(10):
        # Memory has a newer version of these keys than the tables.
        client("SET", f"key:{number}", "other")
    assert client("DBSIZE") == 400
    assert sorted(scan_all(client, "COUNT", 9)) == sorted(names | fresh)
    assert sorted(client("KEYS", "key:*")) == sorted(names)
    assert client("RANDOMKEY") in names | fresh


@pytest.mark.slow
def test_a_large_partition_is_read_in_several_rounds() -> None:
    world = World(1)
    client = world.connect()
    for number in range(9000):
        client.begin("SET", b"{tag}%d" % number, "value")
    world.settle()
    client.take()
    assert len(client("KEYS", "*")) == 9000
    assert len(set(scan_all(client, "COUNT", 500))) == 9000


def test_keys_fails_if_the_reply_is_too_long() -> None:
    world = World(1, client_output_buffer_limit="normal 1000 0 0")
    fill(world, 100)
    assert str(world.connect()("KEYS", "*")).startswith("BUSY the reply would be longer")


@pytest.mark.slow
def test_after_a_timeout_other_replicas_are_asked() -> None:
    world = World(5, request_timeout="300")
    names = fill(world, 100)
    client = world.connect(0)
    # The process has stopped, and the other nodes have not noticed yet.
    world.processes[3].is_alive = False
    before = world.now
    assert client("DBSIZE") == 100
    assert 0.29 < world.now - before < 0.7
    assert sorted(client("KEYS", "*")) == sorted(names)
    assert client("RANDOMKEY") in names


@pytest.mark.slow
def test_a_node_that_lacks_the_partition_is_asked_again() -> None:
    world = World(3, replication_factor="3")
    fill(world, 50)
    victim = world.processes[1].node
    victim.replica.rebuilding = True
    assert world.connect(0)("DBSIZE") == 50
    only = World(1)
    fill(only, 5)
    only.processes[0].node.replica.holds = [False] * 64
    client = only.connect()
    reply = client("KEYS", "*")
    assert (
        str(reply)
        == f"TIMEOUT node {only.addresses[0].node[:8]} said ERR this node does not hold all of these partitions"
    )


@pytest.mark.parametrize("key", [b"", b"-1"])
def test_randomkey_returns_any_name(key: bytes) -> None:
    """These names were taken for "no key" and for an error. The other tests use ordinary names."""
    world = World(1)
    client = world.connect()
    assert client("SET", key, "value") == b"OK"
    assert client("RANDOMKEY") == key
