"""What a replica answers to those who want to lead its group."""

from __future__ import annotations

import pytest

from respkv.consensus.ballots import Kind, Proposal, ballot_of, new_promise, new_proposal
from respkv.consensus.messages import BALLOT, Question, Verdict
from respkv.versions.records import pack_stamp, stamp_of
from tests.simulation.ballot_scene import BallotScene

LOWER, SAME, HIGHER = -1, 0, 1
# The question, its ballot compared with the promise, whether the leader asks, and the verdict.
CASES = [
    (Kind.CANVASS, HIGHER, True, Verdict.GRANTED),
    (Kind.CANVASS, HIGHER, False, Verdict.OTHER_LEADER),
    (Kind.CANVASS, LOWER, True, Verdict.OUTBID),
    (Kind.PROMISE, HIGHER, True, Verdict.GRANTED),
    (Kind.PROMISE, HIGHER, False, Verdict.OTHER_LEADER),
    (Kind.PROMISE, SAME, False, Verdict.GRANTED),
    (Kind.PROMISE, LOWER, True, Verdict.OUTBID),
    (Kind.PROPOSE, HIGHER, False, Verdict.GRANTED),
    (Kind.PROPOSE, SAME, True, Verdict.GRANTED),
    (Kind.PROPOSE, LOWER, True, Verdict.OUTBID),
    (Kind.CONFIRM, SAME, False, Verdict.GRANTED),
    (Kind.CONFIRM, LOWER, True, Verdict.OUTBID),
    (Kind.SHOW, LOWER, False, Verdict.GRANTED),
]


class Follower:
    """A replica that has given a promise to its leader."""

    def __init__(self) -> None:
        self.scene = scene = BallotScene()
        leader, self.index, other = scene.replicas
        assert scene.call(leader, "INCR k") == 1
        scene.rest()
        self.leader, self.other = scene.process(leader).me, scene.process(other).me
        self.node = scene.node(self.index)
        self.acceptor = self.node.local.acceptor

    def question(self, kind: Kind, step: int, *, epochs_ahead: int = 0) -> Question:
        promised = self.acceptor.ballot(self.scene.group)
        stamp = stamp_of(promised) + step
        ballot = pack_stamp(stamp) + promised[len(pack_stamp(stamp)) :]
        is_proposal = kind is Kind.PROPOSE
        record = new_proposal(ballot, stamp, Proposal([], []), {}) if is_proposal else new_promise(ballot, self.leader)
        return Question(self.scene.group, self.node.cluster.ring.epoch + epochs_ahead, kind, record)

    def verdict(self, source: str, question: Question) -> Verdict:
        refusal = self.acceptor.refusal(source, question)
        return Verdict.GRANTED if refusal is None else refusal.verdict


@pytest.fixture(scope="module")
def follower() -> Follower:
    """Its tests change nothing."""
    return Follower()


@pytest.mark.parametrize(("kind", "step", "is_leader", "verdict"), CASES)
def test_verdict(follower: Follower, kind: Kind, step: int, is_leader, verdict: Verdict) -> None:
    assert follower.verdict(follower.leader if is_leader else follower.other, follower.question(kind, step)) is verdict


@pytest.mark.parametrize("epochs_ahead", [-1, 1])
@pytest.mark.parametrize("kind", Kind)
def test_a_node_with_another_ring_is_refused(follower: Follower, kind: Kind, epochs_ahead: int) -> None:
    question = follower.question(kind, SAME, epochs_ahead=epochs_ahead)
    assert follower.verdict(follower.leader, question) is Verdict.OTHER_RING


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.PROMISE, Kind.PROPOSE])
def test_what_is_granted_survives_a_loss_of_power(kind: Kind) -> None:
    follower, answers = Follower(), []
    scene, question = follower.scene, follower.question(kind, HIGHER)
    # Otherwise the leader would soon ask for a higher promise.
    scene.trap(lambda message: message.rpc == BALLOT.name)
    follower.acceptor.grant(follower.leader, question, answers.append, decided=[])
    assert not answers
    scene.wait_until(lambda: bool(answers), step_s=0.001)
    assert [answer.verdict for answer in answers] == [Verdict.GRANTED]
    scene.lose_power(follower.index)
    scene.run(0.5)
    assert scene.node(follower.index).local.acceptor.ballot(scene.group) == ballot_of(question.record)
