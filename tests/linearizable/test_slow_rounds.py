"""A linearizable database makes progress although its rounds take longer than `request-timeout`."""

from __future__ import annotations

import pytest

from respkv.consensus.ballots import Kind
from respkv.transport import frames
from tests.simulation.ballot_scene import BallotScene


@pytest.mark.slow
def test_a_late_write_is_finished_without_another_takeover():
    scene = BallotScene()
    leader = scene.replicas[0]
    assert scene.call(leader, "INCR n") == 1
    lost = scene.trap(lambda sent: sent.asks(Kind.PROPOSE, Kind.CONFIRM))
    assert [scene.call(leader, "INCR n") for _ in range(2)] == ["TIMEOUT", "NOQUORUM"]
    lost.remove()
    assert scene.call(leader, "INCR n") == 3
    assert scene.node(leader).linearizable.leaderships.takeovers_total == 1


@pytest.mark.slow
def test_a_takeover_ends_although_each_of_its_answers_is_late():
    scene = BallotScene()
    first, second, third = scene.replicas
    assert scene.call(first, "INCR n") == 1
    scene.rest()
    answers = scene.trap(lambda sent: (sent.source, sent.target, sent.kind) == (third, second, frames.RESULT))
    scene.process(first).kill()
    for _ in range(3 * 13):
        scene.run(0.15)
        scene.world.schedule.after(1.3, lambda caught: [scene.deliver(each) for each in caught], answers.caught)
        answers.caught = []
    assert scene.node(second).linearizable.leaderships.led() == [2]


def test_commands_that_arrive_during_a_takeover_join_its_batch():
    scene = BallotScene()
    first, second, _ = scene.replicas
    promises = scene.trap(lambda sent: sent.asks(Kind.PROMISE))
    scene.process(first).kill()
    scene.wait_until(lambda: promises.caught, step_s=0.01)
    early = scene.begin(second, "INCR n")
    scene.run(1.5)
    late = scene.begin(second, "INCR n")
    scene.run(0.1)
    proposals = scene.node(second).linearizable.leaderships.proposals_total
    promises.deliver()
    assert [scene.end(early), scene.end(late)] == [[1], [2]]
    assert scene.node(second).linearizable.leaderships.proposals_total == proposals + 1


@pytest.mark.slow
def test_a_round_that_meets_a_new_ring_does_not_wait_for_a_silent_replica():
    scene = BallotScene()
    leader, second, third = scene.replicas
    assert scene.call(leader, "INCR n") == 1
    scene.trap(lambda sent: sent.target == third and sent.asks(Kind.PROPOSE))
    delayed = scene.trap(lambda sent: sent.target == second and sent.asks(Kind.PROPOSE))
    write = scene.begin(leader, "INCR n")
    assert scene.ask(leader, "CONFIG SET db3-consistency linearizable") == [b"OK"]
    delayed.deliver()
    assert scene.end(write) == [2]
