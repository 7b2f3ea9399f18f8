"""Serves the calls that other nodes make of this one, and those that it makes of itself. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from respkv.coordinator.operations import Operations
from respkv.engine.forwarding import CALL as COMMANDS
from respkv.errors import ClientError, OverloadedError, PeerProtocolError
from respkv.metrics import NodeStatistics
from respkv.node.clients.command_stats import Accounting
from respkv.node.clients.dispatch import DISK_OVERLOADED
from respkv.node.peers.late_calls import LateCalls
from respkv.pubsub.subscriptions import CALL as SUBSCRIPTIONS_CALL
from respkv.transport.steps import Call

AT_ONCE = frozenset(("value", "waits", SUBSCRIPTIONS_CALL))
"""Calls that do not wait for earlier requests, even if those need the disk."""


class CallServer:
    """Finds the handler of each call, and decides when it runs."""

    __slots__ = ("_accounting", "_coordinator", "_delayed", "_handlers", "_is_starting", "late_calls")

    def __init__(
        self, operations: Operations, accounting: Accounting, *, statistics: NodeStatistics, handlers: dict[str, Callable[[Call], None]]
    ) -> None:
        """`handlers` serve the calls, by name."""
        self._coordinator = operations.coordinator
        self._accounting = accounting
        self._is_starting = True
        self._delayed: deque[Call] = deque()
        """Commands that wait because this node is starting."""
        self.late_calls = LateCalls(operations, statistics, carry_out=self._carry_out)
        self._handlers = handlers
        self._handlers["waits"] = self.late_calls.answer_waits

    def serve(self, call: Call) -> None:
        if call.name not in self._handlers:
            call.answer(b"-ERR unknown call\r\n")
        elif call.name in AT_ONCE:
            self._handle(call)
        elif not self.late_calls.keeps(call):
            self._carry_out(call)

    def begin_delayed(self, *, has_started: bool, now: float) -> None:
        """Run the commands that have waited for `request-timeout` while this node starts, or all once it has started."""
        self._is_starting = not has_started
        came_by = now - self._coordinator.request_timeout_s
        while self._delayed and (has_started or self._delayed[0].came_at <= came_by):
            self._begin(self._delayed.popleft())

    def _carry_out(self, call: Call) -> None:
        if self._is_starting and call.name == COMMANDS:
            self._delayed.append(call)
        else:
            self._begin(call)

    def _begin(self, call: Call) -> None:
        load_queue = self._coordinator.load_queue
        if load_queue.is_full:
            call.answer(OverloadedError(DISK_OVERLOADED).reply())
        else:
            load_queue.behind_all(lambda: self._handle(call))

    def _handle(self, call: Call) -> None:
        try:
            self._handlers[call.name](call)
        except ClientError as error:
            call.answer(error.reply())
        except PeerProtocolError as error:
            self._coordinator.turn.events.append(("warning", f"malformed call {call.name} from {call.source[:8]}: {error}"))
            call.answer(b"-ERR malformed call\r\n")
        except Exception as error:
            call.answer(self._accounting.internal_error(error))
