"""The check that a replica keeps its votes holds each node to the proposals that this node has logged."""

import pytest

from respkv.consensus.ballots import Kind, proposal_key
from respkv.simulation.checks.copies import held_record
from respkv.simulation.linearizable.decisions import SYNCED_S, Decisions
from tests.simulation.ballot_scene import DATABASE, BallotScene
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow


def checked_scene(**scenario) -> BallotScene:
    scene = BallotScene(**scenario)
    Decisions(scene.world, DATABASE)
    return scene


def proposal_of(scene: BallotScene, index: int) -> bytes:
    return held_record(scene.process(index), proposal_key(DATABASE))


def restart(scene: BallotScene, index: int, **harm: bool) -> None:
    scene.process(index).kill(**harm)
    scene.process(index).start()
    scene.run(0.05)


def test_a_node_with_a_new_disk_does_not_owe_the_votes_of_the_old_one():
    """The third replica logs the proposal when the machine of a voter already has another id."""
    scene = checked_scene()
    leader, voter, third = scene.replicas
    scene.lead(leader, voter)
    assert scene.call(leader, "SET k v") == b"OK"
    decided = proposal_of(scene, leader)
    restart(scene, voter, wiped=True)
    scene.repair_stored(proposal_key(DATABASE), source=leader, target=third)
    assert proposal_of(scene, third) == decided
    restart(scene, voter)
    assert proposal_of(scene, voter) == b""
    assert scene.world.trace.problems == []


def test_a_vote_that_a_power_cut_has_taken_is_not_owed_when_another_replica_logs_the_proposal():
    """The leader sends the first proposal of a ballot before it has synced it, and the message is delayed."""
    scene = checked_scene(sync_s=(0.02, 0.02))
    leader, voter, _ = scene.replicas
    trap = scene.trap(lambda message: message.source == leader and message.asks(Kind.PROPOSE))
    restart(scene, leader)
    scene.lead(leader, voter)
    scene.begin(leader, "SET k v")
    scene.wait_until(lambda: trap.caught, step_s=0.0001)
    lost = proposal_of(scene, leader)
    scene.lead(leader)
    scene.lose_power(leader)
    scene.run(SYNCED_S + 1.0)
    trap.deliver()
    scene.run(0.05)
    assert proposal_of(scene, voter) == lost
    restart(scene, leader)
    assert proposal_of(scene, leader) < lost
    assert scene.world.trace.problems == []


@pytest.mark.parametrize("place", [0, 1], ids=["before the majority", "with the majority"])
def test_a_node_that_has_lost_its_own_vote_is_reported(place):
    scene = checked_scene()
    leader, voter, _ = scene.replicas
    scene.lead(leader, voter)
    assert scene.call(leader, "SET k v") == b"OK"
    process = scene.process(scene.replicas[place])
    process.kill()
    process.disk.set_aside()  # The small files stay, so the node does not notice the loss.
    process.start()
    scene.run(0.05)
    [problem] = scene.world.trace.problems
    assert problem.startswith(f"n{process.index} counts at")
    assert "has forgotten a proposal" in problem


def test_the_vote_of_one_of_two_regions_decides_nothing():
    scene = Scene(regions="eu us", linearizable=DATABASE)
    assert scene.ask(0, f"SELECT {DATABASE}", "SET k v") == [b"OK", b"OK"]
    decisions, proposal = Decisions(scene.world, DATABASE), proposal_of(scene, 0)
    decisions._count(proposal, scene.process(0))
    assert not decisions._owed
    decisions._count(proposal, scene.process(1))
    assert len(decisions._owed) == 2
