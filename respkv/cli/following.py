"""Runs `respkv import --follow` or `respkv export` until a signal arrives, and decides whether both sides are equal.

After the signal, the keys that have changed are copied in rounds. A round handles all changes that either side had
reported when it began. Both sides are equal when the rounds have found no difference for a while, and the numbers of
keys agree. An export without `--follow` needs no signal: it ends in the same way after its first pass.
"""

from __future__ import annotations

import math
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Final

from respkv.cli.copy_commands import TERMINAL, report_failures, sync_cluster
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, complain, progress_bar, say
from respkv.client.connection import UnreachableError
from respkv.client.redis_node import RedisNode
from respkv.client.units import show_duration
from respkv.copying.follow.follower import Follower, Plan
from respkv.copying.follow.rest import Rest
from respkv.copying.tally import Tally, show_keys
from respkv.errors import RefusedError

IDLE_S: Final = 0.05
LOOK_INTERVAL_S: Final = 1.0
RETRY_INTERVAL_S: Final = 30.0
"""How often functions and indexes are copied, and failed keys are retried."""
LINE_INTERVAL_S: Final = 10.0
QUIET_S: Final = 1.0
"""Writers count as stopped when nothing has changed for this long."""
QUIET_AFTER_WRITES_S: Final = 3.0
"""Takes the place of `QUIET_S` if the writers were still running after the signal."""
OUTAGE_S_MAX: Final = 30.0
"""How long a server is waited for after the signal. Before it, there is no limit."""
LAG_S_MAX: Final = 10.0
"""If a change waits longer than this, the user is told that the copy is falling behind."""
RECOUNTS: Final = 3
NOT_EQUAL: Final = "the two sides are not known to be equal"
UNLIMITED: Final = (
    "warning: if this process or its network stalls, the source buffers the names of changed keys without a limit. "
    "To prevent that, give the user +subscribe &__redis__:invalidate"
)
ROUNDED: Final = (
    "warning: the target has changed the last digits of long decimals in JSON documents, such as {}. "
    "It does that for every client, so these documents count as equal"
)


def run_following(origin: RedisNode, cluster: RedisNode, plan: Plan, *, is_once: bool = False) -> int:
    """Follow until SIGINT or SIGTERM, or with `is_once` until all keys are copied. Return the exit code."""
    with closing(Follower(origin, cluster, plan, TERMINAL)) as follower:
        follower.look()
        rest = Rest(follower, cluster, plan, TERMINAL)
        if plan.is_export:
            rest.refuse_conflicts()
        run = _Run(follower, rest, cluster=None if plan.is_export else cluster, is_once=is_once)
        try:
            with (
                _signals(run.on_signal, signal.SIGINT, signal.SIGTERM),
                _signals(run.on_suspension, signal.SIGTSTP),
                progress_bar("copying" if is_once else "following") as show,
            ):
                return run.run(show)
        except KeyboardInterrupt:
            complain(f"given up: {NOT_EQUAL}. To go on, run again with --replace")
            return EXIT_PROBLEM
        except RefusedError, UnreachableError:
            report_failures(run.failures(), NOT_EQUAL)
            raise


@contextmanager
def _signals(handler: Callable[[int], None], *numbers: int) -> Iterator[None]:
    before = [signal.signal(number, lambda received, _: handler(received)) for number in numbers]
    try:
        yield
    finally:
        for number, earlier in zip(numbers, before, strict=True):
            signal.signal(number, earlier)


class _Every:
    """Is due at first, and then once in an interval."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s, self._last = interval_s, -math.inf

    def is_due(self) -> bool:
        if time.monotonic() < self._last + self._interval_s:
            return False
        self._last = time.monotonic()
        return True


class _Run:
    def __init__(self, follower: Follower, rest: Rest, *, cluster: RedisNode | None, is_once: bool) -> None:
        """`cluster` is the target, if that is respkv."""
        self._cluster = cluster
        self._follower, self._rest, self._is_once = follower, rest, is_once
        self._quiet_s = follower.source.quiet_s()
        self._of_definitions = Tally("copied")
        """The failures of the last copy of functions and indexes before the signal."""
        self._of_databases = Tally("copied")
        """The databases in which only the cluster had keys at the start."""
        self._show: Callable[..., None] = lambda **_: None
        self._signal: int | None = signal.SIGTERM if is_once else None
        self._signalled_at = time.monotonic() if is_once else math.inf
        self._is_late = False
        self._unsettled_at = math.inf
        """When the source was first found unsettled after the signal."""
        self._looks, self._retries, self._lines = map(_Every, (LOOK_INTERVAL_S, RETRY_INTERVAL_S, LINE_INTERVAL_S))
        self._announced_at = -math.inf
        """`scanned_at` of the follower when the user was last told that it has caught up."""

    def on_signal(self, number: int) -> None:
        if self._signal is not None:
            raise KeyboardInterrupt
        self._signal, self._signalled_at = number, time.monotonic()

    def on_suspension(self, number: int) -> None:
        """Disconnect before Ctrl-Z stops the process. The source would buffer the names of all keys that change."""
        self._follower.source.close()
        os.kill(os.getpid(), signal.SIGSTOP)

    def run(self, show: Callable[..., None]) -> int:
        self._show = show
        addresses = ", ".join(str(node.address) for node in self._follower.source.nodes)
        say(f"copying from {addresses}" if self._is_once else f"following {addresses}")
        if not self._follower.source.limits_buffers:
            complain(UNLIMITED)
        self._patiently(lambda: self._rest.check_databases(self._of_databases))
        while self._signal is None or (self._is_once and self._follower.is_scanning):
            self._patiently(self._follow)
        if not self._is_once:
            rest = "all keys that the pass has not reached" if self._follower.is_scanning else "the rest"
            say(f"copying {rest}. Another Ctrl-C gives up")
        self._follower.retry_failed()
        self._patiently(lambda: self._round(is_watching=False))
        return self._end()

    def _patiently[T](self, work: Callable[[], T]) -> T:
        """Repeat some work until all servers answer."""
        failed_at, told = math.inf, ""
        while True:
            try:
                if told:
                    self._follower.look()
                result = work()
            except UnreachableError as error:
                failed_at = min(failed_at, time.monotonic())
                if time.monotonic() > max(failed_at, self._signalled_at) + OUTAGE_S_MAX:
                    raise
                if str(error) != told:
                    told = str(error)
                    complain(f"{told.rstrip('.')}. Trying again")
                self._show(said="waiting for a server")
                time.sleep(LOOK_INTERVAL_S)
                continue
            if told:
                say("all servers answer again")
            return result

    # --- before the signal

    def _follow(self) -> None:
        follower = self._follower
        if self._looks.is_due():
            follower.look()
        if self._retries.is_due():
            follower.retry_failed()
            self._of_definitions.begin_again()
            self._rest.copy_definitions(self._of_definitions)
        if not follower.step():
            time.sleep(IDLE_S)
        if not self._is_once:
            self._announce()
        self._show_progress()

    def _announce(self) -> None:
        """Tell the user when the copy has caught up, and when it has fallen behind."""
        follower = self._follower
        was_late, limit_s = self._is_late, LAG_S_MAX / 10 if self._is_late else LAG_S_MAX
        self._is_late = not follower.is_scanning and follower.lag_s() > limit_s
        if self._is_late:
            self._announced_at = -math.inf
            if not was_late:
                complain("warning: falling behind: the source changes faster than its keys can be copied")
        elif self._announced_at != follower.scanned_at and follower.has_reached(follower.scanned_at):
            self._announced_at = follower.scanned_at
            for tally in (self.failures(), self._of_definitions, self._of_databases):
                for line in tally.failures():
                    say(line)
            say("caught up. Stop the writers, press Ctrl-C, and wait for the result before you move the clients")

    def _show_progress(self) -> None:
        follower = self._follower
        if follower.is_scanning:
            parts = [f"{follower.scanned_count} of about {follower.source.counts().total()} keys read"]
        else:
            parts = [f"{follower.behind_s():.1f} s behind"]
        parts += [f"{follower.waiting_count} keys waiting", f"{follower.copied_count} copied"]
        said = ", ".join([*parts, *([f"{follower.failed_count} FAILED"] if follower.failed_count else [])])
        self._show(said=said)
        if self._lines.is_due() and not sys.stderr.isatty():
            say(said)

    # --- after the signal

    def _round(self, *, is_watching: bool = True) -> tuple[list[bytes], Tally]:
        """Deal with all changes until now. Return what was not equal, and what could not be copied."""
        moment = self._follower.begin_round(is_watching=is_watching)
        while not self._follower.has_reached(moment):
            self._follower.step()
            self._show_progress()
        tally = self.failures()
        definitions = self._rest.copy_definitions(tally)
        return self._follower.take_differences() + definitions, tally

    def _end(self) -> int:
        quiet_since, quiet_s, miscounts, complaints = math.inf, max(QUIET_S, self._quiet_s), 0, _Every(LINE_INTERVAL_S)
        while True:
            began = time.monotonic()
            differences, tally = self._patiently(self._round)
            if differences:
                text = f"the writers have not stopped. Still changing: {show_keys(differences, len(differences))}"
                if self._signal == signal.SIGTERM:
                    raise RefusedError(f"{text}. Stop them, or use --follow" if self._is_once else text)
                if complaints.is_due():
                    complain(f"{text}. Waiting for them")
                quiet_since, quiet_s = math.inf, max(QUIET_AFTER_WRITES_S, self._quiet_s)
            elif reason := self._follower.source.why_unsettled:
                self._unsettled_at, quiet_since = min(self._unsettled_at, began), math.inf
                if began >= self._unsettled_at + OUTAGE_S_MAX:
                    tally.fail(b"the latest writes, if any", reason)
                    return self._report(tally, {})
                if complaints.is_due():
                    complain(f"waiting for the cluster: {reason}")
            elif began < quiet_since + quiet_s:
                quiet_since = min(quiet_since, time.monotonic())
            else:
                miscounted = self._patiently(self._follower.miscounted)
                miscounts += 1
                if not miscounted or miscounts == 2 * RECOUNTS:
                    return self._report(tally, miscounted)
                if miscounts == RECOUNTS:
                    self._follower.compare_all(next(iter(miscounted.values())))
                    self._patiently(lambda: self._round(is_watching=False))
                    quiet_since = math.inf
            time.sleep(IDLE_S)

    def failures(self) -> Tally:
        tally = Tally("copied")
        for number, mirror in self._follower.mirrors.items():
            tally.enter(number)
            for name, reason in mirror.failed.items():
                tally.fail(name, reason)
        tally.enter(0)
        return tally

    def _report(self, tally: Tally, miscounted: dict[int, str]) -> int:
        source = self._follower.source
        self._patiently(lambda: self._rest.check_databases(tally))
        for number, reason in miscounted.items():
            tally.fail(b"some keys of database %d" % number, reason)
        if source.is_cut_off:
            tally.fail(b"the latest writes, if any", "the source is a replica that has lost its master")
        elif source.is_replica:
            complain("warning: the source is a replica. What it has not received from its master is not copied")
        if rounded := [each.rounded for each in self._follower.mirrors.values() if each.rounded is not None]:
            complain(ROUNDED.format(show_keys(rounded[:1], 1)))
        if self._cluster is not None:
            first = min((each.target.database for each in self._follower.mirrors.values()), default=0)
            self._patiently(partial(sync_cluster, self._cluster.in_database(first), tally))
        if tally.failed_count:
            report_failures(tally, "the two sides are not equal")
            return EXIT_PROBLEM
        pairs = [(number, mirror.target.database) for number, mirror in sorted(self._follower.mirrors.items())]
        shown = ", ".join(str(number) if number == target else f"{number} as {target}" for number, target in pairs)
        which = f"database{'s' if len(pairs) > 1 else ''} {shown}" if pairs else "the source has no keys"
        if self._rest.uncompared:
            say(self._rest.uncompared)
        took = show_duration(time.monotonic() - self._signalled_at)
        say(f"both sides are equal ({which}), {took} after the {'start' if self._is_once else 'signal'}")
        return EXIT_OK
