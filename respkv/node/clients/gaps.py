"""Closes the clients that may have given up on this node while it was paused or cut off. Pure.

Such a client has moved to another node, and may have written the same keys there. The commands that it has left here
are *stale*: they would undo those writes. A peer can be asked whether it still waits (`node.peers.late_calls`), but a
client cannot. So the length of the *gap* decides: the time in which this node's event loop ran no iteration (*turn*),
or in which no peer was heard.

Rule 1: After `GAP_S` without a turn, a client is stale if it has waited and then hung up. One that hangs up at once
never meant to wait, as in `printf ... | nc`, so its commands run. So do those of a client whose wait is unknown.
Rule 2: After a long time without a turn, or without a message from any peer, every client that was silent too is stale.
A proxy or a lost packet can hide a hang-up.
Rule 3: Rule 2 needs peers that may have replaced this node. So it does not apply with fewer than three nodes, while a
peer refuses connections, or to a long turn that sends heartbeats or uses the CPU time that it can get.
Rule 4: A stale client is closed before the turn handles any arrival. None of its commands begins or is retried. A node
that is only cut off first sends the replies to those that have begun, so that a missing quorum is still reported.
Rule 5: A hung disk holds commands back without a gap. So while this node is passed over as a leader (*unfit*), rule 1
applies at any time. And while its disk hangs, rule 2 applies to each client that has waited for as long.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from respkv.cluster.detector import BUSY_MAX_S
from respkv.config.settings import Settings
from respkv.engine.connection_state import WAITED_S
from respkv.engine.retries import LONG_GAP_MIN_S, long_gap_s
from respkv.node import turns
from respkv.node.clients.admission import Admission
from respkv.node.clients.dispatch import Dispatcher
from respkv.node.clients.session import Session
from respkv.transport.turn import GAP_S

IDLE_MAX_S: Final = 0.3
"""An idle node runs a turn this often, whatever `gossip-interval` is. Otherwise it would take its rest for a gap."""
SILENT_ROUNDS_MIN: Final = 5
"""The silence of the peers is a long gap only after this many rounds of gossip."""
NODES_MIN: Final = 3
WORK_RATIO_MIN: Final = 0.1
"""A turn that gets this share of a core is not paused."""
STARVED_RATIO_MIN: Final = 0.005
"""A smaller share, down to this one, is no pause either if the node gets hardly more afterwards. The smallest CPU quota
of a container is twice as much."""
SHARE_MARGIN: Final = 4
"""The share of a starved node varies by so many times."""


class Gaps:
    """Notices gaps, and closes the stale clients."""

    def __init__(self, dispatcher: Dispatcher, admission: Admission) -> None:
        self._context = dispatcher.context
        self._turn = dispatcher.context.turn
        self._lanes = dispatcher.lanes
        self._client_writes = dispatcher.client_writes
        self._admission = admission
        self._long_pause_s = self._long_silence_s = LONG_GAP_MIN_S
        self._heard_at = math.inf
        """When a peer was last heard. Infinite from a long gap until the next frame, so each silence counts once."""
        self._busy_at = -math.inf
        """When a long turn last sent a heartbeat."""
        self._long_gap_at = -math.inf
        """When the last long gap was noticed."""

    def apply_settings(self, settings: Settings) -> None:
        self._long_pause_s = long_gap_s(settings)
        silence_s = max(self._long_pause_s, SILENT_ROUNDS_MIN * settings.gossip_interval / 1000)
        if silence_s < self._long_silence_s:
            self._heard_at = max(self._heard_at, self._turn.now)  # The silence so far was normal.
        self._long_silence_s = silence_s

    def note_peer(self) -> None:
        """Note that a peer has sent a frame, or has refused a connection."""
        # A long command may have run earlier in this turn. Its time is no silence of the peers.
        self._heard_at = max(self._turn.now, self._busy_at)

    def note_busy(self, now: float) -> None:
        """Leave the time until a heartbeat out of a long gap (rule 3). This may interrupt a turn anywhere."""
        if self._paused_s(now) < self._long_pause_s:
            self._excuse(now)

    def note_work(self, now: float, *, cpu_s: float, measure_share: Callable[[], float] = lambda: 1.0) -> None:
        """Leave out the time since the last heartbeat if it has used the CPU. A single call of a library sends none.

        `measure_share` returns which share of a core the node gets now. It takes time, so it is the last resort.
        """
        silent_s = self._paused_s(now)
        if silent_s < GAP_S:
            return
        ratio = cpu_s / silent_s
        # A starved node may lose its CPU once more before the gap is measured.
        left_s = min(self._long_pause_s - silent_s, self._heard_at + self._long_silence_s - now)
        may_be_starved = left_s <= GAP_S and ratio >= STARVED_RATIO_MIN
        if ratio >= WORK_RATIO_MIN or (may_be_starved and ratio >= measure_share() / SHARE_MARGIN):
            self._excuse(now)

    def _excuse(self, now: float) -> None:
        if now < self._turn.now + BUSY_MAX_S:
            self._heard_at += self._paused_s(now)
            self._busy_at = now

    def _paused_s(self, now: float) -> float:
        return now - max(self._turn.now, self._busy_at)

    def precede(self, now: float) -> bool:
        """Return whether a turn at this time follows a gap.

        Its arrivals must then include all connections that wait to be accepted, and each `ClientHungUp`.
        """
        return now - self._turn.now >= GAP_S or now - self._heard_at >= self._long_silence_s

    def measure(self, now: float) -> float:
        """Note a gap, before the next turn sets the time. Returns the time since the last turn."""
        turn, members = self._turn, self._context.cluster.members
        if now - turn.now >= GAP_S:
            turn.woke_at, turn.gap_s = now, now - turn.now
        was_paused = turn.number > 0 and self._paused_s(now) >= self._long_pause_s
        if was_paused or now - self._heard_at >= self._long_silence_s:
            self._heard_at = math.inf
            if len(members) >= NODES_MIN:
                self._long_gap_at = now
        return now - turn.now

    def close_stale(
        self, out: turns.Departures, arrivals: Sequence[turns.Arrival], *, gap_s: float
    ) -> list[turns.Arrival]:
        """Close the stale clients, and return the arrivals without the openings of those that are new."""
        is_long, clients = self._long_gap_at == self._turn.now, self._admission.clients
        hang_ups = {each.client_id: each for each in arrivals if isinstance(each, turns.ClientHungUp)}
        gave_up = {client_id for client_id, each in hang_ups.items() if self._gave_up_in_gap(each, gap_s)}
        for client, _ in self._client_writes.running.values():
            if is_long and client.id not in clients:
                client.state.mark_stale()  # It was closed before the gap, but its write could still be retried.
        stale: list[Session] = []
        for session in clients.values():
            if session.id in gave_up or (is_long and not self._outlasts_long_gap(session)):
                # All are marked before the first is closed, because that can start the held commands of others.
                session.state.mark_stale()
                stale.append(session)
            elif session.id in hang_ups and session.queued_in is None:
                # For a client that queues, its wait before the gap counts too (see `on_hang_up`).
                session.state.hang_up()
        for session in stale:
            self._close(session, after_replies=gap_s < GAP_S)
        count = len(stale)
        kept: list[turns.Arrival] = []
        for arrival in arrivals:
            if not isinstance(arrival, turns.ClientOpened):
                kept.append(arrival)
            elif is_long or arrival.client_id in gave_up:
                out.closes.append(arrival.client_id)
                count += 1
            else:
                kept.append(arrival)
                if arrival.client_id in hang_ups:
                    kept.append(hang_ups[arrival.client_id])  # Before its commands, so that nothing is popped for it.
        self._report(count, is_long=is_long)
        return kept

    def _gave_up_in_gap(self, hang_up: turns.ClientHungUp, gap_s: float) -> bool:
        session = self._admission.clients.get(hang_up.client_id)
        if session is not None and (session.state.has_hung_up or session.reply_mode == "off"):
            return session.state.has_given_up
        return hang_up.is_exact and _has_waited(hang_up, within_s=gap_s)

    def _close(self, session: Session, *, after_replies: bool) -> None:
        session.state.mark_stale()
        if after_replies and session.pending and session.unblock is None:
            session.begin_closing()
        else:
            self._context.close_client(session.id)

    def on_hang_up(self, hang_up: turns.ClientHungUp) -> None:
        """Note that nothing may be popped for a client any more, and whether it has given up on its commands."""
        session = self._admission.clients.get(hang_up.client_id)
        if session is None or session.state.has_hung_up:
            return
        session.state.hang_up()
        idle_s = self._turn.now - session.last_active
        # A shared connection goes on with reads while a write waits. Later input may still be in the kernel.
        asked_s = session.last_active - session.wrote_at if hang_up.active_ago_s > idle_s - WAITED_S / 4 else 0.0
        if _awaits_reply(session) and _has_waited(hang_up, within_s=idle_s, before_s=asked_s):
            session.state.give_up()
            self.close_given_up([session])
        session.stop_waiting()
        self._lanes.note_hang_up(session)

    def close_given_up(self, sessions: Iterable[Session]) -> None:
        """Close those of some clients that have given up, if this node is unfit (rule 5)."""
        if self._context.me in self._context.coordinator.table.unfit:
            for session in [each for each in sessions if each.state.has_given_up]:
                self._close(session, after_replies=False)
                self._context.statistics.stale_closes_total += 1

    def close_stuck(self) -> None:
        """Close the clients that have waited for as long as a long gap. Call it while the disk hangs (rule 5)."""
        if len(self._context.cluster.members) < NODES_MIN:
            return
        for session in list(self._admission.clients.values()):
            is_old = self._turn.now - session.last_active >= self._long_pause_s
            if is_old and _awaits_reply(session) and not (session.is_blocked or self._outlasts_long_gap(session)):
                self._close(session, after_replies=False)
                self._context.statistics.stale_closes_total += 1

    def is_from_before(self, opened: turns.ClientOpened) -> bool:
        """Return whether the TLS handshake of a new client began before the last long gap ended."""
        return self._turn.now - opened.handshake_s < self._long_gap_at

    def _outlasts_long_gap(self, session: Session) -> bool:
        """Return whether a client has kept sending commands, or belongs to this node's own SAVE or SHUTDOWN.

        A subscriber does not count, because it misses the messages of other nodes.
        """
        is_active = self._turn.now - session.last_active < self._long_pause_s / 2 and not session.topics
        return is_active or session.is_internal or session.id in self._admission.kept_open

    def _report(self, count: int, *, is_long: bool) -> None:
        if count:
            self._context.statistics.stale_closes_total += count
            cause = "they hung up while this node did not run"
            if is_long:
                cause = f"this node was paused or heard no peer for at least {self._long_pause_s:g} s"
            self._turn.events.append(("notice", f"closed {count} client(s) and dropped their commands: {cause}"))


def _awaits_reply(session: Session) -> bool:
    return bool(session.pending or session.backlog) and session.reply_mode != "off"


def _has_waited(hang_up: turns.ClientHungUp, *, within_s: float, before_s: float = 0.0) -> bool:
    """Return whether a client has waited before it hung up. Only the last `within_s` count, plus `before_s`."""
    return before_s + min(hang_up.active_ago_s, within_s) - hang_up.closed_ago_s >= WAITED_S
