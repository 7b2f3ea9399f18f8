"""Serves the RPCs that other nodes send to this one, and those that it sends to itself. Pure."""

from __future__ import annotations

from collections import deque

from respkv.cluster.state import SPREAD_CONFIG
from respkv.commands.cluster.disconnect import DISCONNECT
from respkv.coordinator.operations import Operations
from respkv.coordinator.rpc import DISK_BUSY, WAITS
from respkv.engine.forwarded import COMMANDS
from respkv.errors import ClientError, PeerProtocolError
from respkv.leader.summaries import SUMMARIES
from respkv.metrics import NodeStatistics
from respkv.node.clients.command_stats import CommandStats
from respkv.node.clients.cpu_delays import BACKLOG
from respkv.node.membership.positions import POSITION
from respkv.node.peers.late_calls import LateCalls
from respkv.node.peers.lost_answers import ANSWERED, LostAnswers
from respkv.pubsub.subscriptions import SUBSCRIPTIONS
from respkv.transport.rpc_methods import UNKNOWN_RPC, RpcHandler
from respkv.transport.steps import RpcRequest

AT_ONCE = frozenset(
    each.name for each in (SPREAD_CONFIG, WAITS, ANSWERED, SUBSCRIPTIONS, SUMMARIES, POSITION, DISCONNECT, BACKLOG)
)
"""RPCs that do not wait for earlier requests, even if those need the disk."""
FREQUENT = frozenset((COMMANDS.name, BACKLOG.name))
"""RPCs that would crowd the others out of `lost_answers`."""


class RpcServer:
    """Finds the handler of each RPC, and decides when it runs."""

    __slots__ = (
        "_command_stats",
        "_coordinator",
        "_delayed",
        "_handlers",
        "_is_starting",
        "late_calls",
        "lost_answers",
    )

    def __init__(
        self,
        operations: Operations,
        command_stats: CommandStats,
        *,
        statistics: NodeStatistics,
        handlers: list[RpcHandler],
    ) -> None:
        self._coordinator = operations.coordinator
        self._command_stats = command_stats
        self._is_starting = True
        self._delayed: deque[RpcRequest] = deque()
        """Commands that wait because this node is starting."""
        self.late_calls = LateCalls(operations, statistics, carry_out=self._carry_out)
        self.lost_answers = LostAnswers(operations.rpc)
        handlers = [*handlers, *self.late_calls.rpc_handlers(), *self.lost_answers.rpc_handlers()]
        self._handlers = {handler.name: handler for handler in handlers}
        assert len(self._handlers) == len(handlers), "two RPCs have the same name"

    def serve(self, request: RpcRequest) -> None:
        if request.name not in FREQUENT and request.source != self._coordinator.me:
            self.lost_answers.watch(request)
        if request.name not in self._handlers:
            request.answer(UNKNOWN_RPC)
        elif request.name in AT_ONCE:
            self._handle(request)
        elif not self.late_calls.keeps(request):
            self._carry_out(request)

    def begin_delayed(self, *, has_started: bool, now: float) -> None:
        """Run the commands that have waited for `request-timeout` while this node starts, or all after the start."""
        self._is_starting = not has_started
        came_by = now - self._coordinator.request_timeout_s
        while self._delayed and (has_started or self._delayed[0].came_at <= came_by):
            self._begin(self._delayed.popleft())

    def _carry_out(self, request: RpcRequest) -> None:
        if self._is_starting and request.name == COMMANDS.name:
            self._delayed.append(request)
        else:
            self._begin(request)

    def _begin(self, request: RpcRequest) -> None:
        load_queue = self._coordinator.load_queue
        if load_queue.is_full:
            request.answer(DISK_BUSY)
        else:
            load_queue.behind_all(lambda: self._handle(request))

    def _handle(self, request: RpcRequest) -> None:
        try:
            handler = self._handlers[request.name]
            handler.serve(request, handler.decode(request.argument))
        except ClientError as error:
            request.answer(error.reply())
        except PeerProtocolError as error:
            self._coordinator.turn.events.append(
                ("warning", f"malformed call {request.name} from {request.source[:8]}: {error}")
            )
            request.answer(b"-ERR malformed call\r\n")
        except Exception as error:
            request.answer(self._command_stats.internal_error(error))
