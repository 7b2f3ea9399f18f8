"""Any replica answers a read of a collection from its own copy, and nothing gets weaker."""

from __future__ import annotations

import pytest

from respkv.engine.table import COMMANDS
from respkv.simulation.scenario import Paging, Scenario
from respkv.simulation.seeds import mostly_reads
from respkv.simulation.small_steps import drawn_sizes
from respkv.simulation.verdict import play
from respkv.simulation.world import World
from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow

LEADER, NEAR, FAR = range(3)
NO_REPAIRS = {"max-hints-size": "1", "anti-entropy-interval": "0", "sloppy-quorum": "no"}
NO_ROOM, ROOM = 1000, 1 << 40


def scene_with_hash(**scenario) -> tuple[Scene, str]:
    """Return a scene, and a key of `LEADER` whose field `f` is 1."""
    scene = Scene(**scenario)
    key = scene.key_of(primary=LEADER)
    assert scene.ask(LEADER, f"HSET {key} f 1") == [1]
    scene.run(0.05)
    return scene, key


def local_count(scene: Scene, index: int) -> int:
    return scene.node(index).coordinator.statistics.copy_reads_total


def let_ask(scene: Scene, index: int, key: str, peer: int) -> None:
    """Choose the replica that gets a node's next question about a key."""
    node = scene.node(index)
    route = node.coordinator.table.routes[node.store.partition(key.encode())]
    route.turn_peer = route.read_peers.index(scene.process(peer).me)


def hear_replicas(scene: Scene, key: str) -> None:
    """The leader trusts a forwarded version only if its sender has answered a moment ago."""
    for peer in NEAR, FAR:
        let_ask(scene, LEADER, key, peer)
        scene.ask(LEADER, f"GET other{{{key}}}")


def set_room(scene: Scene, free_bytes: int) -> None:
    """Without room, the other replicas refuse the leader's writes, and still answer its questions."""
    for index in NEAR, FAR:
        scene.process(index).press(free_bytes=free_bytes)


# --- What it gains.


@pytest.mark.parametrize("fault", ["hang", "power", "link in", "link out", "both links"])
@pytest.mark.parametrize("first", [LEADER, FAR])
def test_a_read_does_not_wait_for_a_silent_leader(fault: str, first: int) -> None:
    scene, key = scene_with_hash()
    if fault == "hang":
        scene.process(LEADER).stop(10.0)
    elif fault == "power":
        scene.process(LEADER).kill(power_lost=True)
    else:
        pairs = both_ways(LEADER, NEAR)
        scene.world.network.block({"link in": pairs[1:], "link out": pairs[:1]}.get(fault, pairs), refuses=False)
    let_ask(scene, NEAR, key, first)
    value = 1
    for _ in range(60):
        if "link" in fault:
            writer = scene.send(FAR, f"HINCRBY {key} f 1")
            scene.run(0.01)
            value = writer.replies[0] if isinstance(writer.replies[0], int) else value
        (reply,), took_s = scene.timed(NEAR, f"HGET {key} f")
        assert int(reply) >= value
        assert took_s < 0.1
        scene.run(0.02)


def test_a_whole_hash_waits_only_until_its_leader_is_suspected() -> None:
    scene, key = scene_with_hash()
    scene.process(LEADER).stop(10.0)
    replies, took_s = scene.timed(NEAR, f"HGETALL {key}")
    assert replies == [[b"f", b"1"]]
    assert took_s < 0.35


ORDINARY = [
    ({}, []),
    ({"db0-maxmemory": "1mb", "db0-maxmemory-policy": "allkeys-lru"}, []),
    ({"notify-keyspace-events": "KEA"}, []),
    ({}, ["ACL SETUSER reader on >secret ~k* +hget", "AUTH reader secret"]),
    ({}, ["HELLO 3", "CLIENT TRACKING on"]),
    ({}, ["CLIENT NO-TOUCH on"]),
    ({}, ["SELECT 1", "HSET k0 f 1"]),
]
OTHER_PROMISES = [
    ({"appendfsync": "always"}, []),
    ({"read-quorum": "all"}, []),
    ({"write-quorum": "all"}, []),
    ({"write-quorum": "one"}, []),
    ({}, ["RESPKV QUORUM R all"]),
    ({"db1-consistency": "linearizable"}, ["SELECT 1", "HSET k0 f 1"]),
]


@pytest.mark.parametrize(("directives", "lines"), ORDINARY + OTHER_PROMISES)
def test_only_other_promises_need_the_leader(directives: dict[str, str], lines: list[str]) -> None:
    scene, key = scene_with_hash(directives=directives)
    for line in lines:
        assert not isinstance(scene.ask(NEAR, line)[0], Exception)
    scene.run(3.0)
    assert scene.ask(NEAR, f"HGET {'k0' if 'SELECT 1' in lines else key} f") == [b"1"]
    assert local_count(scene, NEAR) == ((directives, lines) in ORDINARY)


@pytest.mark.parametrize("nodes", [3, 5])
def test_so_do_the_clients_of_a_cluster_that_lacks_a_node(nodes: int) -> None:
    scene, key = scene_with_hash(nodes=nodes)
    leader, near, far = scene.replicas(key, "")
    scene.process(far).kill()
    scene.run(5.0)
    assert scene.ask(leader, f"HSET {key} f 2") == [0]
    assert scene.ask(near, f"HGET {key} f") == [b"2"]
    assert local_count(scene, near) == 1


def test_a_replica_that_lacks_only_the_last_write_spares_the_version_check() -> None:
    scene, key = scene_with_hash(delay_s=(0.002, 0.002))
    statistics = scene.node(LEADER).coordinator.statistics
    hear_replicas(scene, key)
    before = statistics.version_checks_total
    first = scene.send(FAR, f"HINCRBY {key} f 1")
    scene.run(0.0015)
    second = scene.send(NEAR, f"HINCRBY {key} f 1")
    scene.run(0.1)
    assert (first.replies + second.replies, statistics.version_checks_total) == ([2, 3], before)


@pytest.mark.release
def test_most_reads_of_such_a_seed_take_this_way(monkeypatch: pytest.MonkeyPatch) -> None:
    worlds: list[World] = []
    start = World.start
    monkeypatch.setattr(World, "start", lambda self: worlds.append(self) or start(self))
    assert play(mostly_reads(Scenario(seed=1, load_s=5.0))).passed
    (world,) = worlds
    found = [COMMANDS.get(request.words[0].decode()) for request in world.history.requests]
    reads_count = sum(command is not None and "readonly" in command.flags for command in found)
    assert sum(node.coordinator.statistics.copy_reads_total for _, node in world.nodes()) > reads_count / 2 > 100


# --- A read sees every acknowledged write.


@pytest.mark.parametrize(
    ("write", "expected"), [("HSET % f 2", b"2"), ("DEL %", None), ("PEXPIRE % 1", None), ("FLUSHALL", None)]
)
def test_a_read_sees_a_write_that_its_node_has_missed(write: str, expected: bytes | None) -> None:
    scene, key = scene_with_hash()
    scene.cut((LEADER, NEAR))
    (reply,) = scene.ask(LEADER, write.replace("%", key))
    assert reply in (0, 1) or write == "FLUSHALL"  # That waits for all nodes.
    scene.run(0.002)
    assert scene.ask(NEAR, f"HGET {key} f") == [expected]


def test_a_read_sees_a_string_that_has_replaced_the_hash_on_the_other_replicas() -> None:
    scene, key = scene_with_hash()
    scene.cut((FAR, NEAR))
    assert scene.ask(FAR, f"SET {key} string") == [b"OK"]
    let_ask(scene, NEAR, key, LEADER)
    assert str(scene.ask(NEAR, f"HGET {key} f")[0]).startswith("WRONGTYPE")


def test_a_read_does_not_use_an_answer_that_is_older_than_itself() -> None:
    scene, key = scene_with_hash(directives={"speculative-retry": "0"}, delay_s=(0.001, 0.001))
    scene.world.network.slowness |= {(LEADER, NEAR): 80.0, (FAR, NEAR): 40.0}
    let_ask(scene, NEAR, key, FAR)
    reader = scene.send(NEAR, f"HGET {key} f")
    scene.run(0.005)
    let_ask(scene, LEADER, key, FAR)
    assert scene.ask(LEADER, f"HSET {key} f 2") == [0]
    assert reader.waiting
    reader.send([[b"HGET", key.encode(), b"f"]])
    scene.wait_until(lambda: not reader.waiting)
    assert reader.replies[1] == b"2"


def test_a_read_sees_writes_that_two_returned_replicas_lack() -> None:
    scene = Scene(nodes=5, directives={"handoff-rate-min": "1024", "handoff-rate-max": "1024"})
    keys = [f"k{number}" for number in range(999) if {0, 1} <= set(scene.replicas(f"k{number}", ""))]
    for index in 0, 1:
        scene.process(index).kill()
    scene.run(4.0)
    # The first hints are delivered at once, so these fill them.
    scene.ask(4, *(f"SET first{{{key}}} {'x' * 100}" for key in keys))
    assert scene.ask(4, *(f"HSET {key} f 1" for key in keys[:20])) == [1] * 20
    for index in 0, 1:
        scene.process(index).start()
    while not scene.world.is_connected():
        scene.run(0.001)
    for key in keys[:20]:
        (third,) = set(scene.replicas(key, "")) - {0, 1}
        scene.process(third).stop(0.1)
        assert scene.ask(0, f"HGET {key} f") == [b"1"]


@pytest.mark.parametrize("change", ["join", "rebuild"])
def test_reads_see_every_write_while_copies_move(change: str) -> None:
    scene = Scene(nodes=4, newcomers=1) if change == "join" else Scene()
    keys = [f"k{number}" for number in range(16)]
    scene.ask(0, *(f"HSET {key} f 0" for key in keys))
    if change == "join":
        scene.process(3).start()
    else:
        scene.process(FAR).kill(emptied=True)
        scene.process(FAR).start()
        scene.wait_until(scene.world.is_connected, step_s=0.01)
    before = local_count(scene, 0)
    for number in range(1, 200):
        key = keys[number % len(keys)]
        assert scene.ask(number % 2, f"HSET {key} f {number}") == [0]
        for index in range(3):
            assert scene.ask(index, f"HGET {key} f") == [b"%d" % number]
        scene.run(0.05)
    scene.wait_for_rest()
    assert local_count(scene, 0) > before


def test_an_answer_does_not_count_after_a_gap() -> None:
    scene, key = scene_with_hash(directives={"request-timeout": "5000", "speculative-retry": "0"})
    scene.cut((LEADER, NEAR), (FAR, NEAR))
    reader = scene.send(NEAR, f"HGET {key} f")
    scene.run(0.01)
    scene.process(NEAR).stop(1.0)
    scene.mend((LEADER, NEAR), (FAR, NEAR))
    scene.wait_until(lambda: not reader.waiting)
    assert (reader.replies, local_count(scene, NEAR)) == ([b"1"], 0)


def test_a_large_collection_is_read_from_the_disk_of_each_replica() -> None:
    options = {"section_cells": 4, "paging": Paging(unloads_units=True, unloads_keys=True, freeze_ratio=1.0)}
    with drawn_sizes(Scenario(seed=1, **options)):
        scene, key = scene_with_hash(directives={"maxmemory": "1mb"}, **options)
        scene.ask(LEADER, f"HSET {key} " + " ".join(f"f{number} {number}" for number in range(300)))
        scene.run(5.0)
        scene.ask(LEADER, f"HSET {key} f 2")
        scene.run(5.0)
        scene.process(LEADER).stop(10.0)
        before = scene.node(NEAR).store.elements.cache.reads_total
        replies, took_s = scene.timed(NEAR, f"HGET {key} f299")
        assert (replies, local_count(scene, NEAR)) == ([b"299"], 1)
        assert took_s < 0.1
        assert scene.node(NEAR).store.elements.cache.reads_total > before


# --- A reply shows only what has two copies.


def test_the_leader_shows_no_write_that_has_run_since_it_asked() -> None:
    scene, key = scene_with_hash(directives=NO_REPAIRS | {"speculative-retry": "0"})
    scene.ask(LEADER, f"HSET {key} g 1", f"HGET {key} f")
    scene.cut((NEAR, LEADER))
    let_ask(scene, LEADER, key, NEAR)
    reader = scene.send(LEADER, f"HGET {key} f")
    scene.run(0.003)
    set_room(scene, NO_ROOM)
    let_ask(scene, LEADER, key, FAR)
    scene.send(LEADER, f"HSET {key} f alone")
    scene.run(0.01)
    assert scene.node(LEADER).executor.keyspace.collection(key.encode()).parts[ord("h")].get(b"f") == b"alone"
    scene.mend((NEAR, LEADER))
    scene.wait_until(lambda: not reader.waiting)
    assert reader.replies != [b"alone"]


def leave_one_copy(scene: Scene, key: str) -> None:
    """Write `alone`, which only `LEADER` stores."""
    scene.ask(LEADER, f"HSET {key} g 1", f"HGET {key} f")
    set_room(scene, NO_ROOM)
    scene.send(LEADER, f"HSET {key} f alone")
    scene.run(0.01)
    set_room(scene, ROOM)
    scene.run(3.0)
    assert scene.differences()


@pytest.mark.parametrize("reader", ["leader", "forwarded", "restarted leader"])
def test_what_a_read_has_shown_outlives_the_leader(reader: str) -> None:
    scene, key = scene_with_hash(directives=NO_REPAIRS)
    leave_one_copy(scene, key)
    if reader == "restarted leader":
        scene.ask(LEADER, "SAVE")
        scene.process(LEADER).kill()
        scene.process(LEADER).start()
        scene.run(8.0)
        assert scene.differences()
    hear_replicas(scene, key)
    shown = scene.ask(NEAR, f"HVALS {key}")[0][0] if reader == "forwarded" else scene.ask(LEADER, f"HGET {key} f")[0]
    scene.process(LEADER).kill()
    scene.run(3.0)
    assert shown == b"alone"
    assert scene.ask(NEAR, f"HGET {key} f") == [shown]


def test_a_write_of_another_region_needs_two_copies_in_this_one() -> None:
    scene, key = scene_with_hash(regions="eu eu eu us", directives=NO_REPAIRS)
    scene.run(1.0)
    scene.ask(3, f"HSET {key} f 1")
    scene.run(1.0)
    for _ in range(2):
        scene.ask(LEADER, f"HGET {key} f")
    assert local_count(scene, LEADER) == 2
    set_room(scene, NO_ROOM)
    scene.ask(3, f"HSET {key} f alone")
    scene.wait_until(lambda: b"alone" in scene.node(LEADER).store.get_whole(key.encode()), step_s=0.001)
    scene.ask(LEADER, f"HGET {key} f")
    assert local_count(scene, LEADER) == 2


# --- All nodes give the same reply.

WRITES = (
    "HSET h a 1 b 2 c 3; HINCRBY h a 1; MULTI; HDEL h b; HSET h b 2; EXEC; HEXPIREAT h 4000000000 FIELDS 1 c",
    "SADD s a b c; MULTI; SREM s a; SADD s a; EXEC; SEXPIREAT s 4000000000 MEMBERS 1 c",
    "ZADD z 1 c 1 b 2 a; MULTI; ZREM z c; ZADD z 1 c; EXEC; ZINCRBY z 1 b",
    "GEOADD g 10 0 b 10 0 a 10.01 0 c; MULTI; ZREM g b; GEOADD g 10 0 b; EXEC",
    "RPUSH l a b c; LINSERT l BEFORE b x; LPUSH l y",
    "XADD x 1 f v; XADD x 2 g w; XGROUP CREATE x g 0; XREADGROUP GROUP g b COUNT 1 STREAMS x >",
    "XREADGROUP GROUP g a STREAMS x >",
    'JSON.SET j $ {"b":1,"a":[1,"x"],"s":"t"}; MULTI; JSON.DEL j $.b; JSON.SET j $.z 1; JSON.SET j $.b 2; EXEC',
    "SETBIT b 9 1; SETBIT b 70000 1; BF.ADD f a",
)
READS = (
    "HGET h a; HMGET h a x; HGETALL h; HLEN h; HEXISTS h a; HSTRLEN h a; HTTL h FIELDS 1 a; HPTTL h FIELDS 1 a",
    "HEXPIRETIME h FIELDS 1 c; HPEXPIRETIME h FIELDS 1 c; STTL s MEMBERS 1 a; SPTTL s MEMBERS 1 a",
    "SEXPIRETIME s MEMBERS 1 c; SPEXPIRETIME s MEMBERS 1 c; SISMEMBER s a; SMISMEMBER s a x; SMEMBERS s; SCARD s",
    "ZSCORE z a; ZMSCORE z a x; ZCARD z; ZRANK z a; ZREVRANK z a; ZRANGE z 0 -1; ZREVRANGE z 0 -1; ZCOUNT z 0 9",
    "ZRANGEBYSCORE z 0 9; ZREVRANGEBYSCORE z 9 0; ZRANGEBYLEX z - +; ZREVRANGEBYLEX z + -; ZLEXCOUNT z - +",
    "GEOPOS g a; GEOHASH g a; GEODIST g a c; GEOSEARCH g FROMLONLAT 10 0 BYRADIUS 9 km; GEORADIUS_RO g 10 0 9 km",
    "GEORADIUSBYMEMBER_RO g a 9 km COUNT 1 ANY; LLEN l; LRANGE l 0 -1; LINDEX l 1; LPOS l b",
    "XLEN x; XRANGE x - +; XREVRANGE x + -; XPENDING x g",
    "JSON.GET j; JSON.ARRLEN j $.a; JSON.ARRINDEX j $.a 1; JSON.STRLEN j $.s; JSON.TYPE j $.*; JSON.OBJKEYS j",
    "JSON.OBJLEN j; JSON.RESP j; GETBIT b 9; BITCOUNT b; BITPOS b 1; BITFIELD_RO b GET u8 8",
    "BF.EXISTS f a; BF.MEXISTS f a b; BF.CARD f; BF.INFO f; HGETALL absent; HGET absent f",
)


def test_all_nodes_give_the_reply_of_the_leader() -> None:
    scene, reads = Scene(), [line for lines in READS for line in lines.split("; ")]
    assert {line.split()[0] for line in reads} == {name for name, each in COMMANDS.items() if each.reads_any_copy}
    for line in [line for lines in WRITES for line in lines.split("; ")]:
        assert not isinstance(scene.ask(0, line)[0], Exception), line
    scene.run(0.1)
    for line in reads:
        (expected,) = scene.ask(0, "MULTI", line, "EXEC")[-1]
        assert not isinstance(expected, Exception), line
        assert [scene.ask(index, line)[0] for index in (0, 1, 2, 0, 1, 2)] == [expected] * 6, line
    assert [local_count(scene, index) for index in range(3)] == [2 * len(reads)] * 3


@pytest.mark.parametrize("pause_s", [0.0, 0.08])
@pytest.mark.parametrize("count", [3, 100, 300])
def test_a_hash_has_the_order_of_its_leader_even_if_that_is_slow(count: int, pause_s: float) -> None:
    scene, key = scene_with_hash(look_s=0.005)
    scene.ask(LEADER, f"HSET {key} " + " ".join(f"f{number} {number}" for number in range(count)))
    scene.ask(LEADER, "MULTI", f"HDEL {key} f", f"HSET {key} f 1", "EXEC")
    scene.run(0.05)
    (expected,) = scene.ask(LEADER, f"HGETALL {key}")
    for index in NEAR, FAR:
        scene.process(LEADER).stop(pause_s)
        assert scene.ask(index, f"HGETALL {key}") == [expected]
        assert scene.ask(index, f"HKEYS {key}", f"HVALS {key}") == [expected[::2], expected[1::2]]
        scene.run(1.0)
    assert scene.differences() == []


def test_an_increment_leaves_a_field_in_its_place_after_a_failover() -> None:
    scene, key = scene_with_hash()
    for line in f"HINCRBY {key} g 1", f"HSET {key} h 1", f"HINCRBY {key} g 1":  # Only increments have written `g`.
        scene.ask(LEADER, line)
        scene.run(0.05)
    scene.process(LEADER).kill()
    scene.run(2.0)
    assert scene.ask(NEAR, f"HKEYS {key}") == [[b"f", b"g", b"h"]]


# --- The rest works as at the leader.


@pytest.mark.parametrize("write", ["HSET % f 2", "DEL % other", "EVAL return(redis.call('DEL',KEYS[1])) 1 %"])
@pytest.mark.parametrize("delay_s", [0.0, 0.005])
def test_a_write_does_not_overtake_the_reads_of_its_pipeline(write: str, delay_s: float) -> None:
    scene, key = scene_with_hash()
    hear_replicas(scene, key)
    scene.process(FAR).stop(0.04)
    let_ask(scene, NEAR, key, FAR)
    lines = [f"HGET {key} f", f"HLEN {key}", write.replace("%", key)]
    reader = scene.send(NEAR, *(lines[:2] if delay_s else lines))
    if delay_s:
        scene.run(delay_s)
        reader.send([lines[2].encode().split()])
    scene.wait_until(lambda: not reader.waiting)
    assert reader.replies[:2] == [b"1", 1]


def test_hits_misses_and_their_events_count_once() -> None:
    scene, key = scene_with_hash(directives={"notify-keyspace-events": "KEA"})
    assert scene.ask(NEAR, f"HGET {key} f", f"HGET {key} f", "LLEN absent", f"HGETALL {key}")[:3] == [b"1", b"1", 0]
    counts = [node.coordinator.statistics.keys for _, node in scene.world.nodes()]
    assert (sum(each.hits_total for each in counts), sum(each.misses_total for each in counts)) == (3, 1)


def test_last_describes_the_read() -> None:
    scene, key = scene_with_hash()
    words = scene.ask(NEAR, f"HGET {key} f", "RESPKV LAST")[1]
    last = dict(zip(words[::2], words[1::2], strict=True))
    assert (last[b"kind"], last[b"needed"], last[b"answered"], last[b"keys"]) == (b"read", 2, 2, 1)


def test_fields_expire_by_the_clock_of_the_node_that_reads() -> None:
    scene, key = scene_with_hash()
    assert scene.ask(LEADER, f"HSET {key} g 1", f"HPEXPIRE {key} 200 FIELDS 1 f")[1] == [1]
    scene.skew(NEAR, 100.0)
    scene.run(0.15)
    assert [scene.ask(index, f"HGET {key} f")[0] for index in (LEADER, NEAR, FAR)] == [b"1", None, b"1"]
    scene.run(0.1)
    assert [scene.ask(index, f"HGETALL {key}")[0] for index in (LEADER, NEAR, FAR)] == [[b"g", b"1"]] * 3
