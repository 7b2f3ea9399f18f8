"""What earlier releases offered has its old form, and true values."""

from __future__ import annotations

import json

import msgspec
import pytest

from respkv.commands.legacy import fields
from tests.support.harness import World
from tests.support.replies import pairs, whereabouts


def info(client):
    return dict(line.split(":", 1) for line in client("INFO", "everything").decode().splitlines() if ":" in line)


def with_first_replica_down(key, **directives):
    """Return a world of five nodes, a client, and the id of the node that is down."""
    world = World(5, **directives)
    victim = world.leader_of(key)
    world.crash(victim)
    world.run(2.0)
    return world, world.connect((victim + 1) % 5), world.addresses[victim].node


@pytest.mark.slow
def test_preference_list_ring_and_hints_while_a_node_is_down():
    world, client, down = with_first_replica_down(b"a")
    assert client("RESPKV", "HINTS") == []
    client("SET", "a", "1")
    world.run(3.0)
    addresses = {each.node: f"{each.host}:{each.port}".encode() for each in world.addresses}
    expected = [
        [node.encode(), addresses[node], b"primary" if place < 3 else b"fallback", b"down" if node == down else b"up"]
        for place, node in enumerate(whereabouts(client, "a").preference_list)
    ]
    assert client("RESPKV", "PREFLIST", "a") == expected
    ring = pairs(client("RESPKV", "RING"))
    members = [pairs(each) for each in ring["members"]]
    assert (list(ring), list(members[0])) == (
        ["epoch", "hash", "size", "members"],
        ["id", "address", "zone", "partitions", "state"],
    )
    assert sum(each["partitions"] for each in members) == ring["size"]
    assert [each["id"] for each in members if each["state"] == b"down"] == [down.encode()]
    with_hint = world.connect(
        next(at for at, each in enumerate(world.addresses) if each.node.encode() == expected[3][0])
    )
    (hints,) = map(pairs, with_hint("RESPKV", "HINTS"))
    assert hints.pop("oldest_s") in {2, 3}
    assert hints == {"owner": down.encode(), "held": 1, "held_by_all": 1, "closed": b"no"}
    assert [client("CLUSTER", "COUNT-FAILURE-REPORTS", node) for node in (down, client("CLUSTER", "MYID"))] == [1, 0]
    assert client("CLUSTER", "REPLICAS", down) == client("CLUSTER", "SLAVES", down) == []
    assert str(client("CLUSTER", "REPLICAS", "x")) == "ERR Unknown node x"
    assert client("CLUSTER", "BUMPEPOCH") == b"STILL %d" % ring["epoch"]


@pytest.mark.slow
def test_version():
    client = World(3, conflict_resolution_prefix="cart: siblings").connect()
    assert pairs(client("RESPKV", "VERSION", "a")) == {"vector": [], "siblings": []}
    for command in (("SET", "a", "1"), ("INCR", "n"), ("SADD", "s", "x")):
        client(*command)
        version = whereabouts(client, command[1]).replicas[0].version.encode()
        assert pairs(client("RESPKV", "VERSION", command[1])) == {"vector": [version], "siblings": [version]}
        client("DEL", command[1])
        assert pairs(client("RESPKV", "VERSION", command[1]))["siblings"] == []
    context, _ = client("RESPKV", "SIBLINGS", "cart:1")
    for value in "xy":
        client("RESPKV", "RESOLVE", "cart:1", context, value)
    assert len(set(pairs(client("RESPKV", "VERSION", "cart:1"))["siblings"])) == 2


def test_last_has_the_stamp_of_the_record():
    client = World(3).connect()
    client("SET", "a", "1")
    stamp = pairs(client("RESPKV", "LAST"))["stamp"]
    assert whereabouts(client, "a").replicas[0].version.startswith(f"{stamp >> 16}.{stamp & 0xFFFF}@")
    client("GET", "a")
    assert pairs(client("RESPKV", "LAST"))["stamp"] == stamp


def test_latency_doctor_and_graph():
    world = World(1)
    client, now_s = world.connect(), world.wall_ms // 1000
    assert b"disabled" in client("LATENCY", "DOCTOR")
    for age_s, milliseconds in ((130, 10), (20, 65), (0, 120)):
        world.nodes[0].context.slow_events.record("command", unix_s=now_s - age_s, milliseconds=milliseconds)
    assert b"1. command: 3 samples, 65 ms on average. The longest took 120 ms." in client("LATENCY", "DOCTOR")
    title, _, *rows = client("LATENCY", "GRAPH", "command").decode().splitlines()
    assert title == "command - high 120 ms, low 10 ms (all time high 120 ms)"
    assert rows == ["  #", "  |", " #|", "_||", "", "220", "m0s", " s"]
    assert str(client("LATENCY", "GRAPH", "x")) == "ERR No samples available for event 'x'"


def test_an_ignored_directive_causes_one_notice():
    world = World(1)
    client = world.connect()
    assert [client("CONFIG", "SET", "gossip-fanout", value) for value in "45"] == [b"OK"] * 2
    assert client("CONFIG", "GET", "gossip-f*") == [b"gossip-fanout", b"5"]
    assert [level for level, text in world.events if "gossip-fanout" in text] == ["notice"]


@pytest.mark.slow
def test_without_hinted_handoff_replicas_are_marked_for_repair():
    world = World(3)
    client = world.connect()
    before = info(client)
    assert (before["respkv_hinted_handoff"], before["respkv_pairs_marked"]) == ("yes", "0")
    assert client("CONFIG", "SET", "hinted-handoff", "no", "sloppy-quorum", "no") == b"OK"
    world.crash(1)
    world.run(2.0)
    assert client("SET", "a", "1") == b"OK"
    world.run(3.0)
    assert [info(client)[f"respkv_{name}"] for name in ("hinted_handoff", "hints_held", "pairs_marked")] == [
        "no",
        "0",
        "1",
    ]
    assert json.loads(client("RESPKV", "STATUS"))["cluster"]["handoff"] == "no"


@pytest.mark.slow
def test_a_change_of_n_shows_from_config_set_to_its_end():
    world = World(4, replication_factor="2")
    client = world.connect()
    assert client("CONFIG", "SET", "replication-factor", "3") == b"OK"
    assert (info(client)["respkv_resize"], info(client)["respkv_changing"]) == (
        "from=2,to=3,stage=preparing,done=0/4",
        "1",
    )
    seen = set()
    while (status := json.loads(client("RESPKV", "STATUS")))["cluster"]["resize"]:
        seen |= {status["cluster"]["resize"]["stage"], *(node["resize"] for node in status["nodes"])}
        assert world.wall_ms - world.nodes[0].context.started_wall_ms < 120_000
        world.run(0.05)
    assert seen >= {"preparing", "switched", "0", "done"}
    assert (status["cluster"]["n"], {node["resize"] for node in status["nodes"]}) == (3, {""})
    assert (info(client)["respkv_resize"], info(client)["respkv_changing"]) == ("", "0")


@pytest.mark.slow
def test_another_ring_of_the_same_epoch_is_a_conflict():
    world = World(3)
    clients = [world.connect(index) for index in range(3)]
    world.run(1.0)
    own = pairs(clients[0]("RESPKV", "RING"))["hash"].decode()
    assert {(info(each)["respkv_ring_hash"], info(each)["respkv_ring_conflicts"]) for each in clients} == {(own, "0")}
    other = world.nodes[1].context
    assert world.nodes[0].context.membership.application_value(other.me, fields.RING_HASH) == own
    fields.publish_ring_hash(other.membership, msgspec.structs.replace(other.cluster.ring, is_due=True))
    assert world.run_until(lambda: info(clients[0])["respkv_ring_conflicts"] == "1")
