"""redis-py's RedisCluster, which sends each key to the node that CLUSTER SLOTS names, and goes on when nodes die."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.cluster import ClusterNode
from redis.retry import Retry

from respkv.client.connection import Address, connect
from tools.cluster.harness import HOST, Cluster, wait_until

pytestmark = pytest.mark.cluster

PRIMARIES = redis.RedisCluster.PRIMARIES
KEYS = [f"key:{index}" for index in range(300)]


@pytest.fixture(autouse=True)
def _empty(cluster: Cluster) -> None:
    set_scope(cluster, "cluster")
    assert cluster[0].ask("FLUSHALL") == b"OK"


def client_of(cluster: Cluster) -> redis.RedisCluster:
    nodes: list[Any] = [ClusterNode(HOST, node.port) for node in cluster.running]
    return redis.RedisCluster(startup_nodes=nodes, protocol=3, retry=Retry(ConstantBackoff(0.2), 20))


@pytest.fixture
def client(cluster: Cluster) -> Iterator[Any]:
    with client_of(cluster) as found:
        yield found


def set_scope(cluster: Cluster, scope: str) -> None:
    for node in cluster.running:
        assert node.ask("CONFIG", "SET", "scan-scope", scope) == b"OK"


def write_all(client: Any, value: str) -> None:
    for key in KEYS:
        assert client.set(key, value)


def test_every_node_is_a_primary_and_all_slots_are_covered(client: Any) -> None:
    assert len(client.get_primaries()) == 5
    slots = client.nodes_manager.slots_cache
    assert len(slots) == 16384
    owners = {slots[slot][0].name for slot in slots}
    assert len(owners) == 5


@pytest.mark.slow
def test_commands_reach_their_slots(client: Any) -> None:
    write_all(client, "x")
    assert {client.get(key) for key in KEYS} == {b"x"}
    assert client.mset_nonatomic(dict.fromkeys(KEYS, "y"))
    assert set(client.mget_nonatomic(KEYS)) == {b"y"}
    assert client.incr("{tag}n") == 1
    with client.pipeline() as pipe:
        for key in KEYS:
            pipe.get(key)
        assert set(pipe.execute()) == {b"y"}
    assert client.delete(*KEYS) == len(KEYS)


@pytest.fixture
def redirecting(cluster: Cluster) -> Iterator[Cluster]:
    assert {node.ask("CONFIG", "SET", "cluster-redirect", "yes") for node in cluster.running} == {b"OK"}
    yield cluster
    assert {node.ask("CONFIG", "SET", "cluster-redirect", "no") for node in cluster.running} == {b"OK"}


@pytest.mark.slow
def test_client_with_an_outdated_map_follows_redirects(redirecting: Cluster, client: Any) -> None:
    first = client.get_node(HOST, redirecting[0].port)
    key = next(key for key in KEYS if str(redirecting[0].ask("GET", key)).count("MOVED"))
    cases: tuple[tuple[Callable[[], object], object], ...] = (
        (lambda: client.rpush(key, "a"), 1),
        (lambda: client.eval("return redis.call('RPUSH', KEYS[1], 'b')", 1, key), 2),
        (lambda: client.pipeline(transaction=True).rpush(key, "c").llen(key).execute(), [3, 3]),
        (lambda: client.blpop([key], 5)[1], b"a"),
    )
    for run, expected in cases:
        client.nodes_manager.slots_cache[client.keyslot(key)] = [first]
        assert run() == expected
        assert client.get_node_from_key(key).port != first.port


@pytest.mark.slow
def test_command_line_is_not_redirected(redirecting: Cluster) -> None:
    with connect(Address(HOST, redirecting[0].port)) as connection:
        assert {connection.execute_command("SET", key, "v") for key in KEYS[:50]} == {b"OK"}


@pytest.mark.slow
def test_scripts_and_functions(client: Any) -> None:
    sha1 = client.script_load("return redis.call('INCR', KEYS[1])")
    assert [client.evalsha(sha1, 1, key) for key in KEYS[:20]] == [1] * 20
    # The client sends these to every node.
    client.function_load(
        "#!lua name=lib\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"
    )
    assert [client.fcall("up", 1, key) for key in KEYS[:20]] == [2] * 20
    client.function_delete("lib")
    with pytest.raises(redis.ResponseError, match="Function not found"):
        client.fcall("up", 1, KEYS[0])
    with client.pipeline(transaction=True) as pipe:
        pipe.set("{tag}a", 1).incr("{tag}a")
        assert pipe.execute() == [b"OK", 2]


@pytest.mark.slow
def test_a_dead_node_stops_no_client(cluster: Cluster, client: Any) -> None:
    write_all(client, "before")
    dead = cluster[1]
    dead.kill()
    write_all(client, "while")
    assert {client.get(key) for key in KEYS} == {b"while"}
    cluster.wait_seen_down(dead)
    for scope in ("cluster", "primary"):
        set_scope(cluster, scope)
        with client_of(cluster) as fresh:
            wait_until("the slots are shown under those who live", lambda fresh=fresh: knows_none_of(fresh, dead.port))
            write_all(fresh, "after")
            assert {fresh.get(key) for key in KEYS} == {b"after"}
            wait_until(
                "the writes are everywhere",
                lambda: {node.info()["respkv_batches_in_flight"] for node in cluster.running} == {"0"},
            )
            assert fresh.dbsize(**({"target_nodes": PRIMARIES} if scope == "primary" else {})) == len(KEYS)
            found = list(fresh.scan_iter())
            assert set(found) == {key.encode() for key in KEYS}
            assert scope == "cluster" or len(found) == len(KEYS)
    set_scope(cluster, "cluster")
    for node in cluster.running:
        with node.client() as plain:
            assert plain.dbsize() == len(KEYS)
            assert len(set(plain.scan_iter())) == len(KEYS)
    cluster.start()
    cluster.wait_replicated()
    assert {client.get(key) for key in KEYS} == {b"after"}
    assert {value for held in cluster.holdings([key.encode() for key in KEYS]).values() for value in held} == {b"after"}


def knows_none_of(client: Any, port: int) -> bool:
    """Return whether a client has no slots for a port after it updated its slots."""
    client.nodes_manager.initialize()
    return all(node.port != port for nodes in client.nodes_manager.slots_cache.values() for node in nodes[:1])
