"""Decides which keys are copied or compared next, and when all have to be compared again.

`Follower` works through two *backlogs*, the names of the keys that changed in the source and in the cluster, and
through a *pass*, a scan of all keys.

Rule 1: A key that was written is compared afterwards, unless it is waiting to be copied again.
Rule 2: A gap in either backlog restarts the pass over all keys, on both sides.
Rule 3: Nothing is written into a database that had keys of its own, unless the user has allowed it.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from respkv.client.redis_node import RedisNode
from respkv.copying.follow.changes import Backlog
from respkv.copying.follow.cluster_source import LiveCluster
from respkv.copying.follow.mirror import Mirror
from respkv.copying.follow.source import LiveSource, Selection
from respkv.copying.follow.target import watched
from respkv.copying.redis_databases import check_target, show_databases
from respkv.copying.reporter import Reporter
from respkv.errors import RefusedError

BATCH_NAMES: Final = 2000
PASS_AHEAD_NAMES: Final = 10 * BATCH_NAMES
"""The pass pauses while this many names are waiting."""
ECHO_S: Final = 0.2
"""Each replica reports a written key. The comparison waits this long, so that one covers all those reports."""
REST_FACTOR: Final = 10
"""After its copy, a large key *rests* this many times as long as the copy took, so that it cannot starve others."""
FAILED_REST_S: Final = 5.0
"""A key that cannot be copied rests too. Measuring a large document at each of its changes would slow the source."""
COPIES_MAX: Final = 3
"""How many times a key is copied if it keeps differing, although the source has reported no change."""
FAILED_MAX: Final = 100_000
DIFFERENCES_MAX: Final = 10_000
KEEPS_DIFFERING: Final = (
    "it differs after each copy. Does {} evict it or store it differently, or does a client write it there?"
)
UNTRACKED: Final = (
    "warning: the target does not report changed keys ({}). So all keys are compared again at the end, "
    "and no other client may write there during that time"
)


@dataclass(frozen=True, slots=True)
class Plan:
    """What the user has asked for."""

    selection: Selection
    database: int | None
    """The one database of the source that is copied."""
    into: int | None
    may_replace: bool
    may_replace_all: bool
    """Whether to delete the databases, libraries and indexes that only the cluster has."""
    has_definitions: bool
    """Whether functions and search indexes are copied."""
    advice: str
    """How to copy one database into another."""
    is_export: bool = False
    """Whether the source is the cluster, and `cluster` in this package stands for the server in the URL."""

    @property
    def is_whole_server(self) -> bool:
        """Whether all databases are followed, and keep their numbers."""
        return self.database is None and self.into is None


class Follower:
    """Works through the two backlogs, and through the pass over all keys."""

    def __init__(self, origin: RedisNode, cluster: RedisNode, plan: Plan, reporter: Reporter) -> None:
        self._cluster, self._plan, self._reporter = cluster, plan, reporter
        self._changed, self._unchecked = Backlog(), Backlog()
        """The keys to copy, and those to compare."""
        self.source = (
            LiveCluster(origin, self._changed, plan.selection, database=plan.database, reporter=reporter)
            if plan.is_export
            else LiveSource(origin, self._changed, plan.selection)
        )
        self._target = watched(cluster, self._unchecked, plan.selection)
        self._has_looked = False
        self.mirrors: dict[int, Mirror] = {}
        self._unscanned: dict[int, bool] = {}
        """The databases that the pass has yet to finish, and whether the cluster has none of their keys."""
        self._scan: Iterator[None] | None = None
        self._resting: dict[bytes, float] = {}
        """The keys that rest (see `REST_FACTOR`), each with the time from which it may be copied again."""
        self._copies: Counter[tuple[int, bytes]] = Counter()
        self._unnamed: object = None
        """`unnamed_changes` of both sides when all streams were last equal."""
        self._is_ending = False
        self._differences: list[bytes] | None = None
        self.scanned_at = 0.0
        self.scanned_count = 0
        self.copied_count = 0

    def close(self) -> None:
        self.source.close()
        self._target.close()

    # --- progress

    @property
    def is_scanning(self) -> bool:
        return bool(self._unscanned)

    @property
    def waiting_count(self) -> int:
        return len(self._changed) + len(self._unchecked)

    @property
    def failed_count(self) -> int:
        return sum(len(mirror.failed) for mirror in self.mirrors.values())

    def behind_s(self) -> float:
        """Return the age of the oldest change that has not been copied."""
        return max(time.monotonic() - self._changed.oldest(), 0)

    def lag_s(self) -> float:
        """Like `behind_s`, but without the keys that rest."""
        return max(time.monotonic() - self._changed.oldest(skipped=self._resting), 0)

    def has_reached(self, moment: float) -> bool:
        """Return whether all keys that waited at a moment are done, except for those that rest."""
        oldest = min(self._changed.oldest(skipped=self._resting), self._unchecked.oldest())
        has_gap = self._changed.has_gap or self._unchecked.has_gap
        return not self._unscanned and not has_gap and oldest > max(moment, self.scanned_at)

    # --- following

    def look(self) -> None:
        """Renew lost connections, and find new masters and databases."""
        self.source.look(is_ending=self._is_ending)
        self._target.look()
        if not self._has_looked:
            if self._target.refusal:
                self._reporter.complain(UNTRACKED.format(self._target.refusal))
            self._has_looked, self._unnamed = True, self._unnamed_changes()
        for number, target in self._new_databases().items():
            self._add_mirror(number, target)
        self._close_gaps()

    def _unnamed_changes(self) -> object:
        return self.source.unnamed_changes(), self._target.unnamed_changes()

    def step(self) -> bool:
        """Scan, copy and compare one batch each, and return whether there was any."""
        self._close_gaps()
        now = time.monotonic()
        self._resting = {name: end for name, end in self._resting.items() if end > now}
        has_scanned = bool(self._unscanned) and self.waiting_count < PASS_AHEAD_NAMES + len(self._resting)
        if has_scanned:
            self._scan_on()
        with self._changed.taken(BATCH_NAMES, skipped=self._resting) as changed:
            self._copy_changed(changed)
        with self._unchecked.taken(2 * BATCH_NAMES, until=math.inf if self._is_ending else now - ECHO_S) as unchecked:
            self._compare([name for name in unchecked if self._is_ending or name not in self._changed])
        if self.failed_count > FAILED_MAX:
            raise RefusedError(f"more than {FAILED_MAX} keys cannot be copied")
        return bool(has_scanned or changed or unchecked)

    def retry_failed(self) -> None:
        for mirror in self.mirrors.values():
            self._changed.add(mirror.failed)

    def _copy_changed(self, names: list[bytes]) -> None:
        for mirror in self.mirrors.values() if names else ():
            for name in names if self._copies else ():
                self._copies.pop((mirror.database, name), None)
            if self._differences is not None:
                # The source also reports keys that expire or move to another master. Count only real differences.
                self._note_differences(mirror.differing(names))
            self._copy(mirror, names)

    def _copy(self, mirror: Mirror, names: list[bytes]) -> None:
        written, now = mirror.copy(names), time.monotonic()
        self._unchecked.add(written)
        self.copied_count += len(written)
        if not self._is_ending:
            self._resting |= {name: now + REST_FACTOR * took_s for name, took_s in written.items() if took_s}
            self._resting |= {name: now + FAILED_REST_S for name in names if name in mirror.failed}

    def _compare(self, names: list[bytes]) -> None:
        for mirror in self.mirrors.values() if names else ():
            differing = self._differing(mirror, names)
            left = differing
            while again := [name for name in left if name not in self._changed and self._may_copy(mirror, name)]:
                self._copy(mirror, again)
                # At the end, a key that no copy makes equal must fail now, or it would count as the work of a writer.
                # Streams are exempt, because their consumers are writers that the source does not report.
                left = self._differing(mirror, [*set(again) - mirror.streams]) if self._is_ending else set()
            self._note_differences(name for name in differing if name not in mirror.failed)

    def _differing(self, mirror: Mirror, names: list[bytes]) -> set[bytes]:
        """Compare keys, and forget the earlier copies of those that are equal."""
        compared = [name for name in names if name not in mirror.failed]
        differing = set(mirror.differing(compared)) if compared else set()
        for name in compared if self._copies else ():
            if name not in differing:
                self._copies.pop((mirror.database, name), None)
        return differing

    def _may_copy(self, mirror: Mirror, name: bytes) -> bool:
        """Count another copy of a key that differs, and give up after the last."""
        self._copies[mirror.database, name] += 1
        is_consumed = name in mirror.streams and not self._is_ending
        if self._copies[mirror.database, name] <= (1 if is_consumed else COPIES_MAX):
            return True
        del self._copies[mirror.database, name]
        if is_consumed:
            self._unnamed = None
        else:
            mirror.give_up(name, KEEPS_DIFFERING.format(self._cluster.called))
        return False

    # --- databases

    def targets(self) -> dict[int, int] | None:
        """Return the database of the cluster for each that is followed, or None if all keep their numbers."""
        if self._plan.is_whole_server:
            return None
        return {number: mirror.target.database for number, mirror in self.mirrors.items()}

    def _new_databases(self) -> dict[int, int]:
        """Return the databases that are not followed yet, each with the one that gets its keys."""
        plan, counts = self._plan, self.source.counts()
        if plan.database is not None:
            return {} if self.mirrors else {plan.database: plan.into or 0}
        if plan.into is not None and len(numbers := {*counts, *self.mirrors}) > 1:
            shown = show_databases({number: counts[number] for number in numbers})
            raise RefusedError(f"the source uses these databases: {shown}, and --into takes one. {plan.advice}")
        new = sorted(counts.keys() - self.mirrors.keys())
        return {number: number if plan.into is None else plan.into for number in new}

    def _add_mirror(self, number: int, target: int) -> None:
        outcome = f"database {number} cannot be followed" if self.copied_count else "nothing was written"
        check_target(self._cluster, [target], advice=self._plan.advice, outcome=outcome)
        mirror = Mirror(
            self.source, number, self._cluster.in_database(target), self._plan.selection, reporter=self._reporter
        )
        is_empty = not any(mirror.scan_cluster())
        if not is_empty and not self._plan.may_replace:
            which = "keys" if self._plan.selection.is_everything else "keys with such names"
            raise RefusedError(
                f"{outcome}, because database {target} of {self._cluster.called} has {which}. "
                "With --replace, they are made equal to the source, and those that it lacks are deleted"
            )
        self.mirrors[number], self._unscanned[number] = mirror, is_empty

    # --- the pass over all keys

    def compare_all(self, reason: str) -> None:
        self._reporter.say(f"{reason}: comparing all keys again")
        self._unscanned, self._scan, self.scanned_count = dict.fromkeys(self.mirrors, False), None, 0
        self.scanned_at = time.monotonic()

    def _close_gaps(self) -> None:
        if gaps := [gap for backlog in (self._changed, self._unchecked) if (gap := backlog.take_gap())]:
            self.compare_all(gaps[0])

    def _scan_on(self) -> None:
        # After an error the database is scanned anew.
        scan, self._scan = self._scan or self._scan_database(next(iter(self._unscanned))), None
        for _ in scan:
            self._scan = scan
            break
        self.scanned_at = time.monotonic()

    def _scan_database(self, number: int) -> Iterator[None]:
        """Add the names of both sides to the backlogs, and yield after each few."""
        mirror, is_empty, moves_count = self.mirrors[number], self._unscanned[number], self.source.moves_count
        self._unscanned[number] = False
        for names in self.source.scan(number):
            (self._changed if is_empty else self._unchecked).add(names)
            self.scanned_count += len(names)
            yield
        self.source.look()
        if self.source.moves_count != moves_count:
            # A whole slot can move without its keys being reported, to a master that had been scanned.
            self._reporter.say("slots of the source have moved during the pass: comparing all keys again")
            self.scanned_count = 0
            return
        while not is_empty:
            moves_count = self._target.moves_count
            for names in mirror.scan_cluster():
                self._unchecked.add(self.source.locate(number, names).absent if names else ())
                yield
            self._target.look()
            if self._target.moves_count == moves_count:
                break
        del self._unscanned[number]

    # --- the end

    def begin_round(self, *, is_watching: bool) -> float:
        """Collect all changes until now, and return the moment for `has_reached`. From now on no key rests.

        With `is_watching`, `take_differences` will tell which keys were not equal.
        """
        if self._target.refusal and not self._is_ending:
            self.compare_all("the target does not report changed keys")
        self._is_ending, self._resting, began = True, {}, time.monotonic()
        self._differences = (self._differences or []) if is_watching else None
        self.look()
        self.source.wait_until_heard(began)
        self._target.wait_until_heard(began)
        if self._unnamed != (unnamed := self._unnamed_changes()):
            self._unnamed = unnamed
            self._compare_streams()
        self._close_gaps()
        return time.monotonic()

    def _note_differences(self, names: Iterable[bytes]) -> None:
        if self._differences is not None and len(self._differences) < DIFFERENCES_MAX:
            self._differences += names

    def take_differences(self) -> list[bytes]:
        found, self._differences = self._differences or [], None
        return list(dict.fromkeys(found))

    def _compare_streams(self) -> None:
        self._copies.clear()
        if not all(mirror.knows_all_streams for mirror in self.mirrors.values()):
            self.compare_all("consumers were active, and there are too many streams to remember")
        for mirror in self.mirrors.values():
            self._unchecked.add(mirror.streams)

    def miscounted(self) -> dict[int, str]:
        """Return the databases whose numbers of keys differ. The numbers of a Redis are from the last `look`."""
        found: dict[int, str] = {}
        for number, mirror in self.mirrors.items() if self._plan.selection.is_everything else ():
            least, count = self._target.count_range(mirror.target.database)
            source_least, source_count = (each - len(mirror.skipped) for each in self.source.count_range(number))
            if not mirror.failed and (count < source_least or source_count < least):
                found[number] = f"the source counts {source_count} keys, and {self._cluster.called} {count}"
        return found
