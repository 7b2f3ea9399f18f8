"""RPCs between nodes. Pure.

An RPC is sent once. It is answered by its node, or by None if the node does not answer in time or the link breaks.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

import msgspec

from respkv.coordinator.deadlines import RequestTimeouts
from respkv.coordinator.request_stats import RequestStats
from respkv.errors import Outcome, OverloadedError, PeerProtocolError, QuorumTimeoutError, RpcFailedError
from respkv.ids import NodeId
from respkv.storage.load_queue import DISK_OVERLOADED
from respkv.transport import codec, frames
from respkv.transport.rpc_methods import NOTHING, SHORT_45, RpcMethod, packed
from respkv.transport.steps import Rpc, RpcRequest
from respkv.transport.turn import Turn

OnAnswer = Callable[[NodeId, Any], None]

LEADER_TIMED_OUT: Final = QuorumTimeoutError(
    "the key's leader did not answer in time", outcome=Outcome.COMMAND_MAY_TAKE_EFFECT
)
TIMED_OUT: Final = LEADER_TIMED_OUT.reply()
TOO_LATE: Final = QuorumTimeoutError(
    "the command was on its way for too long", outcome=Outcome.PRIMARY_DID_NOTHING
).reply()
DISK_BUSY: Final = OverloadedError(DISK_OVERLOADED, outcome=Outcome.NOTHING_DONE).reply()
"""The answer of a node whose load queue is full. Its disk may hang."""
WAITS: Final = RpcMethod("waits", argument=NOTHING, answer=packed(list[int]))
"""The answer has the sequences of the RPCs to the caller for which a node still waits."""
HURRY_TIMEOUTS: Final = 0.2
"""In units of `request-timeout`. An unfit node that still answers passes its commands on within a few round trips."""
_TOO_LONG = OverloadedError(
    "the command is too long to be sent to another node (peer-queue-limit)", outcome=Outcome.NOTHING_DONE
).reply()
_TOO_LONG_RESULT = QuorumTimeoutError(
    "its reply is too long to be sent (peer-queue-limit)", outcome=Outcome.COMMAND_CARRIED_OUT
).reply()
_decode_request: Final = codec.decoder(tuple[bytes, bytes])
_encode: Final = msgspec.msgpack.Encoder().encode


class PendingRpc:
    """An RPC to one node. It is no dataclass, because each turn makes one for each leader."""

    __slots__ = ("decode", "due", "is_stale", "left", "node", "on_answer", "sent_at")

    def __init__(
        self, node: NodeId, on_answer: OnAnswer, decode: Callable[[bytes], Any], *, sent_at: float, timeout_s: float
    ) -> None:
        self.node = node
        self.on_answer = on_answer
        self.decode = decode
        self.sent_at = sent_at
        """For commands that wait: when their leader ends the wait."""
        self.due = sent_at + timeout_s
        self.left = 0
        """For commands: how many replies are still to come. `on_answer` gets lists of them until there are none."""
        self.is_stale: Callable[[], bool] | None = None
        """For commands: returns whether they should not run any more, because their clients have given up."""


class RpcClient:
    """The RPCs that this node makes and serves."""

    def __init__(
        self,
        *,
        me: NodeId,
        turn: Turn,
        request_stats: RequestStats,
        deadlines: RequestTimeouts,
        serve: Callable[[RpcRequest], None],
    ) -> None:
        """`serve` carries out an RPC that was sent to this node."""
        self._me = me
        self._turn = turn
        self._request_stats = request_stats
        self._deadlines = deadlines
        self._serve = serve
        self._pending: dict[int, PendingRpc] = {}
        """By sequence, so the oldest come first."""
        self._due = math.inf
        """No RPC is late before. It may be too early: RPCs that were answered do not move it."""

    def make(self, step: Rpc, on_answer: OnAnswer) -> None:
        """Send an RPC to its nodes. `on_answer` is called with each node and its answer."""
        argument = step.argument
        timeout_s = self._deadlines.request_timeout_s if step.timeout_s is None else step.timeout_s
        for node in dict.fromkeys(step.nodes):
            call = PendingRpc(node, on_answer, step.decode, sent_at=self._turn.now, timeout_s=timeout_s)
            self.send(call, step.name, argument if isinstance(argument, bytes) else argument[node])

    def send(self, call: PendingRpc, name: str, argument: bytes) -> None:
        """Send an RPC to one node, which may be this one."""
        turn = self._turn
        if call.node == self._me:
            self._serve(RpcRequest(call.node, name, argument, partial(_answer_own, call), came_at=turn.now))
        elif turn.fits(call.node, argument):
            sequence = turn.next_sequence()
            self._pending[sequence] = call
            self._due = min(self._due, call.due)
            turn.post(call.node, frames.REQUEST, sequence, _encode((name.encode(), argument)))
        else:
            call.on_answer(call.node, _TOO_LONG)

    def on_request(self, peer: NodeId, sequence: int, body: bytes) -> None:
        name, argument = _decode_request(body)
        turn = self._turn

        def reply(answer: bytes) -> None:
            turn.post(peer, frames.RESULT, sequence, answer if turn.fits(peer, answer) else _TOO_LONG_RESULT)

        request = RpcRequest(
            peer, name.decode("ascii", "replace"), argument, reply, came_at=turn.now, sequence=sequence
        )
        request.sent_after = self._request_stats.last_answered.get(peer, -math.inf)
        self._serve(request)

    def on_result(self, peer: NodeId, sequence: int, body: bytes) -> None:
        """A node answers an RPC. An answer with an unknown format counts as none, and raises PeerProtocolError."""
        pending = self._pending.get(sequence)
        if pending is None or pending.node != peer:
            return
        try:
            answer = _read(pending.decode, body)
        except PeerProtocolError:
            del self._pending[sequence]
            pending.on_answer(peer, None)
            raise
        pending.left -= len(answer) if pending.left and not is_error(answer) else pending.left
        if pending.left <= 0:
            del self._pending[sequence]
        pending.on_answer(peer, answer)

    def on_peer_closed(self, peer: NodeId) -> None:
        """The link to a peer broke. Its answers are lost."""
        self._fail([sequence for sequence, pending in self._pending.items() if pending.node == peer])

    def give_up_commands(self, peer: NodeId) -> None:
        """Wait no longer for the commands that were sent to a peer, because another node leads their keys now."""
        self._fail([sequence for sequence, each in self._pending.items() if each.node == peer and each.left])

    def hurry_commands(self, peer: NodeId) -> None:
        """Give a peer that has lost its keys only a moment to answer the commands that were sent to it."""
        deadlines = self._deadlines
        due = self._turn.now + HURRY_TIMEOUTS * deadlines.request_timeout_s + 2 * deadlines.far_peers.get(peer, 0.0)
        for each in self._pending.values():
            if each.node == peer and each.left and due < each.due:
                each.due, self._due = due, min(self._due, due)

    def on_requests_lost(self, peer: NodeId, *, until: float) -> None:
        """A link to a peer has opened. The RPCs that were made up to a time found none, and were never sent."""
        self._fail([number for number, each in self._pending.items() if each.node == peer and each.sent_at <= until])

    def on_answers_lost(self, peer: NodeId, sequences: list[int]) -> None:
        """A peer has answered these RPCs over a former link. The answers that have not arrived never will."""
        lost = set(sequences)
        self._fail([sequence for sequence, each in self._pending.items() if each.node == peer and sequence in lost])

    def _fail(self, sequences: list[int]) -> None:
        for pending in [self._pending.pop(sequence) for sequence in sequences]:
            pending.on_answer(pending.node, None)

    def awaited(self, peer: NodeId) -> list[int]:
        """Return the sequences of the RPCs whose answers by a peer would still be in time, and are still wanted."""
        return [
            sequence
            for sequence, pending in self._pending.items()
            if pending.node == peer and self._turn.now < pending.due and not (pending.is_stale and pending.is_stale())
        ]

    def awaits_replies(self) -> bool:
        """Return whether commands were sent to other nodes and are not answered yet."""
        return any(pending.left for pending in self._pending.values())

    def late_peers(self) -> set[NodeId]:
        """Return the peers that have not answered an RPC within their round trip plus `speculative-retry`."""
        sent_by, far = self._turn.now - self._deadlines.speculative_retry_s, self._deadlines.far_peers
        return {
            pending.node
            for pending in self._pending.values()
            if pending.sent_at + far.get(pending.node, 0.0) <= sent_by
        }

    def next_due(self) -> float:
        if not self._pending:
            self._due = math.inf
        return self._due

    def expire(self) -> None:
        now = self._turn.now
        if self._due <= now:
            late = [sequence for sequence, pending in self._pending.items() if pending.due <= now]
            self._due = min((pending.due for pending in self._pending.values() if pending.due > now), default=math.inf)
            self._fail(late)


def is_error(answer: Any) -> bool:
    return isinstance(answer, bytes) and answer.startswith(b"-")


def ask_one(step: Rpc) -> Generator[Rpc, Any, Any]:
    """Send an RPC to a single node, and return its answer. Raises RpcFailedError for an error or no answer."""
    answers = yield step
    answer = answers[step.nodes[0]]
    if answer is None:
        raise RpcFailedError("no answer")
    if is_error(answer):
        raise RpcFailedError(answer[1:].decode("utf-8", "replace").strip(), answer=answer)
    return answer


def _answer_own(call: PendingRpc, answer: bytes) -> None:
    call.on_answer(call.node, _read(call.decode, answer))


def _read(decode: Callable[[bytes], Any], answer: bytes) -> Any:
    if not is_error(answer):
        return decode(answer)
    if answer == SHORT_45 and isinstance(number := decode(answer), int):
        return number
    if not answer.endswith(b"\r\n") or answer.count(b"\r\n") > 1:
        raise PeerProtocolError("answers with an error that is not exactly one line")
    return answer
