"""Measures for how long work waits for a CPU, on this node and on its peers. Pure.

Admission control (`lanes`) must tell commands that wait for a CPU from those that wait for a disk, another region or,
like BLPOP, an element. So while it is holding commands back, it has each peer probed. A probe queues behind the
commands that were sent before it, and then waits for nothing else. Gossip measures the same, but too rarely: the number
of commands that are admitted at once can double every 10 ms.

Rule 1: Without a recent answer, a peer counts as busy.
Rule 2: A peer that is suspected counts only for the commands that it leads, because requests avoid it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from typing import Final

from respkv.coordinator.operations import Operations
from respkv.engine.forwarding import PASSED_ON_TIMEOUTS
from respkv.ids import NodeId
from respkv.leader.executor import Executor
from respkv.transport.rpc_methods import NOTHING, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Steps

BACKLOG: Final = RpcMethod("backlog", argument=NOTHING, answer=packed(int))
"""The answer is `CpuDelays._backlog_s` in milliseconds. Releases before 0.11.0 answer with an error."""
STEPS_MAX: Final = 4
"""A command waits for a CPU about as long as so many probes do: it is forwarded, checked, written and answered."""
INTERVAL_MIN_S: Final = 0.01
PROBES_PER_S_MAX: Final = 500


class CpuDelays:
    """The probes of one node."""

    def __init__(
        self, operations: Operations, executor: Executor, *, links: set[NodeId], distances_s: Mapping[NodeId, float]
    ) -> None:
        """`distances_s` are the shortest round trips, which are no wait for a CPU."""
        self._distances_s = distances_s
        self._operations = operations
        self._coordinator = operations.coordinator
        self._turn = operations.coordinator.turn
        self._executor = executor
        self._links = links
        self._asked: set[NodeId] = set()
        self._samples: dict[NodeId, deque[float]] = {}
        """The last delays of each node, including this one."""
        self._answered_at: dict[NodeId, float] = {}
        self._late_s = 0.0
        """The longest wait for a turn since the last `probe`."""
        self._usual_s = math.inf
        self.interval_s = INTERVAL_MIN_S
        """How often `probe` should be called."""

    def note_turn(self) -> None:
        self._late_s = max(self._late_s, self._turn.late_s)

    def probe(self) -> None:
        """Ask the peers that have answered the last probe."""
        table, me = self._coordinator.table, self._coordinator.me
        self.interval_s = max(INTERVAL_MIN_S, len(self._links) / PROBES_PER_S_MAX)
        # A probe arrives at a random time, so it waits half as long as the first arrival of a turn. A leader that
        # judged itself by the longest wait would admit fewer commands than its peers do.
        self._note(me, self._late_s / 2 + self._backlog_s())
        self._late_s = 0.0
        self._usual_s = self._wait_at(me)
        for peer in sorted(self._links):
            if peer in table.usable and peer not in table.suspects:
                self._usual_s = max(self._usual_s, self._wait_at(peer))
            if peer not in self._asked:
                self._asked.add(peer)
                self._operations.start(self._ask(peer))

    def wait_s(self, leader: NodeId) -> float:
        """Return for how long a command may have waited for a CPU, as of the last `probe`."""
        if leader in self._coordinator.table.suspects:
            return max(self._usual_s, self._wait_at(leader))
        return self._usual_s

    def forget(self) -> None:
        self._samples.clear()
        self._answered_at.clear()

    def _backlog_s(self) -> float:
        """Return for how long commands have queued at this node as their leader."""
        left_s = self._executor.waits.crowded_due() - self._turn.now
        held_s = PASSED_ON_TIMEOUTS * self._coordinator.request_timeout_s - left_s
        return max(self._executor.runner.backlog_s(), held_s)

    def _note(self, node: NodeId, delay_s: float) -> None:
        self._samples.setdefault(node, deque(maxlen=STEPS_MAX)).append(max(delay_s, 0.0))
        self._answered_at[node] = self._turn.now

    def _wait_at(self, node: NodeId) -> float:
        samples = self._samples.get(node)
        if samples is None:
            return math.inf
        overdue_s = self._turn.now - self._answered_at[node] - self.interval_s - self._distances_s.get(node, 0.0)
        return sum(samples) * STEPS_MAX / len(samples) + STEPS_MAX * max(overdue_s, 0.0)

    def _ask(self, peer: NodeId) -> Steps:
        asked_at = self._turn.now
        backlog_ms = yield from BACKLOG.ask_node(peer, None)
        self._asked.discard(peer)
        delay_s = self._turn.now - asked_at - self._distances_s.get(peer, 0.0)
        self._note(peer, delay_s + (backlog_ms or 0) / 1000)
        return b""

    def rpc_handlers(self) -> list[RpcHandler]:
        return [BACKLOG.served_by(self._serve)]

    def _serve(self, request: RpcRequest, _: None) -> None:
        request.answer(BACKLOG.encode_answer(int(self._backlog_s() * 1000)))
