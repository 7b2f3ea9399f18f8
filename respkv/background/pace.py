"""Run background work in small steps, as fast as possible without slowing down clients. Pure.

A step takes about half a millisecond and runs in a turn in which nothing arrived. While any node has clients, each step
is followed by a pause of four times its length, but at most 5 ms. A node that is never idle gives the steps a fixed
share of its time, without these pauses (see `loop_share`).
After each piece of work, the task pauses long enough to keep to the rate that all nodes share.

`Foreground` finds out whether clients wait longer than usual, and `Pace` is a rate that follows from it. A beat is
about one second. One request in a hundred may be slow, as with any 99th percentile. This allowance is what background
work can spend.

A *move* is work that an operator waits for: a copy, a cleanup, or a comparison with a node that lacks data. Beside a
single client the common rate falls to its minimum, at which moves would take hours. So they may always use a quarter
of the event loop, up to `handoff-rate-max`. Their steps are short, because a request can arrive during each of them.

Client writes keep creating work for expiry and reaping, so that work cannot always give way to clients. `Arrears`
decides when it has to speed up.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator
from typing import Any, Final

from respkv.cluster import published
from respkv.cluster.gossip import Membership
from respkv.cluster.live_nodes import LiveNodes
from respkv.config.settings import Settings
from respkv.coordinator.operations import REST_PATIENCE_S
from respkv.coordinator.rpc import ask_one
from respkv.errors import RpcFailedError
from respkv.metrics import LatencyHistogram
from respkv.transport.backoff import Backoff
from respkv.transport.steps import Pause, Rest, Rpc
from respkv.transport.turn import Turn

WORK_PIECE_BYTES: Final = 256 * 1024
"""The upper limit of a piece of work, unless a single record is longer."""
ROW_COST_BYTES: Final = 400
"""Copying or deleting a row takes as much processor time as sending this many bytes, besides those of the row."""
PAUSE_RATIO, PAUSE_S_MAX = 4, 0.005
MOVE_SHARE: Final = 4
"""Moves may use one part in this many of the event loop, whatever the common rate is."""
MOVE_ROWS, SPARING_MOVE_ROWS = 500, 100
"""How many rows a step of a move has without clients, and with them. The latter take less than a millisecond."""
MOVE_ROWS_MIN, MOVE_STEP_S = 40, 0.02
"""Under a low `handoff-rate-max`, a step has what that allows in this time, so that pauses stay short."""
SLOWEST_STEP_RATE: Final = 16 << 20
"""In bytes per second. If a step of a move seems slower, the rest of its time went to clients or to other processes."""
PROMPT_S = 0.02
"""A node that takes longer to answer is busy with its clients."""
PERCENT = 99.0
REQUESTS_MIN = 500
"""The percentile of fewer requests is mere chance, so the requests of several beats are pooled."""
SLOW_RATIO = 1.25
"""A request is slow if it takes longer than this times the usual percentile."""
SLOW_SHARE_MAX = 1 - PERCENT / 100
SLOW_BEATS = 5
"""The number of beats over which the share of slow requests is averaged."""
CALM_BEATS, BUSY_BEATS, WORKING_BEATS = 10, 120, 1200
"""The number of beats over which the usual latency adapts: to a lower latency, to a higher one, and to a higher one
while background work is running."""
GROWTH = 1.1
"""How much the rate can rise from one beat to the next."""
KEEPING_UP = 2
OWED_STEPS = 16
"""Each step does one part in this many of the owed work."""
OWED_MAX = 400_000
"""With this limit, a step takes at most about as long as a turn in which all clients send full pipelines."""


class Foreground:
    """The present latency of clients compared with their usual one."""

    def __init__(self, *histograms: LatencyHistogram) -> None:
        """Watch the histograms of reads and writes together. Alone, a few slow writes would always look like strain."""
        self._histograms = histograms
        self._seen = [histogram.counts() for histogram in histograms]
        self._pooled = LatencyHistogram()
        self._pooled_beats = 0
        """The number of beats whose requests are in `_pooled`: those with clients since the last percentile."""
        self._slow_share = 0.0
        self.recent_us = 0
        """The last percentile; 0 if there were too few requests."""
        self.usual_us = 0.0
        self.has_clients = False
        """Whether there was any request since the last beat."""
        self.is_strained = False

    def beat(self, *, loop_is_late: bool, is_working: bool) -> None:
        """Look at the requests since the last beat. `is_working` tells whether background work is running."""
        fresh = LatencyHistogram()
        for histogram, seen in zip(self._histograms, self._seen, strict=True):
            fresh.add(histogram.since(seen))
        self._seen = [histogram.counts() for histogram in self._histograms]
        self.has_clients = fresh.count > 0
        slow_share = (
            fresh.count_above(int(self.usual_us * SLOW_RATIO)) / fresh.count if fresh.count and self.usual_us else 0.0
        )
        self._slow_share += (slow_share - self._slow_share) / SLOW_BEATS
        self.is_strained = loop_is_late or self._slow_share > SLOW_SHARE_MAX
        self._adapt_usual(fresh, is_working=is_working)

    def _adapt_usual(self, fresh: LatencyHistogram, *, is_working: bool) -> None:
        self._pooled_beats += self.has_clients
        if fresh.count < REQUESTS_MIN:
            self._pooled.add(fresh)
            fresh = self._pooled
        self.recent_us = fresh.percentile(PERCENT) if fresh.count >= REQUESTS_MIN else 0
        if self.recent_us:
            # After a bulk load the usual latency can be a hundred times too high, and an average would forget that only
            # slowly.
            self.usual_us = min(self.usual_us or float(self.recent_us), 2.0 * self.recent_us)
            beats = CALM_BEATS if self.recent_us < self.usual_us else WORKING_BEATS if is_working else BUSY_BEATS
            self.usual_us += (self.recent_us - self.usual_us) * min(self._pooled_beats / beats, 1.0)
            self._pooled, self._pooled_beats = LatencyHistogram(), 0


class Pace:
    """The rate of all background work of a node, in bytes per second."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._own = 0.0
        self.rate = float(settings.handoff_rate_min)
        """The common rate of all nodes."""
        self.is_sparing = True
        """Whether any node has clients."""

    def beat(self, foreground: Foreground, *, is_working: bool) -> int:
        """Return the highest rate that this node's clients can bear; 0 without clients.

        It rises only while background work is running, because only then this node sees what the work does to its
        clients.
        """
        if not foreground.has_clients:
            self._own = 0.0
            return 0
        if foreground.is_strained:
            self._own /= 2
        elif is_working:
            self._own *= GROWTH
        else:
            self._own = 0.0
        self._own = min(max(self._own, float(self._settings.handoff_rate_min)), float(self._settings.handoff_rate_max))
        return int(self._own)

    def follow(self, published_rates: list[int | None]) -> None:
        """Adopt the lowest of the rates that the nodes have published.

        None stands for a node that has not published any rate yet. It may have clients, so the minimum rate is assumed.
        """
        rate_min, rate_max = self._settings.handoff_rate_min, self._settings.handoff_rate_max
        rates = [rate_min if rate is None else rate for rate in published_rates if rate != 0]
        self.is_sparing = bool(rates)
        self.rate = float(max(min(rates, default=rate_max), rate_min))

    def pause_s(self, size: int, *, took_s: float) -> float:
        """Return how long to rest after a piece of work of `size` bytes that took `took_s` seconds."""
        return max(size / self.rate - took_s, 0.0)


class Background:
    """The pauses between the steps of all background work on this node."""

    def __init__(
        self,
        *,
        turn: Turn,
        settings: Settings,
        membership: Membership,
        live: LiveNodes,
        foreground: Foreground,
        rng: random.Random,
    ) -> None:
        """`foreground` measures how long clients wait."""
        self._turn = turn
        self._settings = settings
        self._membership = membership
        self._live = live
        self._pace = Pace(settings)
        self._rates: list[int | None] = []
        self._rates_revision = -1
        """The different rates that live nodes have published, as of this revision of membership."""
        self._rng = rng
        self._shared_at = self._limited_at = 0.0
        """When the next step of any move on this node keeps to their share of the loop, and to `handoff-rate-max`."""
        self.foreground = foreground
        self.has_worked = False
        """Whether any background work ran since the last beat."""

    def step(self, *, is_urgent: bool = False) -> Generator[Rest]:
        """Wait for an idle turn, and pause beside clients. Urgent work takes all idle turns instead."""
        began = self._turn.now
        self.has_worked = True
        yield Rest(began)
        now = self._turn.now
        if is_urgent or self._turn.is_background:
            return
        if self.pace().is_sparing and now - began < REST_PATIENCE_S:
            yield Rest(now + min(PAUSE_RATIO * (now - began), PAUSE_S_MAX))

    def rest(self, size: int, *, since: float, is_prompt: bool = True, sharers: int = 1) -> Generator[Rest]:
        """Pause after a piece of work, as `pause_s` says."""
        yield Rest(self._turn.now + self.pause_s(size, since, is_prompt=is_prompt, sharers=sharers))

    def move_rows(self) -> int:
        """Return how many rows the next step of a move should have."""
        return self.rows_within(MOVE_STEP_S, SPARING_MOVE_ROWS if self.pace().is_sparing else MOVE_ROWS)

    def rows_within(self, seconds: float, rows_max: int) -> int:
        """Return how many short rows `handoff-rate-max` allows in some time, from `MOVE_ROWS_MIN` to `rows_max`."""
        return min(max(int(seconds * self._settings.handoff_rate_max / ROW_COST_BYTES), MOVE_ROWS_MIN), rows_max)

    def rest_in_move(
        self, size: int, *, since: float, is_limited: bool = True, takes_turns: bool = False
    ) -> Generator[Pause]:
        """Pause after a step of a move that began at `since`. `size` includes `ROW_COST_BYTES` for each row.

        A node that answers passes `is_limited=False`, because the one that asks keeps to `handoff-rate-max`. This does
        not wait for an idle turn, which a busy node never has. A node that `takes_turns` with another one is idle while
        that one works, so it may use twice the share in its own turn.
        """
        self.has_worked = True
        # The time stands still during a turn, so only the next one shows how long the step took.
        yield Pause(self._turn.now)
        now = self._turn.now
        took_s = min(now - since, size / SLOWEST_STEP_RATE)
        if self.pace().is_sparing:
            share = MOVE_SHARE / 2 if takes_turns else MOVE_SHARE
            period_s = min(share * took_s, size / self.pace().rate) * self._rng.uniform(0.5, 1.5)
            self._shared_at = max(self._shared_at, since) + period_s
        until = self._shared_at
        if is_limited:
            self._limited_at = max(self._limited_at, since) + size / self._settings.handoff_rate_max
            until = max(until, self._limited_at)
        if until > now:
            yield Pause(until)

    def rest_while_spare(self, size: int, *, since: float) -> Generator[Pause]:
        """Pause after a step of a move on a node that no request waits for. Only `handoff-rate-max` limits it."""
        self.has_worked = True
        self._limited_at = max(self._limited_at, since) + size / self._settings.handoff_rate_max
        yield Pause(max(self._limited_at, self._turn.now))

    def pause_s(self, size: int, since: float, *, is_prompt: bool = True, sharers: int = 1) -> float:
        """Return how long to pause after a piece of `size` bytes that began at `since` (monotonic seconds).

        `sharers` tasks share the pace. A node that answers slowly is busy with its clients, so the pause is longer
        then. Pass `is_prompt=False` if the answer takes many turns in any case.

        The length of pauses varies. Several nodes begin such work at the same moment, when the ring changes. With equal
        pauses they would go on working at the same moments, and delay the same requests.
        """
        now = self._turn.now
        self.has_worked = True
        pause_s = self.pace().pause_s(size * sharers, took_s=now - since)
        # The transfer of a record that is longer than a piece takes time, too, and so does the way to a far node.
        round_trip_s = max(self._membership.far_peers.values(), default=0.0)
        if is_prompt and now - since > PROMPT_S * max(size / WORK_PIECE_BYTES, 1.0) + round_trip_s:
            pause_s = size * sharers / self._settings.handoff_rate_min
        return pause_s * self._rng.uniform(0.5, 1.5)

    def pace(self) -> Pace:
        """Return the common pace of all nodes that can be reached."""
        revision = self._membership.revision()
        if revision != self._rates_revision:
            self._rates_revision = revision
            self._rates = [published.decode_pace(rate) for rate in set(self._published(published.PACE))]
        self._pace.follow(self._rates)
        return self._pace

    def beat(self, *, loop_is_late: bool) -> None:
        """Once a second: publish the pace that this node's clients can bear."""
        membership = self._membership
        membership.publish(published.WORKS, int(self.has_worked))
        self.has_worked = False
        # Background work on any node slows down the clients of all nodes.
        is_working = any(self._published(published.WORKS))
        self.foreground.beat(loop_is_late=loop_is_late, is_working=is_working)
        membership.publish(published.PACE, self._pace.beat(self.foreground, is_working=is_working))

    # INFO pace_bytes_per_second: The rate that background work, such as repairs, may use at present.
    # INFO foreground_p99_usec: The recent 99th percentile of clients' latency, which sets that rate. 0 if too few.
    # INFO foreground_usual_p99_usec: The usual 99th percentile, with which the recent one is compared.
    def info(self) -> dict[str, int | str]:
        return {
            "pace_bytes_per_second": int(self.pace().rate),
            "foreground_p99_usec": self.foreground.recent_us,
            "foreground_usual_p99_usec": int(self.foreground.usual_us),
        }

    def _published(self, name: str) -> list[object]:
        return [self._membership.application_value(node, name) for node in self._live.usable()]


class Arrears:
    """The backlog of one kind of background work, such as expiry, to which client writes keep adding.

    A backlog that stays the same is worked off in steps of the minimum size, with pauses. While clients add to it, the
    steps grow and the pauses end, until the work is done `KEEPING_UP` times as fast as they add it.
    """

    def __init__(self, made_total: Callable[[], int], *, step_min: int, owed_steps: int = OWED_STEPS) -> None:
        """`made_total` counts the units of work that clients have made. With fewer `owed_steps`, steps grow sooner."""
        self._owed_steps = owed_steps
        self._made_total = made_total
        self._seen = made_total()
        self._step_min = step_min
        self.owed = 0

    def clear(self) -> None:
        """Note that nothing is left to do at present."""
        self._seen, self.owed = self._made_total(), 0

    def step_size(self) -> int:
        """Return how many units the next step should do."""
        seen, self._seen = self._seen, self._made_total()
        self.owed = min(self.owed + KEEPING_UP * (self._seen - seen), OWED_MAX)
        return self._step_min + min(self.owed // self._owed_steps, OWED_MAX // OWED_STEPS)

    def pay(self, count: int) -> None:
        self.owed = max(self.owed - count, 0)


class PeerBackoffs(Backoff):
    """The timeout for requests to one peer, which doubles after each request that times out."""

    def __init__(self, turn: Turn, first_s: float, *, factor_max: int = 32) -> None:
        """`first_s` is the timeout of a node that has always answered in time."""
        super().__init__(first_s, first_s * factor_max)
        self._turn = turn

    @property
    def factor(self) -> float:
        """The present timeout divided by the first one."""
        return self.next_s / self.first_s

    def ask(self, step: Rpc) -> Generator[Rpc, Any, Any]:
        """Ask one node with the present timeout, and double that if it does not answer in time. Raises RpcFailedError.

        A link that breaks earlier also leaves the RPC without an answer, but does not show that the node is slow.
        """
        step.timeout_s = self.next_s
        deadline = self._turn.now + self.next_s
        try:
            return (yield from ask_one(step))
        except RpcFailedError as error:
            if error.answer is None and self._turn.now >= deadline:
                self.failed()
            raise
