"""Nodes that have just started, and clients that connect before a node has met the others."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

import pytest

from respkv.simulation.checks.promises import STARTING_S, check_patience
from respkv.simulation.clients import Reader
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from tests.simulation.scene import Scene

STEP_S = 0.02


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 5])
def test_a_new_cluster_refuses_no_command_while_it_starts(count: int) -> None:
    # New nodes count only when each has heard that the others are empty. Until then they refused all commands.
    world = World(Scenario(seed=1, nodes=count))
    world.start()
    readers: list[Reader] = []
    while world.schedule.now < 2.0:
        world.schedule.run_until(world.schedule.now + STEP_S)
        for process, _ in world.nodes():
            reader = Reader(world, process)
            own = b"%d" % len(readers)
            reader.send([[b"SET", b"s" + own, b"x"], [b"GET", b"s" + own], [b"INCR", b"n" + own]])
            readers.append(reader)
    world.schedule.run_until(world.schedule.now + 1.0)
    assert {tuple(reader.replies) for reader in readers} == {(b"OK", b"x", 1)}


def test_a_lone_node_refuses_commands_after_request_timeout() -> None:
    world = World(Scenario(seed=1, nodes=5, directives={"request-timeout": "700"}))
    process, schedule = world.processes[0], world.schedule
    process.start()
    early = Reader(world, process)
    early.send([[b"SET", b"k", b"v"], [b"INCR", b"n"], [b"PING"]])
    observer = Reader(world, process)
    ping, cluster, info = observer.ask([b"PING"], [b"CLUSTER", b"INFO"], [b"INFO", b"respkv"])
    assert schedule.now < 0.1
    assert ping == b"PONG"
    assert b"cluster_state:fail\r\ncluster_slots_assigned:0\r\n" in cluster
    assert b"respkv_nodes_up:1\r\n" in info
    schedule.run_until(0.65)
    assert len(early.waiting) == 3
    schedule.run_until(0.85)
    assert [str(reply)[:8] for reply in early.replies] == ["NOQUORUM", "NOQUORUM", "b'PONG'"]


@pytest.mark.slow
def test_commands_wait_while_nodes_start_seconds_apart() -> None:
    # A node refused everything from `request-timeout` after its start until it met the next node.
    world = World(Scenario(seed=1, nodes=5, directives={"request-timeout": "2000"}))
    schedule, (first, *others) = world.schedule, world.processes
    first.start()
    schedule.run_until(3.0)
    early = Reader(world, first)
    early.send([[b"SET", b"k%d" % number, b"v"] for number in range(40)])
    schedule.run_until(4.9)
    assert len(early.waiting) == 40
    schedule.run_until(5.2)
    assert {str(reply)[:8] for reply in early.replies} == {"NOQUORUM"}
    # Each command has its own timeout, even on a connection on which others were refused.
    late = [early, Reader(world, first)]
    for reader in late:
        reader.send([[b"SET", b"k", b"v"], [b"GET", b"k"]])
    for process in others:
        process.start()
    schedule.run_until(7.0)
    assert [reader.replies[-2:] for reader in late] == [[b"OK", b"v"]] * 2


@pytest.mark.slow
def test_nodes_are_not_given_up_before_they_can_be_heard() -> None:
    """After a power cut, the first node to start told the operator how to go on without the others."""
    scene = Scene(nodes=3)
    for process in scene.world.processes:
        process.kill()
    scene.process(0).start()
    scene.run(1.0)
    assert b"gone for good" not in cast("bytes", scene.ask(0, "RESPKV STATUS")[0])
    scene.run(10.0)
    assert b"gone for good" in cast("bytes", scene.ask(0, "RESPKV STATUS")[0])


def test_a_slow_start_with_an_expired_collection() -> None:
    """The first turn comes seconds after the node was built, and it has no routes before that turn."""
    scene = Scene(nodes=1)
    scene.ask(0, "SADD session a", "PEXPIRE session 500")
    scene.process(0).kill()
    scene.process(0).start()
    scene.process(0).stop(3.0)
    scene.run(6.0)
    assert scene.world.trace.problems == []
    assert scene.ask(0, "DBSIZE") == [0]


@pytest.mark.slow
def test_a_slow_start_with_a_clock_that_is_ahead_expires_nothing() -> None:
    """The time in which a node learns the clocks of its peers begins with its first turn."""
    scene = Scene(nodes=3)
    scene.ask(0, "SET session v EX 600")
    scene.wait_for_rest()
    scene.process(0).kill()
    scene.skew(0, 3_600_000)
    scene.process(0).start()
    scene.process(0).stop(3.0)
    scene.run(6.0)
    assert scene.node(0).statistics.expired_keys == 0


@pytest.mark.slow
def test_a_node_that_has_never_met_enough_others_delays_commands_long_after_its_start() -> None:
    """The check of reply times allowed for this delay only in the first five seconds of a process."""
    scene = Scene(nodes=3, directives={"sloppy-quorum": "no"})
    scene.kill_region("")
    scene.process(0).start()
    scene.run(2 * STARTING_S)
    reader = scene.send(0, "INCR n")
    scene.wait_until(lambda: not reader.waiting, step_s=0.05)
    (request,) = reader.history.requests
    assert request.replied - request.invoked == pytest.approx(1.0, abs=0.2)
    # If it then has to wait for a silent leader, that takes up to 2.5 seconds more.
    scene.world.history.requests[:] = [replace(request, replied=request.replied + 2.9)]
    assert list(check_patience(scene.world)) == []
    scene.world.history.requests[0].is_node_starting = False
    assert len(list(check_patience(scene.world))) == 1


@pytest.mark.slow
def test_the_check_of_reply_times_lets_consumers_wait_for_a_new_leader() -> None:
    scene = Scene(nodes=1)
    reader = scene.send(0, "XREADGROUP GROUP g c BLOCK 200 STREAMS g0 >", "XREADGROUP GROUP g c STREAMS g0 >")
    scene.wait_until(lambda: not reader.waiting, step_s=0.05)
    world = scene.world
    world.history.requests[:] = [replace(each, replied=each.replied + 9.0) for each in reader.history.requests]
    assert len(list(check_patience(world))) == 2
    world.scenario = replace(world.scenario, faults=("slow-link",))
    (violation,) = check_patience(world)
    assert "BLOCK" not in violation
    world.history.requests[:] = [replace(each, replied=each.replied + 12.0) for each in reader.history.requests]
    assert len(list(check_patience(world))) == 2
