"""What docs/caches.md says about `read-quorum one` and `write-quorum all` for a cache in one database."""

import pytest

from respkv import formats
from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow
ADVICE = "CONFIG SET db1-read-quorum one db1-write-quorum all db1-maxmemory 20kb db1-maxmemory-policy allkeys-lru"


def cache(nodes):
    scene = Scene(nodes=nodes, first_format=formats.NEWEST)
    assert scene.ask(0, ADVICE) == [b"OK"]
    scene.wait_for_one_config()
    return scene


def ask(scene, index, *lines):
    selected, *replies = scene.ask(index, "SELECT 1", *lines)
    assert selected == b"OK"
    return replies


def stop_a_replica(scene):
    """Stop the leader of the cache, and return a node that goes on."""
    table = scene.node(0).coordinator.table
    leader = table.first_live[table.ring.layout.first(1)]
    (stopped,) = (process for process in scene.world.processes if process.me == leader)
    stopped.kill(power_lost=False)
    scene.run(3.0)
    return (stopped.index + 1) % len(scene.world.processes)


def test_each_replica_answers_alone_with_the_last_write():
    scene = cache(3)
    assert ask(scene, 0, "SET page new") == [b"OK"]
    scene.cut(*both_ways(0, 1, 2), *both_ways(1, 2))
    assert [ask(scene, index, "GET page", "GET other") for index in range(3)] == [[b"new", None]] * 3


def test_the_cache_evicts():
    scene = cache(3)
    assert set(ask(scene, 0, *(f"SET page:{number} {'x' * 300}" for number in range(100)))) == {b"OK"}
    scene.wait_until(lambda: 0 < ask(scene, 1, "DBSIZE")[0] < 50)


def test_three_nodes_refuse_only_the_writes_of_the_cache_while_one_is_down():
    scene = cache(3)
    assert ask(scene, 0, "SET page old") == [b"OK"]
    live = stop_a_replica(scene)
    *writes, read = ask(scene, live, "SET page new", "DEL page", "GET page")
    assert (["NOQUORUM" in str(reply) for reply in writes], read) == ([True, True], b"old")
    assert scene.ask(live, "SELECT 2", "SET job 1") == [b"OK", b"OK"]
    assert scene.ask(live, "CONFIG SET db1-read-quorum quorum db1-write-quorum quorum") == [b"OK"]
    scene.wait_until(lambda: ask(scene, live, "SET page new") == [b"OK"])


def test_a_fourth_node_stands_in():
    scene = cache(4)
    assert ask(scene, 0, "SET page old") == [b"OK"]
    live = stop_a_replica(scene)
    assert ask(scene, live, "SET page new", "GET page", "DEL page", "GET page") == [b"OK", b"new", 1, None]
