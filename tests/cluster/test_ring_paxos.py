"""Voters choose one ring for each epoch, whoever dies meanwhile."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import cast

import msgspec
import pytest

from respkv.cluster.ring_paxos import Proposal, RingChangedError, RingPaxos
from respkv.cluster.state import ClusterState
from respkv.config.settings import Settings
from respkv.config.shared_config import founding_config
from respkv.placement import next_ring
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member, Ring
from respkv.resp.writer import OK
from respkv.transport.steps import Pause, Rpc, RpcRequest
from respkv.transport.turn import Turn
from respkv.versions.clock import HybridClock

A, B, C, D, E = (letter * 40 for letter in "abcde")
RING = first_ring([Member(node) for node in (A, B, C, D, E)], ring_size=16)


class Voter:
    """A node that only votes and proposes."""

    def __init__(self, me: str, *, life: int = 1, votes: bytes = b"") -> None:
        self.votes = votes
        self.cluster = ClusterState(
            me=me,
            actor=f"{life} {me}"[:8].encode(),
            settings=Settings(),
            turn=Turn(),
            clock=HybridClock(),
            ring=RING,
            config=founding_config(Settings(), {}),
            live_peers=list,
            on_change=lambda: None,
            on_removed=lambda: None,
            start_again=lambda: None,
        )
        self.ring_paxos = RingPaxos(self.cluster, rng=random.Random(f"{me} {life}"))
        self.ring_paxos.restore(votes)

    def _finish_saves(self) -> None:
        turn = self.cluster.turn
        while turn.saves:
            name, content = turn.saves.pop(0)
            if name == self.cluster.votes_file.name:
                self.votes = content
            turn.on_saved(name)

    def answer(self, proposal: bytes) -> bytes:
        answers: list[bytes] = []
        (handler,) = self.ring_paxos.rpc_handlers()
        handler.serve(RpcRequest(A, "ring-vote", proposal, answers.append, came_at=0.0), handler.decode(proposal))
        self._finish_saves()
        return answers[0]

    def propose(
        self,
        wanted: Ring,
        voters: Sequence[Voter],
        *,
        accepting: Sequence[Voter] | None = None,
        lost_answers: int = 0,
        lost: frozenset[str] = frozenset(),
    ) -> bytes:
        """Propose a ring to those voters, and return the reply.

        If only some of them are `accepting`, the proposer dies before it has their answers. Or it goes on, but some
        answers are lost.
        """
        self.cluster.live_peers = lambda: [voter.cluster.me for voter in voters]
        steps = self.ring_paxos.choose(wanted, lost=lost)
        answers: dict[str, object] | None = None
        while True:
            try:
                step = steps.send(answers)
            except StopIteration as stop:
                return cast("bytes", stop.value)
            except RingChangedError as error:
                return error.reply()
            if isinstance(step, Pause):
                answers = None
                continue
            assert isinstance(step, Rpc)
            proposal = step.argument
            assert isinstance(proposal, bytes)
            is_last_round = bool(msgspec.msgpack.decode(proposal, type=Proposal).ring)
            if is_last_round and accepting is not None:
                for voter in accepting:
                    voter.answer(proposal)
                return b""
            answers = {voter.cluster.me: step.decode(voter.answer(proposal)) for voter in voters}
            if is_last_round and lost_answers:
                lost_answers -= 1
                answers = dict.fromkeys(answers)


def weighing(weight: int) -> Ring:
    """Return a next ring, in which the first node has another weight."""
    return next_ring.with_members(RING, [msgspec.structs.replace(RING.members[0], weight=weight), *RING.members[1:]])


def test_a_proposer_that_restarts_does_not_use_its_ballots_again() -> None:
    a, b, c, d, e = (Voter(node) for node in (A, B, C, D, E))
    a.propose(weighing(2), [a, b, c], accepting=[b, c])
    a = Voter(A, life=2, votes=a.votes)
    assert a.propose(weighing(3), [a, d, e]) == OK
    chosen = a.cluster.ring
    assert chosen.members[0].weight == 3
    # Nobody else has heard of it when this node dies, too.
    assert b"the ring is now of epoch 2" in e.propose(weighing(4), [b, c, e])
    assert e.cluster.ring == chosen


def test_a_proposer_whose_first_answers_were_lost_hears_that_its_ring_was_chosen() -> None:
    voters = [Voter(node) for node in (A, B, C)]
    assert voters[0].propose(weighing(2), voters, lost_answers=1) == OK


def test_a_recovery_that_was_not_finished_changes_no_votes() -> None:
    """Otherwise voters would forget a ring that may be in force, and choose another one with the same epoch."""
    a, b, c, d, e = (Voter(node) for node in (A, B, C, D, E))
    a.propose(weighing(2), [a, b, c], accepting=[a, b, c])
    d.propose(next_ring.without(RING, [A]), [b, c, d, e], accepting=[], lost=frozenset([A]))
    e.propose(weighing(3), [b, c, e])
    assert (e.cluster.ring.epoch, e.cluster.ring.members[0].weight) == (2, 2)


def test_a_usual_change_finishes_a_recovery() -> None:
    b, c, d, e = (Voter(node) for node in (B, C, D, E))
    recovered = next_ring.without(RING, [A])
    b.propose(recovered, [b, c, d, e], accepting=[c, d], lost=frozenset([A]))
    e.propose(weighing(3), [c, d, e])
    assert e.cluster.ring.epoch == recovered.epoch


def test_a_recovery_is_in_force_although_lost_nodes_have_chosen_another_ring(monkeypatch: pytest.MonkeyPatch) -> None:
    d, e = Voter(D), Voter(E)
    recovered = next_ring.without(RING, [A, B, C])

    def answer(proposal: bytes) -> bytes:
        """Let one of the lost nodes send its ring before this answer."""
        if msgspec.msgpack.decode(proposal, type=Proposal).ring:
            d.cluster.on_ring(C, 0, weighing(2).encoded)
        return Voter.answer(e, proposal)

    monkeypatch.setattr(e, "answer", answer)
    assert d.propose(recovered, [d, e], lost=frozenset([A, B, C])) == OK
    assert d.cluster.ring.epoch == recovered.epoch
