"""A cluster that was founded with `cluster-enabled no`, and what operators see of databases."""

import json

import pytest

from tests.simulation.scene import Scene
from tests.support.harness import World

DISABLED = b"-ERR This instance has cluster support disabled\r\n"


@pytest.mark.slow
def test_clients_see_a_standalone_server():
    client = World(5, cluster_enabled="no", cluster_redirect="yes").connect()
    for line in ("CLUSTER INFO", "CLUSTER SLOTS", "CLUSTER HELP", "ASKING", "READONLY", "READWRITE"):
        assert client.ask(line) == DISABLED
    assert b"standalone" in client("HELLO")
    assert {b"redis_mode:standalone", b"cluster_enabled:0"} <= set(client("INFO").split())
    assert [client("SET", number, "v") for number in range(20)] == [b"OK"] * 20
    assert "cluster support" not in str(client("RESPKV", "RESET"))


@pytest.mark.slow
@pytest.mark.parametrize(("founded", "other"), [("yes", "no"), ("no", "yes")])
def test_a_node_with_the_other_value_follows_its_cluster(founded, other):
    scene = Scene(nodes=4, newcomers=1, first_format=4, directives={"cluster-enabled": founded})
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.world.scenario.directives["cluster-enabled"] = other
    scene.process(3).start()
    scene.run(3.0)
    scene.wait_for_rest()
    assert scene.process(3).incarnation > scene.process(0).incarnation, "its connections were in another database"
    assert scene.ask(3, "GET k", "CONFIG GET cluster-enabled") == [b"v", [b"cluster-enabled", founded.encode()]]


@pytest.mark.slow_cases
@pytest.mark.parametrize("cluster_enabled", ["yes", "no"])
def test_status_key_and_info_know_the_databases(cluster_enabled):
    world = World(3, cluster_enabled=cluster_enabled)
    client = world.connect()
    client("MSET", "a", 1, "b", 2, "c", 3)
    client("CONFIG", "SET", "db9-write-quorum", "all")
    client("SELECT", 2)
    client("SET", "k", "v" * 1000, "EX", 100)
    world.run(4.0)
    zero, two, nine = json.loads(client("RESPKV", "STATUS"))["databases"]
    assert (zero["keys"], zero["leader"] is None) == (3, cluster_enabled == "yes")
    assert (two["number"], two["keys"], two["leader"]) == (2, 1, two["replicas"][0])
    assert 1000 < two["bytes"] < 1500
    assert (nine["keys"], nine["w"], nine["settings"]) == (0, 3, {"write-quorum": "all"})
    found = json.loads(client("RESPKV", "KEY", "k"))
    assert (found["key"], found["database"], found["preference_list"]) == ("k", 2, two["replicas"])
    assert [replica["size"] for replica in found["replicas"]] == [1000] * 3
    lines = [line.partition(b",avg_ttl=")[0] for line in client("INFO", "keyspace").split()[2:]]
    assert lines == [b"db0:keys=3,expires=0", b"db2:keys=1,expires=1"]


@pytest.mark.slow
def test_a_plan_counts_the_bytes_of_the_databases_that_move():
    world = World(5)
    client = world.connect()
    client("SELECT", 1)
    client("SET", "k", "v" * 10_000)
    world.run(4.0)
    status = json.loads(client("RESPKV", "STATUS"))
    for node in status["nodes"]:
        plan = json.loads(client("RESPKV", "LEAVE", node["id"], "PLAN"))
        assert plan["partitions"] == world.ring.size
        assert "1" in plan["database_copies"] or node["id"] not in status["databases"][0]["replicas"]
        assert round(plan["bytes"] / 10_000) == plan["database_copies"].get("1", 0)
