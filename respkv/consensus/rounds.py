"""Brings a request to the replicas of a group, and waits until a majority has granted it. Pure.

A *round* is one phase of Paxos as the leader runs it: it asks for promises, or for the acceptance of a proposal.
`acceptor` is the side of the replicas.

Rule 1: The leader grants its own request before it sends it. A replica that has lost its data copies from all others,
and so gets back every promise and proposal for which the leader may still count it.
Rule 2: While the group moves, a round needs a majority of both replica sets. With a new ring the request is sent
again, and the answers are counted anew.
Rule 3: A leader that the new ring has left out may finish its round, but needs all replicas for that (see rule 1).
Rule 4: There are no fallbacks and no hints.
Rule 5: If a request that was late is made again, the answers to the earlier attempts count. Otherwise a takeover would
never end on disks whose syncs take about as long as a round may.
Rule 6: New shards get new replicas without a move, so these know nothing of earlier ballots. A leader of the former
shards must therefore send them nothing.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any, Final

from respkv.consensus.acceptor import Acceptor, check_hidden
from respkv.consensus.ballots import Kind, Request, both_writes
from respkv.consensus.messages import BALLOT, Answer, Question, Verdict
from respkv.coordinator.operations import Operations
from respkv.errors import NoMajorityError
from respkv.ids import NodeId
from respkv.transport.steps import Pause, Result, Step
from respkv.versions.records import stamp_of

RETRY_S: Final = 0.01
"""The pause before replicas are asked again that had another ring, or whose link has broken."""
AWAITED_TIMEOUTS: Final = 10
"""For how long an answer can still count (rule 5), in units of `request-timeout`."""


class _Tally:
    """The answers to one attempt."""

    __slots__ = ("_counting", "_is_repeated", "_needed", "_waiting", "ended", "granted", "refusals")

    def __init__(self, counting: frozenset[NodeId], *, needed: int, is_repeated: bool) -> None:
        self._is_repeated = is_repeated
        self._counting = counting
        self._needed = needed
        self._waiting = set(counting)
        self.granted: list[bytes] = []
        self.refusals: dict[NodeId, Verdict] = {}
        self.ended: Result[None] = Result()

    @property
    def is_reached(self) -> bool:
        return len(self.granted) >= self._needed

    def take(self, node: NodeId, answer: Answer | None) -> None:
        if node not in self._waiting:
            return
        self._waiting.remove(node)
        if answer is not None and answer.verdict == Verdict.GRANTED:
            self.granted.append(answer.proposal)
        elif answer is not None:
            self.refusals[node] = answer.verdict
        if not self.ended.is_set and (self.is_reached or self._is_lost()):
            self.ended.set(None)

    def _is_lost(self) -> bool:
        if len(self.granted) + len(self._waiting) < self._needed:
            return True
        if not self.refusals:
            return False
        # Do not wait for a silent replica if another one can be asked again, or if commands wait for a takeover.
        verdicts = self.refusals.values()
        return Verdict.OTHER_RING in verdicts or (self._is_repeated and Verdict.OUTBID in verdicts)


class _Attempts:
    """The attempts to have one request granted in one ring. All answers count for the last one."""

    __slots__ = ("awaited", "epoch", "grants", "tally")

    def __init__(self, epoch: int, tally: _Tally) -> None:
        self.epoch = epoch
        self.tally = tally
        self.grants: dict[NodeId, Answer] = {}
        self.awaited: set[NodeId] = set()

    def begin(self, tally: _Tally, replicas: list[NodeId]) -> list[NodeId]:
        """Return the replicas that have to be asked."""
        self.tally = tally
        for node, answer in self.grants.items():
            tally.take(node, answer)
        asked = [node for node in replicas if node not in self.grants and node not in self.awaited]
        self.awaited.update(asked)
        return asked

    def take(self, node: NodeId, answer: Answer | None) -> None:
        self.awaited.discard(node)
        if answer is not None and answer.verdict == Verdict.GRANTED:
            self.grants[node] = answer
        self.tally.take(node, answer)


class Rounds:
    """The rounds of this node about one group."""

    def __init__(self, group: int, operations: Operations, acceptor: Acceptor) -> None:
        self._group = group
        self._operations = operations
        self._coordinator = operations.coordinator
        self._acceptor = acceptor
        self._home = operations.coordinator.store.layout.first(group)
        self.highest_refusal = b""
        """The highest promise that any replica has named in a refusal, even after its round had ended."""
        self.not_late_before = 0.0
        """No round times out before this. Replicas merge a very long write in the round after its own."""
        self.are_over = False
        """Whether the shards have changed (rule 6)."""
        self._attempts: _Attempts | None = None
        self._late: Request | None = None
        """The last request, if it has failed only because answers were missing."""

    def run(self, request: Request) -> Generator[Step, Any, list[bytes]]:
        """Return the proposals in the answers of a majority. Raises NoMajorityError."""
        coordinator, turn = self._coordinator, self._coordinator.turn
        deadline, was_stored = turn.now + self._timeout_s(), False
        if self._late is None or request != self._late:
            self._attempts = self._late = None
        elif self._attempts is not None:
            self._attempts.awaited &= {coordinator.me}  # The request may have been lost.
        while True:
            if coordinator.load_queue.is_unneeded():
                tally = self._begin(request, was_stored=was_stored)
            else:
                begun: Result[_Tally | Verdict] = Result()
                keys = self._acceptor.hidden_keys(self._group)
                begin = partial(self._begin_loaded, request, begun, was_stored=was_stored)
                coordinator.load_queue.when_loaded(keys, begin)
                yield begun
                tally = begun.value
            if isinstance(tally, _Tally):
                was_stored, tally.ended.timeout_s = True, max(deadline - turn.now, 0.0)
                yield tally.ended
                if tally.is_reached:
                    self._attempts = self._late = None
                    return tally.granted
            refusals = tally.refusals if isinstance(tally, _Tally) else {coordinator.me: tally}
            followers = [node for node, verdict in refusals.items() if verdict == Verdict.OTHER_LEADER]
            is_final = bool(followers) or not {Verdict.OUTBID, Verdict.UNABLE}.isdisjoint(refusals.values())
            if turn.now >= deadline or (is_final and Verdict.OTHER_RING not in refusals.values()):
                self._late = None if refusals else request
                raise NoMajorityError(was_stored=was_stored, follower=min(followers, default=""), is_late=not refusals)
            yield Pause(turn.now + RETRY_S)

    def _begin_loaded(self, request: Request, begun: Result[_Tally | Verdict], *, was_stored: bool) -> None:
        begun.set(self._begin(request, was_stored=was_stored))

    def _begin(self, request: Request, *, was_stored: bool) -> _Tally | Verdict:
        """Send the request, unless this node has to refuse it."""
        acceptor, table, me = self._acceptor, self._coordinator.table, self._coordinator.me
        route, question = (
            table.routes[self._home],
            Question(self._group, table.ring.epoch, request.kind, request.record),
        )
        is_proposal = request.kind is Kind.PROPOSE
        is_left_out = was_stored and is_proposal and me not in route.primary_set
        needed = route.quorum.n if is_left_out else route.quorum.pw
        refusal = None if is_left_out else acceptor.refusal(me, question)
        if refusal is not None or len(route.counting) < needed or self.are_over:
            return Verdict.UNABLE if refusal is None else refusal.verdict
        assert is_left_out or route.counting <= route.primary_set, "rule 4: no fallback counts"
        assert 2 * needed > len(route.counting), "rule 2: any two rounds have a replica in common"
        tally = _Tally(route.counting, needed=needed, is_repeated=self._late is not None)
        attempts = self._attempts
        if attempts is None or attempts.epoch != question.epoch:
            attempts = self._attempts = _Attempts(question.epoch, tally)
        # New replicas that do not count yet get proposals too, so that they have less to catch up.
        peers = [node for node in route.write_peers if is_proposal or node in route.counting]
        asked = attempts.begin(tally, peers if is_left_out else [me, *peers])
        if me in asked:
            asked.remove(me)
            decided = both_writes(request.record)[0] if is_proposal else []
            acceptor.grant(me, question, partial(attempts.take, me), decided=decided)
        if asked:
            step = BALLOT.to(asked, question, timeout_s=AWAITED_TIMEOUTS * self._timeout_s(), check=self._check)
            self._operations.rpc.make(step, partial(self._answered, attempts))
        return tally

    def _timeout_s(self) -> float:
        return max(self._coordinator.request_timeout_s, self.not_late_before - self._coordinator.turn.now)

    def _check(self, answer: Answer) -> None:
        if answer.promise or answer.proposal:
            wall_ms = self._coordinator.turn.wall_ms
            check_hidden(self._group, promise=answer.promise, proposal=answer.proposal, wall_ms=wall_ms)

    def _answered(self, attempts: _Attempts, node: NodeId, answer: Any) -> None:
        if not isinstance(answer, Answer):
            answer = None if answer is None else Answer(Verdict.UNABLE)
        elif answer.verdict == Verdict.OUTBID and answer.promise:
            self._coordinator.clock.absorb(stamp_of(answer.promise))
            self.highest_refusal = max(self.highest_refusal, answer.promise)
        attempts.take(node, answer)

    def collect(self, sources: list[NodeId]) -> Generator[Step, Any, dict[NodeId, list[bytes]]]:
        """Ask replicas for both hidden records. Returns [key, record, ...] of those that have shown them."""
        question = Question(self._group, self._coordinator.table.ring.epoch, Kind.SHOW, b"")
        answers = yield BALLOT.to(sources, question, check=self._check)
        keys = self._acceptor.hidden_keys(self._group)
        return {
            node: [word for pair in zip(keys, (each.promise, each.proposal), strict=True) if pair[1] for word in pair]
            for node, each in answers.items()
            if isinstance(each, Answer) and each.verdict == Verdict.GRANTED
        }
