"""Admission control: under overload, commands wait before they begin. Pure.

A node that begins more than the cluster can finish ends up working for requests that have timed out. So commands stay
in the backlog of their connection, where no timeout runs and dropping them is harmless. Connections whose next commands
probably wait for the same thing, such as one leader, queue in the same *lane*. Each lane has a *window*, a limit on its
commands in flight (see `windows`). A connection that leaves the queue gets a *grant*: a number of commands that it may
begin.

Rule 1: A node that keeps up only counts its commands. The lanes *engage* when the commands of one name, such as all
GETs, exceed a window.
Rule 2: A connection joins the lane of its next command (`LaneName`). So a flood or a stall fills only its own lanes.
A single command such as SELECT joins none. It costs less than queueing, and a lane admits only a few in a long turn.
Rule 3: The connections of a lane take turns, in grants so small that each gets replies about twice a second.
A grant lasts until the end of a transaction that has arrived, because EXEC does the work of all its commands.
Rule 4: Only a wait for a CPU counts. A grant that is much older than the delay of all CPUs (see `cpu_delays`) waits for
something else, such as a disk, a far region or an element. It then counts as answered.
Rule 5: For a client, the time in a queue is like a pause of the node (a *gap*, see `gaps`). A client that has given up
in it is closed, and its commands are dropped.
One that was still sending writes may not have waited for replies, so its commands begin when it hangs up.
Rule 6: A proxy can hide a hang-up. So commands get -BUSY once their connection has queued for as long as a long gap.
A gap just before counts too. Clients which read no replies are spared: they would lose their commands silently.
Rule 7: The longer the commands of a lane wait, the wider is its window. So nodes share a leader without a message. The
leader's own clients get their answers sooner, and with equal windows they would crowd out those of the other nodes.
A short queue gets the window of the longest one, so that neither starves. If all are short, the windows are wide: small
batches cost more, and would keep an ordinary load queued.
Rule 8: Writers that wait for eviction have lanes of their own. So they keep their order, and rules 5 and 6 cover them.
"""

from __future__ import annotations

import math
from typing import Final

from respkv.databases import is_linearizable, stored
from respkv.engine.connection_state import WAITED_S
from respkv.engine.context import Context
from respkv.engine.forwarding import PASSED_ON_TIMEOUTS
from respkv.engine.retries import long_gap_s
from respkv.engine.spec import Where
from respkv.metrics import QUEUE_REPORTED_S
from respkv.node.clients import windows
from respkv.node.clients.cpu_delays import CpuDelays
from respkv.node.clients.schedule import ClientSchedule, ScheduledClient
from respkv.node.clients.windows import Grant, LaneName, NodeWindow, Window

MULTI = "MULTI"
NODE_WINDOW_MIN = 64
"""So many commands may be under way without lanes, however slow they are."""
LANE_WINDOW_MIN = 4
"""This keeps a quiet lane open while the flood in another one makes all commands slow."""
FIRST_GRANT: Final = 16
"""A lane that was idle takes the short pipeline of a quiet client at once."""
GRANT_WINDOWS_MAX = 2
"""Without a queue, a grant may be larger than the window. One long pipeline of slow commands must still be split."""
UNCHECKED_MAX: Final = 256
"""The node's window is checked after so many commands at the latest."""
NAMES_MAX: Final = 1000
"""The node's windows are forgotten if clients have sent more different names."""
NAME_BYTES_MAX = 64
ENGAGED_S: Final = 0.2
"""The lanes disengage this long after the last queue. Each load that begins suddenly engages them at first."""
ROUND_S: Final = 1.2
"""A round of grants should take this long at `Window.rate`, which is about half the true rate."""
AGE_WEIGHT: Final = 0.05
"""The weight of one connection in the mean age of a lane's commands."""


class Lane(Window):
    """Connections whose next commands probably wait for the same thing."""

    __slots__ = ("age_s", "grants", "queue", "room", "turn_number")

    def __init__(self, now: float) -> None:
        super().__init__(now)
        self.queue: dict[ScheduledClient, float] = {}
        """The connections that wait for a grant, and since when, in this order."""
        self.grants: dict[ScheduledClient, Grant] = {}
        """The oldest first."""
        self.room = 0
        """How many more commands may begin in this turn. Answers do not raise it, or a turn could go on for ever."""
        self.turn_number = -1
        self.age_s = 0.0
        """For how long the commands of the last grants had been on this node, on average."""


class Lanes:
    """Decides when the commands of clients begin."""

    def __init__(self, context: Context, schedule: ClientSchedule, delays: CpuDelays) -> None:
        self._context = context
        self._turn = context.turn
        self._statistics = context.statistics.queues
        self._schedule = schedule
        self._delays = delays
        self.is_engaged = False
        self._windows: dict[bytes, NodeWindow] = {}
        self._lanes: dict[LaneName, Lane] = {}
        self._engaged_until = 0.0
        self._look_at = math.inf
        self._longest_s = 0.0
        """The longest wait in any lane, as of the last `_look`."""
        self._has_room = False
        """Whether a grant has ended in a lane that has a queue."""
        self._reported: tuple[float, int, int] | None = None
        """After the log has reported an overload: when that was, and the totals of refusals and of stale clients."""

    # --- All commands.

    def is_keeping_up(self, session: ScheduledClient, name: bytes) -> bool:
        """Return whether commands may begin without a grant, given the name of the first. Call it before they do."""
        window = session.counted_in
        if window is None or not session.counted or window.is_retired:
            window = session.counted_in = self._windows.get(name) or self._window_of(name)
            session.counted = 0
        if window.room <= 0:
            self._check(session, window)
        return not self.is_engaged

    def _window_of(self, name: bytes) -> NodeWindow:
        name = name if len(name) <= NAME_BYTES_MAX else b""
        return self._windows.get(name) or self._open(name, answered=0.0)

    def _open(self, name: bytes, *, answered: float) -> NodeWindow:
        if len(self._windows) >= NAMES_MAX:
            self._windows.clear()
        window = self._windows[name] = NodeWindow(name, self._turn.now, answered=answered)
        return window

    def _check(self, session: ScheduledClient, window: NodeWindow) -> None:
        """Renew the room of a window, and engage the lanes if it is full (rule 1)."""
        window.age(self._turn.now)
        if window.running >= NODE_WINDOW_MIN + int(window.answered):
            window.is_retired = True
            window = session.counted_in = self._open(window.name, answered=window.answered)
            session.counted = 0
            self._engage()
        window.room = min(NODE_WINDOW_MIN + int(window.answered) - window.running, UNCHECKED_MAX)

    def _engage(self) -> None:
        self.is_engaged = True
        self._engaged_until = self._turn.now + ENGAGED_S
        self._look_at = min(self._look_at, self._turn.now)

    def hold_for_eviction(self, session: ScheduledClient, keys: list[bytes]) -> None:
        """Let the next command of a session queue until eviction has made room for its keys (rule 8)."""
        session.held_keys = keys
        session.waits_since = min(session.waits_since, self._turn.now)
        self._engage()
        if session.grant is None:
            self._schedule.later[session] = None

    def note_begun(self, session: ScheduledClient, count: int) -> None:
        window = session.counted_in
        if window is not None:
            session.counted += count
            window.running += count
            window.room -= count
        if session.grant is not None:
            session.grant.left -= count
        if count and session.held_keys is None:
            session.waits_since = math.inf

    def note_answered(self, session: ScheduledClient, *, running: int) -> None:
        """Note how many commands of a session are still under way at the end of a turn."""
        window = session.counted_in
        if session.counted > running and window is not None:
            window.running -= session.counted - running
            window.answered += session.counted - running
            session.counted = running
        ended = session.grant
        if ended is not None and not running and not _is_amid_transaction(session):
            answered = ended.size - max(ended.left, 0)
            self._end_grant(session, ended, answered=answered, took_s=self._turn.now - ended.began_at)

    # --- While the lanes are engaged.

    def allowance(self, session: ScheduledClient) -> int:
        """Return how many commands a session may begin. With 0, it is resumed when that changes."""
        if (grant := session.grant) is not None:
            if session.held_keys is not None:
                return 0
            if grant.left <= 0 and _is_amid_transaction(session):
                self._extend(grant, 1 - grant.left)
            return max(grant.left, 0)
        if session.queued_in is not None or session.order.has_barrier:
            return 0
        if _only_greets(session):
            return 1
        name = self._lane_of(session)
        lane = self._lanes.get(name)
        if lane is None:
            lane = self._lanes[name] = Lane(self._turn.now)
            if session.held_keys is None:
                return self._give(name, lane, session, FIRST_GRANT)
        if lane.queue or self._room_of(lane) <= 0 or session.held_keys is not None:
            lane.queue[session] = self._turn.now - (self._turn.gap_s if self._turn.woke_at == self._turn.now else 0.0)
            session.waits_since = min(session.waits_since, self._turn.now)
            session.queued_in = name
            return 0
        return self._give(name, lane, session, GRANT_WINDOWS_MAX * (LANE_WINDOW_MIN + int(lane.answered)))

    def _lane_of(self, session: ScheduledClient) -> LaneName:
        command, words = session.look_up(session.backlog[0])
        is_transaction = command is not None and command.name == MULTI
        if is_transaction:
            session.parse_ahead(2)
            command, words = session.look_up(session.backlog[min(len(session.backlog) - 1, 1)])
        target = ""
        if command is not None and command.accepts(len(words)):
            keys = command.keys.of(words)
            key = stored(session.prefix, keys[0]) if keys else None
            if key is None:
                target = command.name
            elif is_transaction or command.where_of(words) is not Where.HERE or is_linearizable(key):
                target = self._context.executor.leader_of(key)
        is_pipeline = len(session.backlog) + len(session.pending) > 1 or session.has_unparsed_input()
        return session.database, target, is_pipeline, session.chosen_quorums is not None, session.held_keys is not None

    def _room_of(self, lane: Lane) -> int:
        if lane.turn_number != self._turn.number:
            lane.turn_number = self._turn.number
            lane.age(self._turn.now)
            lane.room = LANE_WINDOW_MIN + int(lane.answered) - lane.running
        return lane.room

    def _give(self, name: LaneName, lane: Lane, session: ScheduledClient, size: int) -> int:
        size = min(size, session.in_flight_max)
        session.parse_ahead(size + 1)
        size = min(size, len(session.backlog))
        lane.grants[session] = session.grant = Grant(name, self._turn.now)
        self._extend(session.grant, size)
        return size

    def _extend(self, grant: Grant, count: int) -> None:
        lane = self._lanes[grant.lane]
        grant.size += count
        grant.left += count
        lane.running += count
        lane.room -= count

    def _end_grant(self, session: ScheduledClient, ended: Grant, *, answered: int, took_s: float) -> None:
        lane = self._lanes[ended.lane]
        del lane.grants[session]
        session.grant = None
        self._room_of(lane)
        lane.running -= ended.size - answered
        lane.end(answered, took_s=took_s)
        self._has_room = self._has_room or len(lane.queue) > 0
        if session.backlog and (ended.left <= 0 or session.held_keys is not None):
            # With an unused rest it waits for something else, such as the end of a pause, and that resumes it.
            self._schedule.later[session] = None

    def leave(self, session: ScheduledClient) -> None:
        """Take a session out of its queue."""
        if session.queued_in is not None:
            del self._lanes[session.queued_in].queue[session]
            session.queued_in = None

    def note_hang_up(self, session: ScheduledClient) -> None:
        """Let a client that has queued and now hangs up wait no longer. Even if it was still sending, it may retry."""
        name = session.queued_in
        if name is not None and self._turn.now - session.waits_since >= WAITED_S:
            self._admit(name, self._lanes[name], session, session.in_flight_max)

    def next_due(self) -> float:
        return self._turn.now if self._has_room else self._look_at

    def serve(self) -> None:
        """Give grants to the sessions that wait. Call it after the arrivals of a turn, which may have hang-ups."""
        self._delays.note_turn()
        if self._turn.now >= self._look_at:
            self._look()
        self._has_room = False
        for name, lane in list(self._lanes.items()):
            if lane.queue and self._room_of(lane) > 0:
                self._serve_lane(name, lane)

    def _serve_lane(self, name: LaneName, lane: Lane) -> None:
        share = int(lane.rate() * ROUND_S) // len(lane.queue)
        size = max(min(share, LANE_WINDOW_MIN + int(lane.answered)), 1)
        while lane.queue and lane.room > 0:
            session, room = next(iter(lane.queue)), self._context.executor.keyspace.room
            if session.held_keys is not None and room is not None and room.is_behind(session.held_keys):
                return
            self._admit(name, lane, session, size)

    def _admit(self, name: LaneName, lane: Lane, session: ScheduledClient, size: int) -> None:
        if self._dequeue(name, lane, session):
            self._give(name, lane, session, size)
            self._schedule.resumable[session] = None

    def _dequeue(self, name: LaneName, lane: Lane, session: ScheduledClient) -> bool:
        """Take a session out of its queue, and return whether its commands may still run (rule 5)."""
        waited_s = self._turn.now - lane.queue[session]
        self.leave(session)
        session.held_keys = None
        self._statistics.note_wait(name[0], waited_s)
        lane.age_s += (self._turn.now - session.last_active - lane.age_s) * AGE_WEIGHT
        if session.state.has_given_up and self._turn.now - session.waits_since >= WAITED_S:
            session.state.mark_stale()
            self._context.statistics.stale_closes_total += 1
            self._context.close_client(session.id)
        return session.state.may_begin_commands and len(session.backlog) > 0

    def _look(self) -> None:
        """Apply rules 4 and 6, renew the statistics, and disengage once the node keeps up again."""
        now, statistics = self._turn.now, self._statistics
        self._delays.probe()
        self._look_at = now + self._delays.interval_s
        statistics.clear_queues()
        longest_s = 0.0
        for name, lane in list(self._lanes.items()):
            if lane.grants:
                self._release_old(name, lane)
            if lane.queue:
                self._refuse_old(name, lane)
            if lane.queue:
                self._engaged_until = now + ENGAGED_S
                since = next(iter(lane.queue.values()))
                waited_s = max(lane.age_s, now - since)
                lane.widen(waited_s if waited_s >= windows.SHORT_WAIT_S else self._longest_s)
                longest_s = max(longest_s, waited_s)
                statistics.note_queue(name[0], name[1], clients_count=len(lane.queue), delay_s=now - since)
            elif not lane.grants and lane.answered < 1:
                del self._lanes[name]
            else:
                self._room_of(lane)
        self._longest_s = longest_s
        if self._reported is None and statistics.delay_s >= QUEUE_REPORTED_S:
            self._report_beginning()
        if now >= self._engaged_until:
            self._disengage()

    def _release_old(self, name: LaneName, lane: Lane) -> None:
        longest_s = PASSED_ON_TIMEOUTS * self._context.coordinator.request_timeout_s
        cpu_s = min(self._delays.wait_s(name[1]), longest_s)
        began_by = self._turn.now - max(cpu_s, self._delays.interval_s)
        while lane.grants:
            session, oldest = next(iter(lane.grants.items()))
            if oldest.began_at > began_by:
                return
            # Its rest counts too, or pipelines that block at their first command would keep the window small.
            self._end_grant(session, oldest, answered=oldest.size, took_s=cpu_s)

    def _refuse_old(self, name: LaneName, lane: Lane) -> None:
        queued_by = self._turn.now - long_gap_s(self._context.settings)
        late: list[ScheduledClient] = []
        for session, since in lane.queue.items():
            if since > queued_by:
                break
            if session.state.has_given_up or _reads_replies(session):
                late.append(session)
        for session in late:
            if self._dequeue(name, lane, session):
                self._statistics.refusals_total += 1
                session.waits_since = math.inf
                session.refuse_backlog()

    def _disengage(self) -> None:
        for lane in self._lanes.values():
            for session, each in list(lane.grants.items()):
                self._end_grant(session, each, answered=0, took_s=0.0)
        self._lanes.clear()
        self._delays.forget()
        self.is_engaged = False
        self._look_at = math.inf
        if self._reported is not None:
            self._report_end(*self._reported)
            self._reported = None

    def _report_beginning(self) -> None:
        statistics = self._statistics
        self._reported = self._turn.now, statistics.refusals_total, self._context.statistics.stale_closes_total
        text = f"overloaded: the commands of {statistics.clients_count} clients wait before they begin"
        self._turn.events.append(("warning", f"{text}, longest in database {statistics.database}"))

    def _report_end(self, since: float, refusals_count: int, stale_count: int) -> None:
        refused = max(self._statistics.refusals_total - refusals_count, 0)
        closed = max(self._context.statistics.stale_closes_total - stale_count, 0)
        text = f"clients got -BUSY {refused} times, and the commands of {closed} that had given up were dropped"
        self._turn.events.append(("notice", f"the overload has ended after {self._turn.now - since:.0f} s: {text}"))


def _only_greets(session: ScheduledClient) -> bool:
    """Return whether all that a client waits for is one command such as SELECT or PING (rule 2)."""
    if len(session.backlog) > 1 or session.pending or session.has_unparsed_input():
        return False
    command = session.look_up(session.backlog[0])[0]
    return command is not None and command.group == "connection" and "fast" in command.flags


def _is_amid_transaction(session: ScheduledClient) -> bool:
    return session.transaction is not None and len(session.backlog) > 0


def _reads_replies(session: ScheduledClient) -> bool:
    """The process for SAVE never times out, and would fail."""
    return not (session.state.has_hung_up or session.reply_mode == "off" or session.is_internal)
