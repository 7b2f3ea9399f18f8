"""Planted bugs in how the leader and the replicas of a linearizable database decide writes."""

from __future__ import annotations

from typing import Any

from respkv.consensus import proposer
from respkv.consensus.acceptor import Acceptor, Answer, Question, Verdict
from respkv.consensus.ballots import Kind, Proposal, Request, Write, ballot_of, new_proposal, writes_in
from respkv.consensus.proposer import Proposer
from respkv.consensus.rounds import Rounds
from respkv.leader import blocked
from respkv.leader.batching import CommandBatch
from respkv.leader.executor import Executor
from respkv.leader.runner import CommandRunner
from respkv.linearizable import leadership
from respkv.linearizable.leadership import _Leadership
from respkv.versions.clock import HybridClock
from respkv.versions.records import newest_stamp_of
from tests.simulation.bug import Patch, bug


@bug("proposals ordered by stamp")
def proposals_ordered_by_stamp() -> list[Patch]:
    """A new leader repeats the latest proposal, whatever its ballot is."""
    run = Rounds.run

    def latest(self: Rounds, request: Request) -> Any:
        return [max((yield from run(self, request)), key=newest_stamp_of)]

    return [(Rounds, "run", latest)]


@bug("write decided key by key")
def write_decided_key_by_key() -> list[Patch]:
    """Each key of a write has a proposal of its own."""
    propose = Proposer.propose

    def in_parts(self: Proposer, write: Write) -> Any:
        for place in range(0, len(write) or 1, 2):
            yield from propose(self, write[place : place + 2])

    return [(Proposer, "propose", in_parts)]


@bug("write stored before it is decided")
def write_stored_early() -> list[Patch]:
    """A rehearsal is not undone."""
    rehearse = Executor.rehearse

    def for_good(self: Executor, *arguments: Any, **named: Any) -> Write:
        write = rehearse(self, *arguments, **named)
        self._store.merge_pairs(write)
        return write

    return [(Executor, "rehearse", for_good)]


@bug("last write not carried")
def last_write_not_carried() -> list[Patch]:
    """A proposal has only its own write."""

    def alone(ballot: bytes, stamp: int, proposal: Proposal, ledgers) -> bytes:
        return new_proposal(ballot, stamp, Proposal([], proposal.proposed), ledgers)

    return [(proposer, "new_proposal", alone)]


def _without_refusal(verdict: Verdict) -> list[Patch]:
    refusal = Acceptor.refusal

    def lenient(self: Acceptor, source: str, question: Question) -> Answer | None:
        answer = refusal(self, source, question)
        return None if answer is not None and answer.verdict == verdict else answer

    return [(Acceptor, "refusal", lenient)]


@bug("low ballot granted")
def low_ballot_granted() -> list[Patch]:
    """A replica grants ballots below its promise."""
    return _without_refusal(Verdict.OUTBID)


@bug("ballot of an older ring granted")
def older_ring_granted() -> list[Patch]:
    """A replica answers a leader that has another ring."""
    return _without_refusal(Verdict.OTHER_RING)


@bug("granted before the sync")
def granted_before_the_sync() -> list[Patch]:
    """A replica answers promises and proposals that are not on its disk yet."""
    grant = Acceptor.grant

    def at_once(self: Acceptor, source: str, question: Question, reply: Any, **named: Any) -> None:
        if question.kind not in {Kind.PROMISE, Kind.PROPOSE}:
            grant(self, source, question, reply, **named)
            return
        grant(self, source, question, lambda _: None, **named)
        reply(Answer(Verdict.GRANTED, proposal=self.proposal(question.group)))

    return [(Acceptor, "grant", at_once)]


@bug("highest proposal not repeated")
def highest_proposal_not_repeated() -> list[Patch]:
    """A new leader takes the highest proposal for decided."""
    decide = Proposer._decide

    def unasked(self: Proposer, ballot: bytes, proposal: Proposal) -> Any:
        if ballot == self.ballot:
            yield from decide(self, ballot, proposal)
        else:
            self._last = proposal
            yield proposal.proposed

    return [(Proposer, "_decide", unasked)]


@bug("half of the proposal repeated")
def half_of_the_proposal_repeated() -> list[Patch]:
    """A new leader repeats the highest proposal without the write that it carries."""
    decide = Proposer._decide

    def half(self: Proposer, ballot: bytes, proposal: Proposal) -> Any:
        return decide(self, ballot, proposal if ballot == self.ballot else Proposal([], proposal.proposed))

    return [(Proposer, "_decide", half)]


@bug("new leader stamps too low")
def new_leader_stamps_too_low() -> list[Patch]:
    """A new leader keeps its own clock. Frames carry clocks too, so this removes both ways to learn of a faster one."""
    return [(HybridClock, "absorb", lambda self, stamp: None)]


@bug("keys known across ballots")
def keys_known_across_ballots() -> list[Patch]:
    """A leader does not ask about keys that it has used under an earlier ballot."""
    return [(Proposer, "forget_keys", lambda self: None)]


@bug("read not confirmed")
def read_not_confirmed() -> list[Patch]:
    """A leader answers reads alone."""
    return [(Proposer, "confirm", lambda self: iter(()))]


@bug("read confirmed before it runs")
def read_confirmed_first() -> list[Patch]:
    """A leader has its ballot confirmed, and then runs the commands."""
    decide, confirm = _Leadership._decide, Proposer.confirm

    def confirm_first(self: _Leadership, batch: CommandBatch) -> Any:
        yield from self._learn(confirm(self.proposer))
        yield from decide(self, batch)

    return [(_Leadership, "_decide", confirm_first), (Proposer, "confirm", lambda self: iter(()))]


@bug("ballot kept after a timeout")
def ballot_kept_after_a_timeout() -> list[Patch]:
    """A leader goes on as if a write that has timed out were decided."""
    try_again = _Leadership._try_again

    def go_on(self: _Leadership, batch: CommandBatch, **named: Any) -> Any:
        proposal = self._local.acceptor.proposal(self._group)
        if batch.jobs or ballot_of(proposal) != self.proposer.ballot:
            yield from try_again(self, batch, **named)
        else:
            self.proposer._last, self._open = writes_in(proposal), None
            self._merge(writes_in(proposal).proposed)

    return [(_Leadership, "_try_again", go_on)]


@bug("proposed write refused")
def proposed_write_refused() -> list[Patch]:
    """A write without a majority gets -NOQUORUM, although the next leader may find it."""
    return [(leadership, "UNDECIDED", leadership.NO_MAJORITY)]


@bug("expired key not deleted")
def expired_key_not_deleted() -> list[Patch]:
    """A command that finds an expired key only reads."""
    return [(CommandRunner, "_delete_expired", lambda self, job: None)]


@bug("nil from a deposed leader")
def nil_from_a_deposed_leader() -> list[Patch]:
    """At the deadline of a blocked pop, the leader replies without another round."""
    return [(blocked, "is_linearizable", lambda key: False)]
