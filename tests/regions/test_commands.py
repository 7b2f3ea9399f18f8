"""Commands answer inside their region, and what concerns all regions reaches them."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from tests.simulation.listener import Listener
from tests.simulation.scene import Scene

EU, US = 0, 3
TWO = "eu eu eu us us us"
LOCAL_S = 0.03
"""Well below one way between the regions."""
LIBRARY = b"#!lua name=lib\nredis.register_function('seven', function() return 7 end)"
LOCAL = """
SET a{n} v; GET a{n}; MSET a{n} 1 b{n} 2; MGET a{n} b{n}; INCR n; EXPIRE n 100; TTL n; HSET h f{n} v; HGETALL h
LPUSH q{n} x y; BRPOP q{n} 1; BLMOVE q{n} r LEFT LEFT 1; SADD s x{n}; SUNIONSTORE t s; RENAME a{n} c{n}; DEL b{n} c{n}
XADD log * f v; XREAD COUNT 1 STREAMS log 0; PFADD p {n}; SORT s ALPHA; WAIT 1 0; WAITAOF 1 1 0; WATCH n; UNWATCH
SCAN 0; KEYS h*; DBSIZE; RANDOMKEY; INFO; CLUSTER SLOTS; CLUSTER INFO; SENTINEL MASTERS; OBJECT ENCODING h
PUBLISH channel text; PUBSUB NUMSUB channel; EVAL return(redis.call('incr',KEYS[1])) 1 n; SCRIPT LOAD return({n})
SCRIPT EXISTS 0123; SELECT 1; INCR n; DBSIZE; SELECT 0
"""


def check_local(scene: Scene, index: int, number: int) -> None:
    """Run commands of all kinds. None fails, and none takes as long as the way to another region."""
    for line in LOCAL.format(n=f"{index}{number}").replace("\n", ";").split(";"):
        if line:
            (reply,), seconds = scene.timed(index, line)
            assert not isinstance(reply, Exception), (line, reply)
            assert seconds < LOCAL_S, (line, seconds, number)
    (reply,), seconds = scene.timed(index, f"EVALSHA {'0' * 40} 1 n")
    assert (str(reply).split()[0], seconds < LOCAL_S) == ("NOSCRIPT", True)
    listener = Listener(scene, index)
    for line in ("CLIENT TRACKING ON", f"SUBSCRIBE c{number}"):
        began = scene.world.schedule.now
        assert listener.call(line) != [None]
        assert scene.world.schedule.now - began < LOCAL_S, line
    listener.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("regions", "fault"),
    [
        pytest.param(TWO, "stall", marks=pytest.mark.release),
        pytest.param(TWO, "break", marks=pytest.mark.release),
        (TWO, "kill"),
        ("eu eu ap us us", "stall"),
    ],
)
def test_no_command_waits_for_another_region_before_during_or_after_a_cut(regions: str, fault: str) -> None:
    scene = Scene(regions=regions, directives={"db2-consistency": "linearizable", "notify-keyspace-events": "KA"})
    sides = (EU,) if fault == "kill" else (EU, US)
    for number in range(24):
        if number == 2 and fault == "kill":
            scene.kill_region("us", power_lost=True)
        elif number == 2:
            scene.cut(*scene.around("us"), breaks=fault == "break")
        elif number == 13 and fault == "kill":
            scene.start_region("us")
        elif number == 13:
            scene.mend(*scene.around("us"), breaks=fault == "break")
        for index in sides:
            # The linearizable database may be without its majority.
            scene.send(index, "SELECT 2", "INCR n", "BLPOP q 1")
            check_local(scene, index, number)
        scene.run(0.25)
    scene.wait_for_rest()
    assert scene.differences() == []


@pytest.mark.slow
def test_clients_are_shown_only_their_region_and_count_each_key_once() -> None:
    scene = Scene(regions="eu eu eu us us", directives={"db2-consistency": "linearizable"})
    scene.ask(EU, *(f"SET k{number} v" for number in range(50)), "SELECT 2", "SET lock v", "SELECT 0")
    scene.run(1)
    for region, index in (("eu", EU), ("us", US)):
        near = {process.me.encode() for process in scene.world.processes_in(region)}
        slots: Any
        slots, shards, nodes, info, masters, sentinels = scene.ask(
            index,
            *(f"CLUSTER {name}" for name in ("SLOTS", "SHARDS", "NODES", "INFO")),
            "SENTINEL MASTERS",
            "SENTINEL SENTINELS db0",
        )
        assert {node[2] for each in slots for node in each[2:]} == near
        assert {node[1] for shard in shards for node in shard[3]} == near
        assert {line.split()[0] for line in nodes.splitlines()} == near
        assert b"cluster_state:ok" in info
        assert b"cluster_known_nodes:%d\r\ncluster_size:%d\r\n" % (len(near), len(near)) in info
        assert (len(masters), {each[7] for each in masters} <= near) == (17, True)
        assert {each[7] for each in sentinels} == near - {scene.process(index).me.encode()}
        size, keys, *_, locks = scene.ask(index, "DBSIZE", "KEYS *", "SELECT 2", "DBSIZE")
        assert (size, len(keys), locks) == (50, 50, 1)


@pytest.mark.slow
def test_messages_reach_all_regions_once() -> None:
    scene = Scene(regions="eu eu us ap")
    listeners = [Listener(scene, index) for index in range(4)]
    for listener in listeners:
        listener.call("SUBSCRIBE news")
    scene.run(0.1)
    assert scene.ask(2, "PUBLISH news text", "PUBSUB NUMSUB news") == [4, [b"news", 4]]
    scene.run(0.1)
    assert [listener.texts() for listener in listeners] == [[b"text"]] * 4


@pytest.mark.slow
@pytest.mark.parametrize("is_cut", [False, True])
def test_settings_users_scripts_and_flushall_reach_all_regions(*, is_cut: bool) -> None:
    scene = Scene(regions=TWO)
    scene.ask(US, "SET old v")
    scene.run(0.2)
    if is_cut:
        scene.cut(*scene.around("us"))
    admin = Listener(scene, EU)
    assert admin.call("CONFIG SET read-quorum 3", "FLUSHALL") == [b"OK", b"OK"]
    (reply,) = admin.call("ACL SETUSER far reset on >secret")
    # One of two equal regions is no majority, so its change of users is carried out but not confirmed.
    assert "the command was carried out" in str(reply) if is_cut else reply == b"OK"
    sha1 = hashlib.sha1(b"return(1)", usedforsecurity=False).hexdigest()
    assert admin.ask([b"FUNCTION", b"LOAD", LIBRARY], [b"SCRIPT", b"LOAD", b"return(1)"]) == [b"lib", sha1.encode()]
    scene.run(5)
    if is_cut:
        scene.mend(*scene.around("us"))
        scene.run(5)
        scene.ask(US, f"SCRIPT EXISTS {sha1}")
        scene.run(0.2)
    assert scene.ask(US, "CONFIG GET read-quorum", "ACL USERS", "GET old", "FCALL seven 1 k", f"EVALSHA {sha1} 0") == [
        [b"read-quorum", b"3"],
        [b"default", b"far"],
        None,
        7,
        1,
    ]


@pytest.mark.slow
@pytest.mark.parametrize("write", ["SET k new", "INCR k", "DEL k"])
def test_a_caching_client_is_told_when_a_far_write_has_entered_its_region(write: str) -> None:
    scene = Scene(regions="eu us us us us")
    scene.ask(0, "SET k 1")
    scene.run(0.2)
    (outsider,) = set(scene.indexes("us")) - set(scene.replicas("k", "us"))
    client = Listener(scene, outsider)
    cached = client.call("HELLO 3", "CLIENT TRACKING ON", "GET k")[-1:]
    scene.run(0.2)
    scene.ask(0, write)
    for _ in range(100):
        scene.run(0.002)
        if client.texts():
            cached = client.call("GET k")
    assert cached == scene.ask(0, "GET k") != [b"1"]


def test_a_caching_client_is_told_when_a_collection_expires_that_its_region_does_not_delete() -> None:
    scene = Scene(regions="eu us")
    client = Listener(scene, 1)
    scene.ask(1, "SADD s x", "PEXPIRE s 500")
    scene.cut(*scene.around("us"))
    client.call("HELLO 3", "CLIENT TRACKING ON", "SMEMBERS s")
    scene.run(0.6)
    assert client.texts() == [[b"s"]]


@pytest.mark.slow
def test_two_regions_keep_siblings_until_a_client_has_seen_both() -> None:
    scene = Scene(regions=TWO, directives={"conflict-resolution": "siblings"})

    def values(index: int) -> list[bytes]:
        scene.run(0.3)
        reply: Any = scene.ask(index, "RESPKV SIBLINGS k")[0]
        return sorted(reply[1])

    scene.ask(EU, "SET k eu")
    scene.ask(US, "SET k us")
    assert values(EU) == values(US) == [b"eu", b"us"]
    scene.ask(US, "SET k both")
    assert values(EU) == values(US) == [b"both"]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["none", "stall", "away"])
def test_a_node_restarts_without_waiting_for_another_region(fault: str) -> None:
    scene = Scene(regions=TWO, directives={"db2-consistency": "linearizable"}, round_trip_s=0.5)
    leader, other, _ = scene.replicas("n", "eu")
    if fault != "none":
        scene.cut(*scene.around("us"))
        scene.run(6 if fault == "away" else 0)
    scene.process(leader).terminate(restart_after_s=0.5)
    counted, incarnation = 0, scene.process(leader).incarnation
    for _ in range(500):
        counted += 1
        replies, seconds = scene.timed(other, "INCR n")
        assert (replies, seconds < 0.1) == ([counted], True), seconds
        scene.run(0.02)
    assert scene.process(leader).incarnation == incarnation + 1
    replies, seconds = scene.timed(leader, "INCR n")
    assert (replies, seconds < LOCAL_S) == ([counted + 1], True)


@pytest.mark.slow
def test_blocked_clients_of_a_new_leader_are_served_as_soon_as_its_region_agrees() -> None:
    scene = Scene(regions=TWO)
    leader, other, _ = scene.replicas("q", "eu")
    waiting = scene.send(other, "BLPOP q 0")
    scene.run(0.1)
    scene.cut(*scene.around("us"))
    scene.process(leader).kill()
    scene.run(0.1)
    assert scene.ask(other, "RPUSH q x") == [1]
    scene.run(1)
    assert waiting.replies == [[b"q", b"x"]]


@pytest.mark.slow
def test_distance_is_not_taken_for_a_wrong_clock() -> None:
    scene = Scene(regions="eu us us", round_trip_s=0.5, skew_ms=0.0)
    scene.run(5)
    node = scene.node(0)
    assert abs(node.membership.clock_skew_ms(node.context.turn.wall_ms, node.context.turn.now)) < 30
