"""A linearizable database has one leader for three regions, and goes on when any one of them is lost."""

from __future__ import annotations

import pytest

from respkv.coordinator.batches import ReadBatch
from respkv.databases import linearizable_prefix
from respkv.placement.ring import BOTH
from respkv.simulation.clients import Reader
from respkv.simulation.linearizable.linearizable_load import LinearizableLoad
from tests.simulation.listener import Listener
from tests.simulation.scene import Scene, both_ways

NAMES = ("ap", "eu", "us")
SMALL, LARGE = "ap eu us", "ap ap ap eu eu eu us us us"
PATIENT = {"request-timeout": "3000"}
"""Six round trips of 500 ms, as the manual advises."""


def three_regions(regions: str, *, round_trip_s: float = 0.08, seed: int = 1, think_s: float = 0.1) -> Scene:
    directives = PATIENT if round_trip_s > 0.15 else {}
    # The faults are made by hand. Naming one tells the checks that errors are to be expected.
    load = {"linearizable": 2, "think_s": think_s, "faults": ("isolate",)}
    scene = Scene(regions=regions, round_trip_s=round_trip_s, directives=directives, seed=seed, **load)
    scene.wait_until(lambda: isinstance(call(scene, 0, "EXISTS ready"), int))
    return scene


def call(scene: Scene, index: int, line: str) -> object:
    """Return the reply, or the word of an error."""
    reply = scene.ask(index, "SELECT 2", line)[1]
    return str(reply).split()[0] if isinstance(reply, Exception) else reply


def succeeds(scene: Scene, region: str) -> bool:
    return isinstance(call(scene, scene.indexes(region)[-1], "INCR written"), int)


def leader(scene: Scene) -> int:
    (index,) = [process.index for process, node in scene.world.nodes() if node.linearizable.leaderships.led()]
    return index


def lose_each_region(scene: Scene, fault: str) -> None:
    load = LinearizableLoad(scene.world, 2)
    load.start()
    for lost in NAMES:
        scene.run(1)
        if fault == "kill":
            scene.kill_region(lost, power_lost=True)
        else:
            scene.cut(*scene.around(lost), breaks=fault == "break")
        for region in [name for name in NAMES if name != lost]:
            scene.wait_until(lambda region=region: succeeds(scene, region), within_s=15, step_s=0.1)
        if fault == "kill":
            scene.start_region(lost)
        else:
            assert not succeeds(scene, lost)
            scene.mend(*scene.around(lost), breaks=fault == "break")
        scene.wait_until(lambda lost=lost: succeeds(scene, lost), within_s=20, step_s=0.1)
    assert [*load.finish(), *load.check_history(), *scene.world.trace.problems] == []
    assert sum(not isinstance(request.reply, Exception) for request in load.history.requests) > 50


@pytest.mark.slow
@pytest.mark.parametrize(
    ("regions", "fault", "round_trip_s"),
    [
        (SMALL, "stall", 0.08),
        (SMALL, "break", 0.08),
        (SMALL, "kill", 0.08),
        (SMALL, "stall", 0.5),
        pytest.param(LARGE, "stall", 0.08, marks=pytest.mark.release),
        (LARGE, "kill", 0.08),
    ],
)
def test_the_history_is_linearizable_while_each_region_is_lost_in_turn(
    regions: str, fault: str, round_trip_s: float
) -> None:
    lose_each_region(three_regions(regions, round_trip_s=round_trip_s), fault)


@pytest.mark.slow
@pytest.mark.parametrize("regions", [SMALL, LARGE])
def test_all_regions_go_on_while_one_link_of_the_leader_is_cut(regions: str) -> None:
    scene = three_regions(regions)
    load = LinearizableLoad(scene.world, 2)
    load.start()
    first = scene.process(leader(scene)).region
    pairs = scene.around(first, next(name for name in NAMES if name != first))
    scene.cut(*pairs)
    scene.run(5)
    for region in NAMES:
        scene.wait_until(lambda region=region: succeeds(scene, region), within_s=10, step_s=0.1)
    scene.mend(*pairs)
    scene.run(3)
    assert [*load.finish(), *load.check_history(), *scene.world.trace.problems] == []


def go_on_without(scene: Scene, dead: list[int], *changes: str) -> None:
    """Change the ring while nodes are dead. The database answers all the time, and the change ends."""
    load = LinearizableLoad(scene.world, 2)
    load.start()
    scene.run(1)
    for index in dead:
        scene.process(index).kill()
    client = min(set(range(len(scene.world.processes))) - set(dead))
    scene.run(10)
    assert scene.ask(client, *changes) == [b"OK"] * len(changes)
    cluster = scene.node(client).cluster
    scene.wait_until(lambda: cluster.ring.stage == BOTH, step_s=0.1)
    scene.run(1)
    assert [call(scene, client, "INCR n") for _ in range(3)] == [1, 2, 3]
    assert cluster.ring.stage == BOTH or not cluster.ring.has_regions, "a dead region is awaited for a minute"
    scene.wait_until(lambda: not cluster.ring.stage, within_s=90)
    assert cluster.ring.holders.isdisjoint(scene.process(index).me for index in dead)
    assert call(scene, client, "INCR n") == 4
    assert [*load.finish(), *load.check_history(), *scene.world.trace.problems] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("regions", "lost"), [(SMALL, "ap"), (SMALL, "us"), pytest.param(LARGE, "us", marks=pytest.mark.release)]
)
def test_a_dead_region_leaves_while_the_others_go_on(regions: str, lost: str) -> None:
    scene = three_regions(regions, think_s=1.0)
    go_on_without(scene, scene.indexes(lost), f"RESPKV LEAVE {lost}")


@pytest.mark.slow
def test_a_dead_node_leaves_two_replicas_behind_in_a_single_region() -> None:
    scene = three_regions("eu eu eu", think_s=1.0)
    go_on_without(scene, [2], f"RESPKV LEAVE {scene.process(2).me}")


@pytest.mark.slow
def test_a_replica_that_returns_during_a_read_does_not_stand_in_for_a_next_one() -> None:
    """It is to leave. The read began without it, and so counts on any two answers being those of the next replicas."""
    scene = three_regions(SMALL)
    assert call(scene, 0, "SET k v") == b"OK"
    scene.cut(*scene.around("us"), breaks=True)
    scene.run(10)
    assert scene.ask(0, "RESPKV LEAVE us") == [b"OK"]
    node = scene.node(0)
    scene.wait_until(lambda: node.cluster.ring.stage == BOTH, step_s=0.1)
    scene.run(1)
    reads, key = node.coordinator.reads, linearizable_prefix(2) + b"k"
    route = reads.routes[node.store.partition(key)]
    batch = ReadBatch(route, route.quorum, local=True)
    batch.keys.append(key)
    scene.mend(*scene.around("us"), breaks=True)
    scene.wait_until(lambda: len(reads.routes[node.store.partition(key)].counting) == 3, step_s=0.01)
    assert (route.quorum.r, reads.routes[node.store.partition(key)].quorum.r) == (2, 3)
    assert reads._candidates(batch) == (scene.process(1).me,)


@pytest.mark.slow
def test_a_lock_has_one_holder_in_the_world_and_expires_while_a_region_is_away() -> None:
    scene = three_regions(SMALL)
    asking = [scene.send(index, "SELECT 2", f"SET lock {index} NX PX 15000") for index in range(3)]
    scene.run(1)
    (holder,) = [index for index, each in enumerate(asking) if each.replies[1] == b"OK"]
    assert call(scene, 0, "SADD members x") == call(scene, 0, "PEXPIRE members 9000") == 1
    lost = leader(scene)
    one, other = (index for index in range(3) if index != lost)
    scene.cut(*scene.around(NAMES[lost]))
    scene.run(6)
    assert [call(scene, index, "SET lock next NX") for index in (lost, one, other)] == ["NOQUORUM", None, None]
    assert call(scene, other, "GET lock") == b"%d" % holder
    scene.run(10)
    assert scene.node(one).store.keys_count() == 0
    assert [call(scene, index, "SET lock next NX") for index in (lost, other, one)] == ["NOQUORUM", b"OK", None]


@pytest.mark.slow
def test_blocked_clients_of_all_regions_keep_their_order_when_the_leader_is_lost() -> None:
    scene = three_regions(SMALL)
    lost = leader(scene)
    near, far = (index for index in range(3) if index != lost)
    waiting = []
    for index in (far, near, far):
        waiting.append(scene.send(index, "SELECT 2", "BLPOP queue 0"))
        scene.run(0.5)
    scene.process(lost).terminate(restart_after_s=60)
    scene.run(0.5)
    assert call(scene, near, "RPUSH queue a b c") == 3
    scene.run(3)
    assert [each.replies[1] for each in waiting] == [[b"queue", element] for element in (b"a", b"b", b"c")]


@pytest.mark.slow
@pytest.mark.parametrize(("regions", "round_trip_s"), [(SMALL, 0.08), (SMALL, 0.5), (LARGE, 0.5)])
def test_a_restart_of_the_leader_causes_no_error_in_other_regions(regions: str, round_trip_s: float) -> None:
    scene = three_regions(regions, round_trip_s=round_trip_s)
    scene.run(3)
    process = scene.process(leader(scene))
    client = next(each.index for each in scene.world.processes[::-1] if each.region != process.region)
    process.terminate(restart_after_s=2)
    end, counted = scene.world.schedule.now + 16, 0
    while scene.world.schedule.now < end:
        counted += 1
        assert call(scene, client, "INCR n") == counted
    assert (process.incarnation, leader(scene)) == (2, process.index)


def test_a_script_and_an_invalidation_reach_the_other_regions() -> None:
    scene = three_regions(SMALL)
    near = leader(scene)
    far = (near + 1) % 3
    assert call(scene, far, "EVAL return(1) 0") == 1
    client = Listener(scene, far)
    assert client.call("HELLO 3", "SELECT 2", "CLIENT TRACKING ON", "GET k")[-1] is None
    scene.run(0.5)
    client.texts()
    sha1 = scene.ask(far, "SCRIPT LOAD return(redis.call('set',KEYS[1],'v'))")[0]
    assert isinstance(sha1, bytes)
    assert call(scene, near, f"EVALSHA {sha1.decode()} 1 k") == b"OK"
    scene.run(0.5)
    assert client.texts()[:1] == [[b"k"]]


@pytest.mark.slow
def test_pipelined_scripts_take_as_long_as_pipelined_reads() -> None:
    scene = three_regions(SMALL)
    far = (leader(scene) + 1) % len(NAMES)
    assert call(scene, far, "SET k v") == b"OK"
    took_s = []
    for words in ([b"GET", b"k"], [b"EVAL_RO", b"return redis.call('GET', KEYS[1])", b"1", b"k"]):
        began = scene.world.schedule.now
        replies = Reader(scene.world, scene.process(far)).ask([b"SELECT", b"2"], *[words] * 50)
        assert replies[1:] == [b"v"] * 50
        took_s.append(scene.world.schedule.now - began)
    assert took_s[1] < 1.5 * took_s[0]


@pytest.mark.slow
def test_commands_in_flight_at_two_nodes_take_six_round_trips_after_the_verdict():
    """Three are for the ballot, one closes both series, one reads both keys, and one decides both writes."""
    scene = three_regions("eu eu eu us")
    scene.run(1)
    hung = leader(scene)
    healthy = [index for index in scene.indexes("eu") if index != hung]
    assert len(healthy) == 2
    scene.cut(*both_ways(hung, *healthy, *scene.indexes("us")))
    clients = [scene.send(index, "SELECT 2", f"INCR n{index}") for index in healthy]
    scene.wait_until(lambda: all(scene.node(index).membership.fitness.unfit for index in healthy), step_s=0.005)
    scene.run(6.8 * (scene.world.scenario.round_trip_s + scene.world.scenario.jitter_s / 2))
    assert [client.history.requests[-1].reply for client in clients] == [1, 1]


@pytest.mark.slow
def test_a_node_that_starts_without_a_quorum_in_its_region_delays_no_command():
    """The mixed, paged seed 248943867 found this. Each command waited `request-timeout` for the start to end."""
    scene = three_regions("ap ap eu eu us us")
    scene.kill_region("ap")
    scene.process(0).start()
    scene.run(8)
    replies, took_s = scene.timed(0, "SELECT 2", "INCR counter")
    assert (replies[1], took_s < 0.5) == (1, True)
    assert str(scene.ask(0, "SELECT 0", "GET key")[1]).startswith("NOQUORUM")
