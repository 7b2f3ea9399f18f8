"""Decides when sessions with waiting commands go on. Pure.

A node serves all clients in one thread, in *turns* of its event loop. `ClientSchedule` keeps that fair and applies
backpressure: it holds sessions back, and resumes them in a later turn.

Rule 1: No client takes a whole turn: the rest of a long pipeline waits for the next one.
Rule 2: While many bytes of long values are under way, clients take turns in asking for more.
Rule 3: While clients are paused, their commands wait, and begin in the order in which they came.
Rule 4: While the node starts, commands wait up to `request-timeout` for a quorum.
Rule 5: Once a turn has made many bytes of replies or run many long commands, further commands wait for the next one. By
then, clients that do not read are held, and so are writers if memory is full.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from respkv.config.settings import Settings
from respkv.coordinator.batches import LONG_VALUE_BYTES, ReplySlot
from respkv.coordinator.coordinator import Coordinator
from respkv.engine.client import Client
from respkv.engine.pause import ClientPause
from respkv.engine.spec import Command
from respkv.keyspace.limits import Limits
from respkv.node.clients.order import PipelineOrder
from respkv.node.clients.script_pipelines import PipelinedJob
from respkv.node.clients.windows import Grant, LaneName, NodeWindow

LONG_BYTES_MAX: Final = 8 << 20
"""Clients ask for no more long values while `RequestStats.long_bytes` is greater. Replicas send them all at once, and
others wait."""
TURN_REPLY_BYTES_MAX: Final = 32 << 20
WORD_BYTES: Final = 2048
"""Each word of a long command counts as this many bytes of replies. So a turn takes in about 8,000 keys of MSETs."""
SOCKET_BYTES: Final = 8 << 20
"""More than a socket takes at once. What it takes does not count for `client-output-buffer-limit`."""
REPLIES_HELD_S: Final = 0.01
"""How long replies wait for the others of their pipeline. Sending those of each leader separately took an eighth of a
node's time."""


class ScheduledClient(Client):
    """A session, as the schedule and the dispatcher see it."""

    __slots__ = (
        "begin_by",
        "counted",
        "counted_in",
        "grant",
        "held_keys",
        "in_flight_max",
        "is_pipelining",
        "order",
        "queued_in",
        "scripts",
        "sent_texts",
        "waits_since",
    )

    def __init__(self, client_id: int, *, address: str, local_address: str, now: float) -> None:
        super().__init__(client_id, address=address, local_address=local_address, now=now)
        self.order = PipelineOrder()
        self.in_flight_max = 0
        """How many commands may be pending. It grows during a long pipeline, unless the replies are long."""
        self.counted = 0
        self.counted_in: NodeWindow | None = None
        self.grant: Grant | None = None
        self.queued_in: LaneName | None = None
        """These four belong to `lanes`: the commands in a window of the node, that window, and the lane."""
        self.waits_since = math.inf
        """When its next command first had to queue, or to wait for eviction."""
        self.held_keys: list[bytes] | None = None
        """The keys of that command, if it waits for eviction."""
        self.begin_by: float | None = None
        """When the backlog begins at the latest, if it waits because the node is starting. Otherwise None."""
        self.is_pipelining = False
        """Whether the command that begins has others before or behind it."""
        self.scripts: list[PipelinedJob] = []
        """The last commands, if they are scripts and have not been sent to their leaders yet."""
        self.sent_texts: dict[object, bytes] = {}
        """The text of each pending EVAL, by its job. Perhaps no node knows it yet."""

    @property
    def subject(self) -> Client:
        """The client that the commands show and change: this one, or the one that has sent EXEC.

        A field would be a reference cycle.
        """
        return self

    def has_ordered_gets(self) -> bool:
        return self.order.has_ordered_gets

    def has_pending_keys(self) -> bool:
        return not self.order.is_empty()

    def resume(self) -> None:
        """Go on with the backlog."""
        raise NotImplementedError

    def look_up(self, words: list[bytes]) -> tuple[Command | None, list[bytes]]:
        """Return the command of some words, and the words with its true name."""
        raise NotImplementedError

    def has_unparsed_input(self) -> bool:
        raise NotImplementedError

    def parse_ahead(self, count: int) -> None:
        """Parse waiting input until the backlog has so many commands."""
        raise NotImplementedError

    def refuse_backlog(self) -> None:
        """Let the commands that have not begun get -BUSY."""
        raise NotImplementedError

    def hold_for_slices(self, key: bytes, reply_slot: ReplySlot) -> bool:
        """Let later commands wait for a pending removal. Returns False if it must not go on in slices."""
        raise NotImplementedError

    def drop_reply(self, reply: bytes) -> None:
        """Take a reply that CLIENT REPLY suppresses."""
        raise NotImplementedError

    def end_wait(self) -> None:
        """Leave out the reply to a command like BLPOP whose wait has ended with the connection."""
        raise NotImplementedError

    def weigh(self, reply: bytes) -> bytes:
        """Count a reply or a message, and return what to keep of it."""
        raise NotImplementedError

    def take_replies(self) -> list[bytes]:
        """Return the replies that can be sent now."""
        raise NotImplementedError

    def is_over(self) -> bool:
        """Return whether the connection can be closed now."""
        raise NotImplementedError


class ClientSchedule:
    """The sessions that have something to do."""

    def __init__(
        self, coordinator: Coordinator, limits: Limits, clients: Mapping[int, ScheduledClient], pause: ClientPause
    ) -> None:
        self._coordinator = coordinator
        self._limits = limits
        self._clients = clients
        self._pause = pause
        self.is_starting = True
        """Whether commands that use data wait, because this node has not reached enough others."""
        self.founded_by = 0.0
        """When a new node that was told of no others founds its cluster. Commands time out only after that."""
        self._touched: dict[ScheduledClient, None] = {}
        """Sessions that may have replies to send at the end of this turn."""
        self._touch_at: dict[ScheduledClient, float] = {}
        """Sessions whose replies wait for further ones, and until when, in this order."""
        self.resumable: dict[ScheduledClient, None] = {}
        """Sessions that can go on with their backlog in this turn, in order. Each reply adds its session, which is
        resumed once."""
        self.later: dict[ScheduledClient, None] = {}
        """Sessions that have run enough commands in this turn."""
        self.long_readers: dict[ScheduledClient, None] = {}
        """Sessions that wait to read long values, in order."""
        self.malformed: dict[int, None] = {}
        """The clients that have sent bytes that are not a request."""
        self._reply_bytes = 0
        self.is_full = False
        """Whether no further command may begin in this turn (rule 5)."""

    def begin_turn(self) -> None:
        """Let the sessions go on that had run enough commands in the last turn, or whose pause is over."""
        self._reply_bytes, self.is_full = 0, False
        if self._pause.until is not None and self._pause.until <= self._coordinator.turn.now:
            self._pause.end()
            self._resume_all()
        if self._pause.sentinel_until is not None and self._pause.sentinel_until <= self._coordinator.turn.now:
            self._pause.end_for_sentinel()
            self._resume_all()
        if self.later:
            self.resumable |= self.later
            self.later = {}

    def hold_writers(self, *, is_on: bool) -> None:
        """Let commands that may write wait, or go on. The server reads little more from a client that waits."""
        if is_on != self._pause.holds_writers:
            self._pause.hold_writers(is_on=is_on)
            if not is_on:
                self._resume_all()

    def _resume_all(self) -> None:
        self.resumable |= dict.fromkeys(session for session in self._clients.values() if session.backlog)

    def touch(self, session: ScheduledClient) -> None:
        """Send the replies of a session at the end of this turn."""
        self._touched[session] = None

    def touch_later(self, session: ScheduledClient) -> None:
        """Send them after `REPLIES_HELD_S` at the latest."""
        if session not in self._touch_at:
            self._touch_at[session] = self._coordinator.turn.now + REPLIES_HELD_S

    def hold_replies(self, session: ScheduledClient) -> None:
        """Turn a `touch` of this turn into `touch_later`."""
        self._touched.pop(session, None)
        self.touch_later(session)

    def take_touched(self) -> list[ScheduledClient]:
        """Return the sessions whose replies are sent now."""
        for session, due in self._touch_at.items():
            if due > self._coordinator.turn.now:
                break
            self.touch(session)
        touched = list(self._touched)
        self._touched.clear()
        for session in touched if self._touch_at else ():
            self._touch_at.pop(session, None)
        return touched

    def resume(self) -> None:
        resumable, self.resumable = self.resumable, {}
        for session in resumable:
            session.resume()

    def next_due(self) -> float:
        """Return when the pause of the clients ends, or replies have waited long enough."""
        due = next(iter(self._touch_at.values())) if self._touch_at else math.inf
        if self._pause.sentinel_until is not None:
            due = min(due, self._pause.sentinel_until)
        return due if self._pause.until is None else min(due, self._pause.until)

    def needs_turn(self) -> bool:
        """Return whether sessions can go on although nothing has arrived."""
        return bool(self.resumable or self.later or (self.long_readers and self._has_room()))

    # --- Long replies.

    def count_reply(self, size: int) -> None:
        """Count a reply or a message of this turn. Plain GETs are counted as long values instead."""
        self._reply_bytes += size
        self.is_full = self._reply_bytes > TURN_REPLY_BYTES_MAX

    def count_words(self, count: int) -> None:
        """Count a long command of this turn (rule 5)."""
        self.count_reply(count * WORD_BYTES)

    def must_wait_for_turn(self, session: ScheduledClient) -> bool:
        """Let a session wait for the next turn if this one has made enough replies."""
        if self.is_full:
            self.later[session] = None
        return self.is_full

    def is_too_much(self, session: ScheduledClient, unsent_bytes: int, settings: Settings) -> bool:
        """Return whether a client would be closed if it were sent this many bytes at once."""
        if unsent_bytes <= SOCKET_BYTES:
            return False
        bytes_max = settings.client_output_buffer_limit.pubsub.hard_bytes if session.topics else 0
        return unsent_bytes - SOCKET_BYTES > (bytes_max or self._limits.reply_bytes_max)

    # --- Long values.

    def long_bytes_max(self) -> int:
        """Return how many bytes of long values may be under way before a session has to wait.

        Sessions that wait share the rest.
        """
        if not self.long_readers:
            return LONG_BYTES_MAX
        return min(
            self._coordinator.request_stats.long_bytes + LONG_BYTES_MAX // len(self.long_readers), LONG_BYTES_MAX
        )

    def must_wait_for_room(self, session: ScheduledClient, key: bytes) -> bool:
        """Let a session wait if its command may read a long value.

        Call this only while there is no room for more of them.
        """
        if session.runs_inside_exec or len(self._coordinator.store.get(key)) <= LONG_VALUE_BYTES:
            return False
        self.long_readers[session] = None
        return True

    def _has_room(self) -> bool:
        return self._coordinator.request_stats.long_bytes <= LONG_BYTES_MAX

    def read_postponed(self, session: ScheduledClient, postponed: dict[int, tuple[bytes, int]]) -> None:
        """Read the long values of postponed GETs while there is room, in the order of their replies."""
        coordinator, long_bytes_max = self._coordinator, self.long_bytes_max()
        for reply_slot in [reply_slot for reply_slot in session.pending if id(reply_slot) in postponed]:
            if coordinator.request_stats.long_bytes > long_bytes_max:
                self.long_readers[session] = None
                return
            key, size = postponed.pop(id(reply_slot))
            coordinator.get_long(session, key, reply_slot, size)

    def resume_long_readers(self) -> None:
        """Let the sessions go on that wait to read long values, while there is room."""
        for session in list(self.long_readers):
            if not self._has_room():
                return
            del self.long_readers[session]
            session.resume()

    # --- Starting.

    def must_wait_for_start(self, session: ScheduledClient, *, may_write: bool, now: float) -> bool:
        """Return whether the next command of a session waits because the node is starting.

        After `request-timeout` it runs, and fails if there is no quorum. A client with a quorum of its own may need
        fewer nodes than others, so it waits only at the beginning of its connection.
        """
        coordinator = self._coordinator
        if not session.runs_inside_exec:
            if session.begin_by is None:
                since = now if session.chosen_quorums is None else session.created
                session.begin_by = max(since, self.founded_by) + coordinator.request_timeout_s
            if now < session.begin_by:
                return True
        if may_write and self._can_write(session):
            # The hybrid clock may still wait for a comparison of clocks, but a write needs a stamp of the present.
            coordinator.clock.advance(coordinator.turn.wall_ms)
        return False

    def _can_write(self, session: ScheduledClient) -> bool:
        coordinator = self._coordinator
        return not coordinator.writes.is_clock_wrong and (
            session.chosen_quorums is not None
            or any(route.write_up >= route.quorum.w for route in coordinator.table.placed_routes)
        )

    def begin_delayed(self, *, has_started: bool, now: float) -> None:
        """Let the sessions go on that have waited long enough, or all of them once the node has started."""
        self.is_starting = not has_started
        for session in self._clients.values():
            if session.begin_by is not None and (has_started or session.begin_by <= now):
                self.resumable[session] = None
