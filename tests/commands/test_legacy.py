"""What earlier releases offered has its old form, and true values."""

from __future__ import annotations

from respkv.placement.slots import key_slot
from tests.commands.harness import World
from tests.commands.test_respkv_commands import pairs, whereabouts


def info(client):
    return dict(line.split(":", 1) for line in client("INFO", "everything").decode().splitlines() if ":" in line)


def with_first_replica_down(key, **directives):
    """Return a world of five nodes, a client, and the id of the node that is down."""
    world = World(5, **directives)
    victim = world.leader_of(key)
    world.crash(victim)
    world.run(2.0)
    return world, world.connect((victim + 1) % 5), world.addresses[victim].node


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
    assert (list(ring), list(members[0])) == (["epoch", "hash", "size", "members"], ["id", "address", "zone", "partitions", "state"])
    assert sum(each["partitions"] for each in members) == ring["size"]
    assert [each["id"] for each in members if each["state"] == b"down"] == [down.encode()]
    with_hint = world.connect(next(at for at, each in enumerate(world.addresses) if each.node.encode() == expected[3][0]))
    (hints,) = map(pairs, with_hint("RESPKV", "HINTS"))
    assert hints.pop("oldest_s") in {2, 3}
    assert hints == {"owner": down.encode(), "held": 1, "held_by_all": 1, "closed": b"no"}
    assert [client("CLUSTER", "COUNT-FAILURE-REPORTS", node) for node in (down, client("CLUSTER", "MYID"))] == [1, 0]
    assert client("CLUSTER", "REPLICAS", down) == client("CLUSTER", "SLAVES", down) == []
    assert str(client("CLUSTER", "REPLICAS", "x")) == "ERR Unknown node x"
    assert client("CLUSTER", "BUMPEPOCH") == b"STILL %d" % ring["epoch"]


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


def test_keys_in_a_slot():
    client = World(5).connect()
    slot = key_slot(b"a")
    neighbour = next(key for number in range(100_000) if key_slot(key := b"%d" % number) == slot ^ 1)
    keys = [b"{a}%d" % number for number in range(700)]
    client("MSET", *(word for key in (*keys, neighbour) for word in (key, "1")))
    client("DEL", keys.pop())
    assert [client("CLUSTER", "COUNTKEYSINSLOT", each) for each in (slot, slot ^ 1, slot ^ 2)] == [699, 1, 0]
    assert sorted(client("CLUSTER", "GETKEYSINSLOT", slot, 1000)) == sorted(keys)
    assert [len(client("CLUSTER", "GETKEYSINSLOT", slot, count)) for count in (0, 600)] == [0, 600]
    assert str(client("CLUSTER", "COUNTKEYSINSLOT", 16384)) == "ERR Invalid slot"
    assert str(client("CLUSTER", "GETKEYSINSLOT", 0, -1)) == "ERR Invalid slot or number of keys"


def test_latency_doctor_and_graph():
    world = World(1)
    client, now_s = world.connect(), world.wall_ms // 1000
    assert b"disabled" in client("LATENCY", "DOCTOR")
    for age_s, milliseconds in ((130, 10), (20, 65), (0, 120)):
        world.nodes[0].context.slow_events.record("command", unix_s=now_s - age_s, milliseconds=milliseconds)
    assert b"1. command: 3 latency spikes (average 65ms). Worst all time event 120ms." in client("LATENCY", "DOCTOR")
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
