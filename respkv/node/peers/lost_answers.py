"""When a link opens, tells the peer which of its RPCs were answered before, because the answers may be lost. Pure.

A request and its answer travel on different links. The caller is not told when the link back breaks, or has not opened
yet. So it would wait for the whole timeout, which for the repair of a large collection is more than twenty seconds.

Rule: Forwarded commands are left out. They may have several answers, and a client waits only for `request-timeout`.
Blocking commands wait longer. Their RPC counts once all of them have ended, so that none can pop afterwards.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Final

from respkv.coordinator.rpc import RpcClient
from respkv.ids import NodeId
from respkv.resp.writer import OK
from respkv.transport.rpc_methods import RAW, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest

ANSWERED: Final = RpcMethod("answered", argument=packed(list[int]), answer=RAW)
"""The argument has the sequences of the last RPCs that were answered before the present link opened."""
REMEMBERED_MAX: Final = 256


class LostAnswers:
    """Remembers the last answers to each node."""

    def __init__(self, rpc: RpcClient) -> None:
        self._rpc = rpc
        self._answered: defaultdict[NodeId, deque[int]] = defaultdict(partial(deque, maxlen=REMEMBERED_MAX))

    def watch(self, request: RpcRequest) -> None:
        """Remember the request of another node when it is answered."""
        # The function must not refer to the request, which would then be in a cycle (see `server.collector`).
        request.answer = partial(self._answer, request.source, request.sequence, request.answer)

    def _answer(self, peer: NodeId, sequence: int, send: Callable[[bytes], None], reply: bytes) -> None:
        self._answered[peer].append(sequence)
        send(reply)

    def remember(self, request: RpcRequest) -> None:
        """Remember a request that has got its last answer."""
        self._answered[request.source].append(request.sequence)

    def link_opened(self, peer: NodeId) -> None:
        if sequences := self._answered.pop(peer, None):
            self._rpc.make(ANSWERED.to([peer], list(sequences)), lambda _node, _answer: None)

    def rpc_handlers(self) -> list[RpcHandler]:
        return [ANSWERED.served_by(self._serve)]

    def _serve(self, request: RpcRequest, sequences: list[int]) -> None:
        self._rpc.on_answers_lost(request.source, sequences)
        request.answer(OK)
