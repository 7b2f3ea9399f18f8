"""Which nodes cluster clients and clients of Sentinel are sent to while database 0 has shards."""

import pytest

from respkv.config.ports import SENTINEL, SHARD
from respkv.databases import DATABASES
from respkv.placement.slots import key_slot
from respkv.simulation.clients import Reader
from tests.simulation.scene import both_ways
from tests.simulation.sharded import replicas, sharded_scene, word

pytestmark = pytest.mark.slow
PORTS = {"standalone-port": "7100", "sentinel-port": "7200", "shard-port": "7300"}
KEYS = [f"k{number}" for number in range(20)]


def ask(scene, index, line, kind=SHARD):
    reader = Reader(scene.world, scene.process(index), kind=kind)
    (reply,) = reader.ask(line.encode().split())
    reader.close()
    return reply


def index_of(scene, node_id):
    return next(process.index for process in scene.world.processes if process.me.encode() == node_id)


def master(scene, asked, key, kind=SHARD):
    """Return the master of a key. All three maps have to name the same."""
    slot = key_slot(key.encode())
    slots, shards, nodes = (ask(scene, asked, f"CLUSTER {name}", kind) for name in ("SLOTS", "SHARDS", "NODES"))
    named = [entry[2][2] for entry in slots if entry[0] <= slot <= entry[1]]
    for _, ends, _, members in shards:
        named += [members[0][1] for first, last in zip(ends[::2], ends[1::2], strict=True) if first <= slot <= last]
    for fields in map(bytes.split, nodes.splitlines()):
        ranges = [[*map(int, each.split(b"-"))] for each in fields[8:]]
        named += [fields[0] for ends in ranges if ends[0] <= slot <= ends[-1]]
    assert named == named[:1] * 3
    return index_of(scene, named[0])


def filled(**scenario):
    scene = sharded_scene(4, directives=PORTS, **scenario)
    assert scene.ask(0, *(f"SET {key} 1" for key in KEYS)) == [b"OK"] * len(KEYS)
    return scene


def test_masters_lead_their_shards_and_answer_for_these_alone():
    scene = filled(nodes=5)
    leaders = {key: replicas(scene, key)[0] for key in KEYS}
    assert {key: master(scene, 4, key) for key in KEYS} == leaders
    for index in range(5):
        own = sorted(key.encode() for key in KEYS if leaders[key] == index)
        cursor, scanned = ask(scene, index, "SCAN 0 COUNT 1000")
        assert (cursor, sorted(scanned), sorted(ask(scene, index, "KEYS *"))) == (b"0", own, own)
        assert ask(scene, index, "DBSIZE") == len(own)
        assert ask(scene, index, "RANDOMKEY") in (own or [None])
    outsider = min({*range(5)} - {*replicas(scene, "k0")})
    slots = ask(scene, outsider, "CLUSTER SLOTS")
    host, port, *_ = next(entry[2] for entry in slots if index_of(scene, entry[2][2]) == leaders["k0"])
    assert str(ask(scene, outsider, "INCR k0")) == f"MOVED {key_slot(b'k0')} {host.decode()}:{port}"
    assert ask(scene, outsider, "MGET k0 k1") == [b"1", b"1"]
    assert ask(scene, leaders["k0"], "FLUSHALL") == b"OK"
    assert sorted(scene.ask(0, "KEYS *")[0]) == sorted(key.encode() for key in KEYS if leaders[key] != leaders["k0"])
    scene.cut(*both_ways(outsider, *({*range(5)} - {outsider})))
    scene.run(10)
    assert [word(ask(scene, outsider, line)) for line in ("GET k0", "CLUSTER SLOTS")] == ["CLUSTERDOWN"] * 2


def test_a_first_replica_that_is_cut_off_from_the_others_is_no_master():
    scene = filled(nodes=4)
    first, second, third = replicas(scene, "k0")
    (outsider,) = {*range(4)} - {first, second, third}
    assert master(scene, outsider, "k0") == first
    scene.cut(*both_ways(first, second, third))
    scene.run(15)
    assert [master(scene, asked, "k0") for asked in (second, third, outsider)] == [second] * 3
    assert master(scene, outsider, "k0", kind="") == second
    assert ask(scene, second, "INCR k0") == 2
    scene.mend(*both_ways(first, second, third))
    scene.wait_until(lambda: master(scene, outsider, "k0") == first)


def test_a_replica_that_abstains_is_no_master_of_that_shard():
    scene = filled(nodes=3)
    before = {key: master(scene, 0, key) for key in KEYS}
    first, second, _ = replicas(scene, "k0")
    node, shard = scene.node(first), key_slot(b"k0") // 4096
    node.linearizable.leaderships._of(DATABASES + shard)._abstention.reasons.add("a test says so")
    scene.run(3)
    expected = before | {key: second for key in KEYS if key_slot(key.encode()) // 4096 == shard}
    assert [{key: master(scene, asked, key) for key in KEYS} for asked in (first, second)] == [expected] * 2


def test_masters_are_in_the_region_of_the_client():
    scene = filled(regions="eu eu us us")
    for near in ([0, 1], [2, 3]):
        for kind in (SHARD, ""):
            maps = [{key: master(scene, asked, key, kind) for key in KEYS[:6]} for asked in near]
            assert maps[0] == maps[1]
            assert {*maps[0].values()} <= {*near}
        assert sum(ask(scene, index, "DBSIZE") for index in near) == len(KEYS)
        assert index_of(scene, ask(scene, near[0], "SENTINEL MASTER db0", SENTINEL)[7]) in near


def test_a_failover_moves_the_first_shard_alone():
    scene = filled(nodes=3)
    first = next(key for key in KEYS if key_slot(key.encode()) < 4096)
    before = {key: master(scene, 0, key) for key in KEYS}
    assert index_of(scene, ask(scene, 0, "SENTINEL MASTER mymaster", SENTINEL)[7]) == before[first]
    assert ask(scene, 1, "SENTINEL FAILOVER mymaster", SENTINEL) == b"OK"
    scene.run(3)
    after = {key: master(scene, 0, key) for key in KEYS}
    assert {key for key in KEYS if after[key] != before[key]} == {key for key in KEYS if key_slot(key.encode()) < 4096}
    assert index_of(scene, ask(scene, 2, "SENTINEL MASTER db0", SENTINEL)[7]) == after[first]
    assert ask(scene, after[first], f"INCR {first}") == 2
