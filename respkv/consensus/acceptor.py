"""What a replica of a group (see `databases`) answers to those who want to lead it. Pure.

This is the acceptor of Paxos, which linearizable databases use. It stores the highest ballot that it has promised and
the proposal that it has accepted, and grants or refuses the requests of leaders.

Rule 1: It refuses ballots below its promise.
Rule 2: It grants a promise or a proposal once that is on its disk, whatever `appendfsync` says.
Rule 3: It only answers nodes with the same ring, and none while it lacks data that it has acknowledged.
Rule 4: It gives a new promise only to the node that it sees as the leader, so that two nodes do not outbid each other
for ever. Safety does not depend on this rule.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from respkv.cluster.state import ClusterState
from respkv.consensus.ballots import (
    Kind,
    Write,
    ballot_of,
    both_writes,
    new_promise,
    promise_key,
    proposal_key,
    writes_in,
)
from respkv.consensus.messages import BALLOT, Answer, Question, Verdict
from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.replica import Replica, check_pairs
from respkv.databases import GROUPS, is_shard, linearizable_prefix
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId
from respkv.storage.log_format import LOG_WRITES
from respkv.transport.rpc_methods import RpcHandler
from respkv.transport.steps import RpcRequest
from respkv.versions.records import FORM_AT, VALUE, VALUE_EXPIRING, holds_value

_encode: Final = msgspec.msgpack.Encoder().encode
Reply = Callable[[Answer], None]
_GRANTED: Final = Answer(Verdict.GRANTED)
_GRANTED_BYTES: Final = BALLOT.encode_answer(_GRANTED)
"""Nearly every answer is this one."""


def check_hidden(group: int, *, promise: bytes, proposal: bytes, wall_ms: int) -> Write:
    """Return the decided write of a proposal. Raises PeerProtocolError if a record is malformed. Both may be absent."""
    if promise:
        _check_record(promise, form=VALUE, wall_ms=wall_ms)
    if not proposal:
        return []
    _check_record(proposal, form=VALUE_EXPIRING, wall_ms=wall_ms)
    prefix = linearizable_prefix(group)
    decided, proposed = both_writes(proposal)
    _check_write(decided, prefix=prefix, wall_ms=wall_ms)
    _check_write(proposed, prefix=prefix, wall_ms=wall_ms)
    return decided


def _check_write(write: Write, *, prefix: bytes, wall_ms: int) -> None:
    check_pairs(write, wall_ms=wall_ms)
    for place in range(0, len(write), 2):
        if not write[place].startswith(prefix):
            raise PeerProtocolError("proposes a key of another database")


def _check_record(record: bytes, *, form: int, wall_ms: int) -> None:
    check_pairs([b"", record], wall_ms=wall_ms)
    if record[FORM_AT] != form:
        raise PeerProtocolError("a promise or a proposal of another form")


def _reply(request: RpcRequest, answer: Answer) -> None:
    request.answer(_GRANTED_BYTES if answer is _GRANTED else BALLOT.encode_answer(answer))


class Acceptor:
    """This node as a replica of groups."""

    def __init__(self, coordinator: Coordinator, replica: Replica, cluster: ClusterState) -> None:
        self._coordinator = coordinator
        self._replica = replica
        self._cluster = cluster
        self._store = coordinator.store
        self._turn = coordinator.turn
        self._keys = [[promise_key(group), proposal_key(group)] for group in range(GROUPS)]
        self._homes = [self._store.layout.first(group) for group in range(GROUPS)]

    def hidden_keys(self, group: int) -> list[bytes]:
        """Return the keys that have to be in memory for the next three methods."""
        return self._keys[group]

    def promise(self, group: int) -> bytes:
        return self._store.held(self._homes[group], self._keys[group][0])

    def proposal(self, group: int) -> bytes:
        return self._store.held(self._homes[group], self._keys[group][1])

    def ballot(self, group: int) -> bytes:
        """Return the highest ballot that this node has heard of. A repair may bring a proposal before its promise."""
        return ballot_of(max(self.promise(group), self.proposal(group)))

    def rpc_handlers(self) -> list[RpcHandler]:
        return [BALLOT.served_by(self._serve)]

    def _serve(self, request: RpcRequest, question: Question) -> None:
        record, is_proposal = question.record, question.kind == Kind.PROPOSE
        if not record and question.kind != Kind.SHOW:
            raise PeerProtocolError("asks without a ballot")
        promise, proposal = (b"", record) if is_proposal else (record, b"")
        decided = check_hidden(question.group, promise=promise, proposal=proposal, wall_ms=self._turn.wall_ms)
        load_queue = self._coordinator.load_queue
        if load_queue.is_unneeded():
            self._answer(request, question, decided)
        else:
            answer = partial(self._answer, request, question, decided)
            load_queue.when_loaded([*self._keys[question.group], *decided[::2]], answer, len(record))

    def _answer(self, request: RpcRequest, question: Question, decided: Write) -> None:
        if refusal := self.refusal(request.source, question):
            _reply(request, refusal)
        else:
            if decided:
                self._store.merge_pairs(decided)
            self.grant(request.source, question, partial(_reply, request), decided=decided)

    def refusal(self, source: NodeId, question: Question) -> Answer | None:
        """Return the answer to a question that is not granted."""
        group, kind, replica, table = question.group, question.kind, self._replica, self._coordinator.table
        if not question.epoch == table.ring.epoch == self._cluster.ring.epoch:
            return Answer(Verdict.OTHER_RING)
        home = self._homes[group]
        is_able = table.routes[home].is_linearizable and table.holds[home] and not replica.rebuilding
        if not is_able or source in replica.distrusted or self._lacks_room(question):
            return Answer(Verdict.UNABLE)
        if kind == Kind.SHOW:
            return None
        ballot, promised = ballot_of(question.record), self.ballot(group)
        if (kind is Kind.CANVASS or kind is Kind.PROMISE) and ballot != promised:
            if table.first_live[home] != source:
                return Answer(Verdict.OTHER_LEADER)
            # The next shards use the same hidden keys on other replicas. A ballot granted after the seal could be
            # higher than theirs, and its proposal would then replace their proposals in a repair or a backup.
            if is_shard(group) and self._coordinator.writes.is_sealed(0):
                return Answer(Verdict.UNABLE)
        return Answer(Verdict.OUTBID, self.promise(group)) if ballot < promised else None

    def _lacks_room(self, question: Question) -> bool:
        """Return whether the disk is too full for a proposal. Deletions make room, and so they are taken.

        So is the first proposal of a ballot. It repeats an earlier one, and reads and deletions wait for it.
        """
        if not self._replica.writes_disabled or question.kind != Kind.PROPOSE:
            return False
        if not self._replica.takes_deletions:
            return True
        is_first = ballot_of(question.record) > ballot_of(self.proposal(question.group))
        return not is_first and any(map(holds_value, writes_in(question.record).proposed[1::2]))

    def grant(self, source: NodeId, question: Question, reply: Reply, *, decided: Write) -> None:
        """Carry out a question that was not refused in this turn. The store has the write that a proposal carries."""
        group, kind, record = question.group, question.kind, question.record
        assert kind == Kind.SHOW or ballot_of(record) >= self.ballot(group), "rule 1: a low ballot is refused"
        assert question.epoch == self._cluster.ring.epoch, "rule 3: only nodes with the same ring are answered"
        assert not self._replica.rebuilding, "rule 3: a replica that lacks data grants nothing"
        if kind is Kind.CONFIRM or kind is Kind.CANVASS:
            reply(_GRANTED)
            return
        if kind == Kind.SHOW:
            # From now on this node must refuse older rings, also after a loss of power.
            shown = Answer(Verdict.GRANTED, self.promise(group), self.proposal(group))
            self._cluster.when_ring_saved(partial(reply, shown))
            return
        keys = self._keys[group]
        news = [keys[1], record] if kind == Kind.PROPOSE else []
        if ballot_of(record) > ballot_of(self.promise(group)):
            news += (keys[0], new_promise(ballot_of(record), source))
        for place in range(0, len(news), 2):
            self._store.take_in(self._homes[group], news[place], news[place + 1])
        if news:
            self._turn.log.append((LOG_WRITES, _encode(decided + news)))
        granted = Answer(Verdict.GRANTED, proposal=self.proposal(group)) if kind == Kind.PROMISE else _GRANTED
        self._turn.when_durable(partial(reply, granted))
