"""Replicas that are back before their hints were delivered."""

from __future__ import annotations

import pytest

from respkv.cluster.fitness import CLOCK
from tests.simulation.scene import Scene, both_ways


@pytest.mark.slow
@pytest.mark.parametrize("are_cut_off", [False, True])
def test_incr_append_and_del_see_writes_that_two_returned_replicas_lack(*, are_cut_off: bool) -> None:
    # If the third replica was slow, the other two answered "no such key", which was enough for R=2. So INCR began at 1,
    # APPEND kept only the new part, and DEL deleted nothing.
    scene = Scene(nodes=5, directives={"handoff-rate-min": "1024", "handoff-rate-max": "1024"})
    pairs = both_ways(0, 2, 3, 4) + both_ways(1, 2, 3, 4)
    if are_cut_off:
        scene.cut(*pairs, breaks=True)
    else:
        scene.process(0).kill()
        scene.process(1).kill()
    scene.run(4.0)
    names = [
        name
        for name in map(str, range(999))
        if {0, 1} <= {process.index for process in scene.world.primaries(name.encode())}
    ]
    # The first hints are delivered at once, so these fill them.
    assert scene.ask(4, *(f"SET first{{{name}}} {'x' * 100}" for name in names)) == [b"OK"] * len(names)
    for name in names[:20]:
        assert scene.ask(4, f"SET {name} 1000", f"SET a{{{name}}} 1000", f"SET d{{{name}}} 1000") == [b"OK"] * 3
    if are_cut_off:
        scene.mend(*pairs, breaks=True)
    else:
        scene.process(0).start()
        scene.process(1).start()
    while not scene.world.is_connected():
        scene.run(0.001)
    for index, name in enumerate(names[:20]):
        (third,) = {process.index for process in scene.world.primaries(name.encode())} - {0, 1}
        scene.process(third).stop(0.1)
        assert scene.ask(index % 2, f"INCR {name}", f"APPEND a{{{name}}} 1", f"DEL d{{{name}}}") == [1001, 5, 1]


@pytest.mark.slow
def test_incr_sees_writes_that_its_leader_has_refused_with_a_full_disk() -> None:
    # Only a node that had been unreachable counted as returned.
    slow = {"handoff-rate-min": "1024", "handoff-rate-max": "1024"}
    scene = Scene(nodes=3, directives={"replication-factor": "2", "read-quorum": "1", **slow})
    key, full = scene.key_of(primary=0), scene.process(0)
    full.press(free_bytes=0)
    scene.wait_until(lambda: scene.node(1).executor.leader_of(key.encode()) != full.me, step_s=0.1)
    names = [f"{{{key}}}{number}" for number in range(300)]
    assert scene.ask(1, *(f"SET {name} 1000" for name in names)) == [b"OK"] * len(names)
    full.press(free_bytes=1 << 40)
    scene.wait_until(lambda: scene.node(1).executor.leader_of(key.encode()) == full.me, step_s=0.01)
    assert scene.ask(1, *(f"INCR {name}" for name in names)) == [1001] * len(names)


def return_beside_a_silent_replica() -> tuple[Scene, str]:
    """Cut off n0 silently, and reset the link between n1 and n2. Returns the scene, and a key that n1 leads."""
    scene = Scene(nodes=3)
    key = scene.key_of(primary=1)
    # Otherwise n0 would soon be unfit, and nobody would wait for it.
    scene.pose_as_earlier_release(2)
    scene.cut(*both_ways(0, 1, 2))
    scene.world.network.reset(scene.process(1), scene.process(2))
    scene.run(0.01)
    scene.wait_until(lambda: scene.process(2).me in scene.node(1).coordinator.table.usable, step_s=0.01)
    return scene, key


def test_a_leader_waits_only_once_for_a_silent_node_that_may_hold_hints() -> None:
    # Each version check waited `request-timeout` for it until it was down. Commands that queued up behind these checks
    # got -TIMEOUT, although two of three replicas were healthy.
    scene, key = return_beside_a_silent_replica()
    assert scene.timed(1, f"INCR {key}") == ([1], pytest.approx(1.0, abs=0.1))
    assert scene.timed(1, f"INCR {key}") == ([2], pytest.approx(0.0, abs=0.1))
    assert scene.process(0).me in scene.node(1).coordinator.table.suspects


@pytest.mark.slow
def test_a_leader_waits_again_for_a_node_that_is_no_longer_suspected() -> None:
    scene, key = return_beside_a_silent_replica()
    assert scene.ask(1, f"INCR {key}") == [1]
    scene.mend(*both_ways(0, 1, 2))
    scene.wait_until(lambda: not scene.node(1).coordinator.table.suspects, step_s=0.01)
    scene.process(0).stop(0.4)
    scene.world.network.reset(scene.process(1), scene.process(2))
    scene.run(0.01)
    scene.wait_until(lambda: scene.process(2).me in scene.node(1).coordinator.table.usable, step_s=0.01)
    replies, took_s = scene.timed(1, f"INCR {key}")
    assert replies == [2]
    assert 0.2 <= took_s < 1.0


@pytest.mark.slow
def test_a_check_in_flight_stops_waiting_for_a_node_that_becomes_unfit():
    """The gray seed 248944757 found this. Such a node is still heard, but its answers are late."""
    scene = Scene(nodes=3)
    key = scene.key_of(primary=1)
    scene.world.network.reset(scene.process(1), scene.process(2))
    scene.run(0.01)
    scene.wait_until(lambda: scene.process(2).me in scene.node(1).coordinator.table.usable, step_s=0.01)
    scene.cut((1, 0))
    client = scene.send(1, f"INCR {key}")
    scene.run(0.02)
    assert client.waiting
    late = scene.node(0)
    late.membership.fitness.set_fault(CLOCK, "its clock is wrong")
    late.membership.review(late.coordinator.turn.now)
    late.topology.follow_fitness()
    scene.wait_until(lambda: scene.process(0).me in scene.node(1).coordinator.table.unfit, step_s=0.005)
    scene.run(0.02)
    assert not client.waiting
    assert scene.ask(1, f"GET {key}") == [b"1"]
