"""Decides when a node stops. Pure.

A node that is told to stop goes through these steps, all within `shutdown-timeout`:

1. It hands over what it leads (see `handover`). It still serves its clients, and shows them the new leaders.
2. It closes its clients, each between two commands.
3. It sends its scripts and hints to the nodes that stay, and waits until its writes are acknowledged by all replicas or
have hints. A node that has left the cluster also sends its unreported changes (see `upkeep.change_streams`). If its log
is long, it writes its memory to RocksDB, so that the next start is quick.
4. It answers the last commands that other nodes have sent. If these stop as well, it stays until they have answered
their clients.

SIGTERM may first wait for other nodes (see `stop_order`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.engine.client import Client
from respkv.engine.forwarding import PASSED_ON_TIMEOUTS, Forwarding
from respkv.leader.executor import Executor
from respkv.node.clients.admission import Admission
from respkv.node.membership.handover import Handover
from respkv.node.stop_order import StopOrder
from respkv.node.upkeep.change_streams import ChangeStreams
from respkv.node.upkeep.persistence import Persistence
from respkv.repair.hints.handoff import Handoff
from respkv.transport.steps import Pause, Step, Steps

STEP_S: Final = 0.005
HANDOVER_RATIO: Final = 0.5
"""The part of `shutdown-timeout` that step 1 may take."""
DISMISSAL_S: Final = 0.25
"""How long a client may go on with a pipeline or a transaction. Waits of blocked clients are ended again at this
interval."""
FREEZE_S: Final = 4.0
"""The longest wait for the tables in step 3. The log keeps what they lack."""
LAST_COMMANDS_S: Final = 2.0
"""The limit of step 4. Commands keep coming for partitions that no other replica can lead."""
SUMMARY_S: Final = 1.5
"""The summary for the next start is saved after step 4, if this much of `shutdown-timeout` is left."""


class Stopping:
    """Whether and how the node is stopping."""

    def __init__(
        self,
        local: LocalNode,
        handover: Handover,
        *,
        executor: Executor,
        admission: Admission,
        forwarding: Forwarding,
        handoff: Handoff,
        persistence: Persistence,
        change_streams: ChangeStreams,
    ) -> None:
        self._executor = executor
        self._local = local
        self._turn = local.turn
        self._settings = local.cluster.settings
        self._admission = admission
        self._forwarding = forwarding
        self._handoff = handoff
        self._handover = handover
        self._persistence = persistence
        self._change_streams = change_streams
        self.code: int | None = None
        """The exit code, once the node is stopping."""
        self._deadline = math.inf
        self._began = math.inf
        self._is_signalled = False
        self._order = StopOrder(local)
        self._awaits_turn = False

    def on_signal(self, name: str) -> None:
        if name == "TERM" and self.code is None and self._settings.sigterm_waits_for_peers and self._order.is_needed():
            # A supervisor may repeat SIGTERM, so a second one forces nothing.
            if not self._awaits_turn:
                self._awaits_turn = True
                self._log("received SIGTERM, shutting down once the other nodes are up and have caught up")
                self._local.operations.start(self._order.wait_for_turn(), on_done=self._on_turn)
            return
        self._log(f"received SIG{name}, shutting down{' at once' if self._is_signalled else ''}")
        self._shut_down(is_hurried=self._is_signalled)
        self._is_signalled = True

    def _on_turn(self, _: bytes) -> None:
        if self.code is None:
            self._log("shutting down")
            self._is_signalled = True
            self._shut_down(is_hurried=False)

    def on_command(self, client: Client, *, is_hurried: bool) -> None:
        """A client has sent SHUTDOWN."""
        client.begin_closing()
        self._admission.kept_open.add(client.id)
        self._shut_down(is_hurried=is_hurried)

    def _shut_down(self, *, is_hurried: bool) -> None:
        """Stop because an operator wants it: in this turn if `is_hurried`, otherwise after the steps above."""
        was_stopping, self.code = self.code is not None, 0
        self._began = min(self._began, self._turn.now)
        if is_hurried:
            self._deadline = self._turn.now
        elif not was_stopping:
            self._deadline = self._turn.now + self._settings.shutdown_timeout
            self._local.operations.start(self._leave(), on_done=self._end)

    def abandon(self, code: int) -> None:
        """Refuse new requests, and stop once the pending ones are answered.

        For a node that cannot go on with its data or its id.
        """
        if self.code is None:
            self.code, self._deadline = code, self._turn.now + self._settings.shutdown_timeout
        self._admission.is_closed = True
        self._kill_scripts(older_than_s=0.0)

    def is_over(self) -> bool:
        """Return whether a stopping node ends with this turn."""
        if self._turn.now >= self._deadline:
            return True
        if not self._admission.is_closed or self._local.coordinator.request_stats.waiting_count:
            return False
        # Commands like BLPOP may wait for ever.
        return not any(client.pending and client.unblock is None for client in self._admission.clients.values())

    def has_time_for_summary(self, now: float) -> bool:
        return now + SUMMARY_S <= self._began + self._settings.shutdown_timeout

    def next_due(self) -> float:
        return self._deadline if self._deadline > self._turn.now else math.inf

    def _end(self, _: bytes) -> None:
        self._deadline = self._turn.now

    def _leave(self) -> Steps:
        turn, started = self._turn, self._turn.now
        self._handover.needs_replicas = True
        self._kill_busy_scripts()
        has_peers = len(self._local.live.usable()) > 1
        if has_peers:
            has_agreed = yield from self._handover.hand_over(
                until=started + HANDOVER_RATIO * self._settings.shutdown_timeout
            )
            if has_agreed:
                self._log(f"handed over its partitions in {(turn.now - started) * 1000:.0f} ms")
            else:
                turn.events.append(
                    ("warning", "not all nodes agree on the new leaders, so some of their commands may fail")
                )
        yield from self._close_clients()
        self._handover.needs_replicas = False
        if has_peers:
            yield from self._executor.host.scripts.texts.hand_on()
            yield from self._await(lambda: not self._has_undelivered(), until=self._deadline - LAST_COMMANDS_S)
        yield from self._shorten_log()
        if has_peers:
            yield from self._answer_peers()
        return b""

    def _shorten_log(self) -> Generator[Step, Any]:
        persistence, until = self._persistence, min(self._turn.now + FREEZE_S, self._deadline - LAST_COMMANDS_S)
        if persistence.has_long_log():
            persistence.freeze_soon()
        yield from self._await(lambda: not persistence.hurry(), until=until)

    def _close_clients(self) -> Generator[Step, Any]:
        admission = self._admission
        admission.drain(is_patient=True, spares_scripts=True)
        while not (yield from self._await(admission.is_drained, until=self._turn.now + DISMISSAL_S)):
            has_time = self._turn.now < self._deadline - FREEZE_S - LAST_COMMANDS_S
            admission.drain(is_patient=False, spares_scripts=has_time)
            self._kill_busy_scripts()

    def _has_undelivered(self) -> bool:
        if self._change_streams.has_left_with_backlog():
            return True
        local = self._local
        owners = self._handoff.usable.intersection(local.hints.rows)
        return bool(local.coordinator.writes) or any(
            not local.membership.application_value(node, published.REFUSES) for node in owners
        )

    def _answer_peers(self) -> Generator[Step, Any]:
        everywhere = self._local.live.shares_databases()
        # A command that is passed on to another region may take as long as its sender waits.
        passed_on_s = PASSED_ON_TIMEOUTS * self._local.coordinator.request_timeout_s if everywhere else 0.0
        until = self._turn.now + max(LAST_COMMANDS_S, passed_on_s)
        while self._turn.now < until:
            was_idle = yield from self._await(self._is_idle, until=until)
            answers = yield from self._handover.ask_peers(until=self._deadline, everywhere=everywhere)
            if any(answer is not None and answer.needs_replicas for answer in answers):
                until = max(until, self._turn.now + LAST_COMMANDS_S)
            elif was_idle and self._is_idle():
                return
            yield Pause(self._turn.now + STEP_S)

    def _is_idle(self) -> bool:
        coordinator = self._local.coordinator
        return self._forwarding.is_idle() and not self._executor and not coordinator.writes

    def _await(self, condition: Callable[[], bool], *, until: float) -> Generator[Step, Any, bool]:
        """Wait for a condition. Returns False if `until` comes first."""
        while True:
            self._handover.return_waits()
            if condition():
                return True
            if self._turn.now >= until:
                return False
            yield Pause(self._turn.now + STEP_S)

    def _kill_busy_scripts(self) -> None:
        self._kill_scripts(older_than_s=self._settings.lua_time_limit / 1000)

    def _kill_scripts(self, *, older_than_s: float) -> None:
        for run in list(self._executor.host.scripts.running):
            if self._turn.now - run.started >= older_than_s:
                run.kill(reason="the script was ended because its node is stopping")

    def _log(self, text: str) -> None:
        self._turn.events.append(("notice", text))
