"""How long it takes until a node is SUSPECT or DOWN: whole clusters in a simulated network."""

from __future__ import annotations

import pytest

from respkv.cluster.members import MemberState
from respkv.config.settings import Settings
from tests.cluster.world import BROADCAST, GOSSIP, World, settings_with

PROTOCOLS = pytest.mark.parametrize("directives", [GOSSIP, BROADCAST], ids=["gossip", "broadcast"])


def settled(count: int, *, seed: int = 0, loss: float = 0.0, directives: Settings = GOSSIP) -> World:
    world = World(count, seed=seed, settings=directives, loss=loss)
    world.settle()
    return world


def times_of(world: World, state: MemberState, *, target: int, since: float) -> list[float]:
    """When each observer first gave the target this state."""
    times: dict[int, float] = {}
    for at, observer, node, _ in world.moves(state):
        if node == target and at >= since:
            times.setdefault(observer, at - since)
    return list(times.values())


@pytest.mark.slow_cases
@PROTOCOLS
@pytest.mark.parametrize(("count", "loss"), [(2, 0.0), (3, 0.2), (10, 0.0), (10, 0.2)])
def test_a_killed_node_is_down_within_a_second_and_a_paused_one_within_six(
    count: int, loss: float, directives: Settings
) -> None:
    world = settled(count, seed=count, loss=loss, directives=directives)
    since = world.now
    world.kill(0)
    world.run(0.01)
    assert world.states(0) == {MemberState.SUSPECT}  # its connections were reset
    world.run(3.0)
    down = times_of(world, MemberState.DOWN, target=0, since=since)
    assert len(down) == count - 1
    assert max(down) < 1.0
    world.restart(0)
    world.settle()
    since = world.now
    world.stop(0, 30.0)
    world.run(7.0)
    suspected = times_of(world, MemberState.SUSPECT, target=0, since=since)
    down = times_of(world, MemberState.DOWN, target=0, since=since)
    assert len(suspected) == len(down) == count - 1
    assert max(suspected) < 2.0
    assert 2.5 < min(down) <= max(down) < 6.0
    assert {target for _, _, target, _ in world.moves(MemberState.DOWN)} == {0}


@pytest.mark.slow
def test_the_times_are_the_same_among_thirty_two_nodes() -> None:
    world = settled(32, loss=0.05)
    world.machine(2).publish("keys", 5)
    node = world.addresses[2].node
    world.run_until(lambda: all(p.machine.application_value(node, "keys") == 5 for p in world.processes), within_s=3.0)
    since = world.now
    world.kill(0)
    world.stop(1, 30.0)
    world.run(7.0)
    killed, silent = (times_of(world, MemberState.DOWN, target=target, since=since) for target in (0, 1))
    assert (len(killed), len(silent)) == (30, 30)
    assert max(killed) < 1.0
    assert 2.5 < min(silent) <= max(silent) < 6.0
    assert {target for _, _, target, _ in world.moves(MemberState.DOWN)} == {0, 1}


@pytest.mark.slow_cases
@PROTOCOLS
@pytest.mark.parametrize(("count", "loss"), [(2, 0.2), (5, 0.0), (10, 0.2)])
def test_a_node_that_pauses_for_two_seconds_stays_up(count: int, loss: float, directives: Settings) -> None:
    world = settled(count, seed=count, loss=loss, directives=directives)
    world.stop(0, 2.0)
    world.run(6.0)
    assert world.moves(MemberState.DOWN) == []
    world.let_all_answer()


@pytest.mark.slow
@PROTOCOLS
@pytest.mark.parametrize(("count", "seconds"), [(2, 0.7), (3, 5.0), (5, 300.0), (10, 20.0)])
def test_a_node_that_was_paused_declares_nobody_down_when_it_continues(
    count: int, seconds: float, directives: Settings
) -> None:
    world = settled(count, seed=count, directives=directives)
    paused = {0, 1} if count > 3 else {0}
    for index in paused:
        world.stop(index, seconds + index / 2)
    world.run(seconds + 8.0)
    assert [move for move in world.moves(MemberState.DOWN) if move[1] in paused] == []
    assert world.everybody_up()


@pytest.mark.slow
@PROTOCOLS
def test_nobody_is_down_in_a_network_that_loses_messages(directives: Settings) -> None:
    world = World(5, seed=7, loss=0.2, settings=directives, delay_s=(0.0002, 0.1))
    world.settle()
    world.run(100.0)
    assert world.moves(MemberState.DOWN) == []


@pytest.mark.slow
def test_a_peer_that_only_others_hear_is_suspect_and_not_down() -> None:
    world = settled(3, seed=1)
    world.cut({0}, {1})
    world.run(20.0)
    assert world.moves(MemberState.DOWN) == []
    assert (world.state(0, 1), world.state(1, 0)) == (MemberState.SUSPECT, MemberState.SUSPECT)
    assert world.states(2) == {MemberState.UP}
    assert world.addresses[1].node not in world.machine(0).up()  # its silent link was closed, to be dialled again
    world.heal()
    assert world.run_until(world.everybody_up, within_s=2.0) < 1.5


@pytest.mark.slow
def test_both_sides_of_a_partition_declare_each_other_down_until_it_heals() -> None:
    world = settled(5, seed=3)
    world.cut({0, 1}, {2, 3, 4})
    world.run(8.0)
    assert {world.state(left, right) for left, right in [(0, 2), (1, 4), (3, 0)]} == {MemberState.DOWN}
    assert world.machine(0).up() == {world.addresses[0].node, world.addresses[1].node}
    world.heal()
    assert world.run_until(world.everybody_up, within_s=3.0) < 1.5


def test_a_restarted_node_is_up_at_once_and_its_old_values_are_gone() -> None:
    world = settled(4, seed=5)
    world.machine(0).publish("keys", 5)
    world.run(2.0)
    old = world.machine(0).members(world.now)[0].generation
    world.kill(0)
    world.run(5.0)
    assert world.states(0) == {MemberState.DOWN}
    world.restart(0)
    assert world.run_until(world.everybody_up, within_s=2.0) < 0.5
    world.run(1.0)
    for observer in range(1, 4):
        (view,) = [each for each in world.machine(observer).members(world.now) if each.address == world.addresses[0]]
        assert view.generation > old
        assert view.application == {}


def test_a_quick_restart_is_reported_as_a_change() -> None:
    world = settled(3, seed=2)
    world.kill(0)
    world.restart(0)
    world.run(2.0)
    assert world.everybody_up()
    reasons = [change[3] for process in world.processes[1:] for _, change in process.history]
    assert reasons.count("restarted") == 2


@pytest.mark.slow
@pytest.mark.parametrize("interval_s", [0.05, 0.5, 1.0])
def test_deadlines_follow_from_the_gossip_interval(interval_s: float) -> None:
    beat_s = max(interval_s, 0.2)
    world = settled(5, seed=1, directives=settings_with(gossip_interval=str(round(interval_s * 1000))))
    since = world.now
    world.stop(0, 60.0)
    world.run(30.0)
    times = times_of(world, MemberState.DOWN, target=0, since=since)
    assert len(times) == 4
    assert 12.5 * beat_s < min(times) <= max(times) < 29 * beat_s
