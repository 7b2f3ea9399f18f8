"""Change data capture: reports the keys that change on this node to the Redis streams of `dbN-change-stream`. Pure.

The promise to consumers: after any replica's copy of a matching key has changed, a later entry names the key, or says
`rescan`. Each node listens to its store, keeps the names in a `backlog`, and sends them to the leader of the streams,
whose `change_collector` appends them. Writes never wait for that. A `rescan` tells consumers to read all keys again.

The backlog has no file. From time to time, a *checkpoint* of it is written to the commit log (`BacklogNote`).

Rule 1: Every replica reports, whatever has changed its copy. A consumer may have read the key from one that was behind.
Rule 2: A node does not report the partitions that it is still copying. Their other replicas have reported those keys.
But a replica that is rebuilt in place does report, because consumers may have read its outdated copies.
Rule 3: After a crash, the backlog is the last checkpoint plus the keys that were logged after it. So a checkpoint is
written at the end of an iteration of the event loop, when the store has published its changes.
Rule 4: A checkpoint follows whenever changed records are written to RocksDB (a freeze), because the earlier log is
deleted then.
Rule 5: A flush or a new pattern causes a rescan. The checkpoint has the last of both, so a crash cannot hide them. A
node without a checkpoint has lost its log, and takes every pattern for a new one.
Rule 6: A start from a copied directory causes a rescan, and so does `respkv recover`. Both can take back keys and
entries that consumers have read, without any write. The checkpoint has the ring's epoch, which shows a recovery.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.config.change_streams import literal_prefix, patterns_in, stream_key
from respkv.config.memory import backlog_bytes_max
from respkv.config.shared_config import flush_stamps_in
from respkv.coordinator.routes import Route
from respkv.databases import DATABASES, database_of, is_hidden, shown
from respkv.errors import as_text
from respkv.moments.notes import BacklogNote, Changes, backlog_note
from respkv.node.upkeep.backlog import Backlog
from respkv.node.upkeep.change_collector import REPORT
from respkv.placement.next_ring import RECOVERY_LEAP
from respkv.resp.glob import matches
from respkv.resp.writer import OK
from respkv.storage.changes import Change
from respkv.transport.steps import Pause, Step, Steps

REPORT_BYTES_MAX: Final = 1 << 20
"""The size of one report. Here and below, names count with the memory that they take in the backlog."""
CHECKPOINT_BYTES_MAX: Final = 8 << 20
"""A node that crashes with a larger backlog causes a rescan."""
CHECKPOINT_INTERVAL_S: Final = 1.0
"""After a crash, the names of about this time are reported again."""
RETRY_S: Final = 0.25
REPORT_TIMEOUTS: Final = 3
"""How long to wait for the answer to a report, in units of `request-timeout`."""
LATE_S: Final = 10.0
"""A backlog of this age, or a sender that has failed for this long, is shown to operators."""


class _Watch:
    """The pattern of a database."""

    def __init__(self, pattern: bytes) -> None:
        self.pattern = pattern
        self._prefix = literal_prefix(pattern)
        self._is_prefix = pattern == self._prefix + b"*"

    def matches(self, name: bytes) -> bool:
        return name.startswith(self._prefix) and (self._is_prefix or matches(self.pattern, name))


class _Outage:
    """A time in which each report has failed for at least one database."""

    def __init__(self, since: float) -> None:
        self.since = since
        self.last_error = ""
        self.is_logged = False
        """Set once it has lasted `LATE_S`. Only then is its end logged too."""


class ChangeStreams:
    """A listener of the store, and the sender of its backlog."""

    def __init__(
        self, local: LocalNode, *, checkpoint: BacklogNote, logged_keys: list[bytes], has_served: Callable[[], bool]
    ) -> None:
        """`checkpoint` is the last one in the log, and `logged_keys` were written after it.

        `has_served` tells whether clients may have read keys through this node since its start.
        """
        self._local = local
        self._has_served = has_served
        self.backlog = Backlog()
        self.backlog.bytes_max = backlog_bytes_max(local.cluster.settings.memory_budget)
        self.is_on = False
        """Whether any database is watched."""
        self.needs_checkpoint = False
        """Whether this turn has to end with a checkpoint. Only `take_checkpoint` clears it."""
        self._patterns, self._flush_stamps = checkpoint.patterns, checkpoint.flush_stamps
        """The pattern and the last flush of each watched database. The rescans for them are queued or reported."""
        self._flush_stamps_at_start = flush_stamps_in(local.cluster.config)
        self._watches = _watches_of(checkpoint.patterns)
        """`_patterns`, prepared for matching and indexed by database."""
        self._was_holder = local.me in local.cluster.ring.holders
        self._epoch = checkpoint.epoch or local.cluster.ring.epoch
        """Whether this node held partitions, and the ring's epoch, at the last `follow_config`."""
        self._may_have_been_read = self._was_holder and bool(checkpoint.patterns)
        """Whether this directory may have answered reads while a stream was on. It never becomes False again."""
        self._is_sending = False
        """Whether `_send` runs. There is at most one, so at most one report is in flight."""
        self._checkpoint_at = 0.0
        """The first successful report after this time is followed by a checkpoint."""
        self._outage: _Outage | None = None
        """None if the last report has succeeded."""
        self._reported_total = 0
        self._restore(checkpoint.changes, logged_keys)

    def _restore(self, changes: Changes, logged_keys: list[bytes]) -> None:
        now = self._local.turn.now
        for database in changes.rescans:
            self.backlog.rescan(database, now)
        for database, names in changes.names.items():
            for name in names:
                self.backlog.add(database, name, now)
        for key in logged_keys:
            self._add(key, now)

    def follow_config(self) -> None:
        """Follow a change of the settings or the ring, and queue the rescans that it needs."""
        local, settings = self._local, self._local.cluster.settings
        self.backlog.bytes_max = backlog_bytes_max(settings.memory_budget)
        # Until it has the shared config, a node only knows the directives of its own file.
        patterns = patterns_in(settings) if local.cluster.config.settings else {}
        stamps = {each: stamp for each, stamp in flush_stamps_in(local.cluster.config).items() if each in patterns}
        if (patterns, stamps) != (self._patterns, self._flush_stamps):
            for database in range(DATABASES):
                if database not in patterns:
                    self.backlog.forget(database)
                elif self._needs_rescan(database, patterns[database], stamps.get(database)):
                    self.backlog.rescan(database, local.turn.now)
            self._patterns, self._flush_stamps, self._watches = patterns, stamps, _watches_of(patterns)
            self.needs_checkpoint = True
        if self._has_recovered():
            self._rescan_all()
        if self._epoch != local.cluster.ring.epoch:
            self._epoch, self.needs_checkpoint = local.cluster.ring.epoch, self.needs_checkpoint or bool(patterns)
        self._was_holder = local.me in local.cluster.ring.holders
        self._may_have_been_read = self._may_have_been_read or (self._has_served() and not local.replica.rebuilding)
        if bool(patterns) != self.is_on:
            self.is_on = bool(patterns)
            (local.store.feed.add if patterns else local.store.feed.remove)(self)
        self._start()

    def _has_recovered(self) -> bool:
        """Return whether `respkv recover` has replaced the ring. Only that makes the epoch leap."""
        return self._was_holder and self._local.cluster.ring.epoch >= self._epoch + RECOVERY_LEAP

    def note_copy(self) -> None:
        """Note that this node has started from a copied or adopted directory."""
        self._rescan_all()
        self._start()

    def _rescan_all(self) -> None:
        for database in self._patterns:
            self.backlog.rescan(database, self._local.turn.now)
            self.needs_checkpoint = True

    def _needs_rescan(self, database: int, pattern: bytes, flush_stamp: bytes | None) -> bool:
        """Return whether a database was flushed, or has a new pattern while this node already held partitions."""
        if pattern != self._patterns.get(database):
            return self._was_holder
        noted = self._flush_stamps.get(database)
        # The nodes that were up have reported a flush that this one has missed. Only its own clients could have seen
        # the flushed keys since.
        was_down = noted == self._flush_stamps_at_start.get(database) and not self._has_served()
        return flush_stamp != noted and not was_down

    # --- listening

    def on_changes(self, changes: list[Change]) -> None:
        routes, now = self._local.table.routes, self._local.turn.now
        for partition, key, record in changes:
            # Without a record, the store has dropped a tombstone, or the copy of another node.
            if len(record) and (partition >= len(routes) or self._reports(routes[partition])):
                self._add(key, now)
        self._start()

    def _reports(self, route: Route) -> bool:
        """Return whether consumers can read this node's copy of a partition, or could before its rebuild began."""
        self._may_have_been_read = self._may_have_been_read or route.local_confirms
        return route.local_confirms or (self._may_have_been_read and self._local.me in route.primary_set)

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        """Do nothing, because `follow_config` sees each flush."""

    def _add(self, key: bytes, now: float) -> None:
        database = database_of(key)
        watch = self._watches[database]
        if watch is not None and not is_hidden(key):
            name = shown(key)
            if watch.matches(name):
                self.backlog.add(database, name, now)

    def note_expired(self, key: bytes) -> None:
        """Report a key that has expired, or whose elements have, although its record stays as it is."""
        if self.is_on:
            self._add(key, self._local.turn.now)
            self._start()

    # --- nodes that leave

    def take_over(self, changes: Changes, database: int) -> bool:
        """Take over what a node that has left could not report of a database. Returns whether it is watched here."""
        if database not in self._patterns:
            return False
        now = self._local.turn.now
        if database in changes.rescans:
            self.backlog.rescan(database, now)
        for name in changes.names.get(database, ()):
            self.backlog.add(database, name, now)
        self.needs_checkpoint = True
        self._start()
        return True

    def has_left_with_backlog(self) -> bool:
        """Return whether this node has changes to report, but no partitions, so that it may never start again."""
        return self._is_sending and self._local.me not in self._local.cluster.ring.holders

    # --- checkpoints

    def note_freeze(self) -> None:
        """Ask for a checkpoint, because the part of the log that has the last one will be deleted."""
        self.needs_checkpoint = self.needs_checkpoint or self.is_on

    def take_checkpoint(self) -> tuple[int, bytes]:
        """Return a checkpoint for the log. It must be the last record of its turn."""
        store = self._local.store
        if store.feed.has_notes():
            store.publish_changes()
        self.needs_checkpoint, self._checkpoint_at = False, self._local.turn.now + CHECKPOINT_INTERVAL_S
        changes = self.backlog.summary(CHECKPOINT_BYTES_MAX)
        return backlog_note(BacklogNote(changes, self._patterns, self._flush_stamps, self._epoch))

    # --- sending

    def _start(self, pause_s: float = 0.0) -> None:
        if not self._is_sending and self.backlog.is_waiting():
            self._is_sending = True
            self._local.operations.start(self._send(pause_s), on_done=self._on_ended)

    def _on_ended(self, reply: bytes) -> None:
        """Start again after an exception, which would otherwise leave the streams silent."""
        self._is_sending = False
        if reply != OK:
            self._end_report(dict.fromkeys(self._patterns, as_text(reply[1:].strip())))
            self._start(RETRY_S)

    def _send(self, pause_s: float) -> Steps:
        turn = self._local.turn
        # The store may be publishing its changes, and nothing may write to it meanwhile.
        yield Pause(turn.now + pause_s)
        while self.backlog.is_waiting():
            changes = self.backlog.take(REPORT_BYTES_MAX)
            errors = yield from self._report(changes)
            self._end_report(errors)
            if errors:
                yield Pause(turn.now + RETRY_S)
        return OK

    def _report(self, changes: Changes) -> Generator[Step, Any, dict[int, str]]:
        """Send changes to the leader of the streams, and return the error for each database that has failed."""
        local, databases = self._local, [*changes.names, *changes.rescans]
        home, leaders = local.cluster.settings.change_stream_database, local.table.first_live
        partition = local.store.layout.first(home)
        if not databases:
            return {}
        if partition >= len(leaders) or leaders[partition] not in local.cluster.ring.places:
            return dict.fromkeys(databases, f"database {home} has no leader")
        leader, patterns = leaders[partition], {each: self._patterns[each] for each in changes.rescans}
        timeout_s = REPORT_TIMEOUTS * local.coordinator.request_timeout_s
        answers = yield from REPORT.ask([leader], (changes.names, patterns), timeout_s=timeout_s)
        if (answer := answers.good.get(leader)) is not None:
            return {each: answer[each] for each in databases if each in answer}
        error = f"node {leader[:8]} does not answer" if answers.missing else as_text(answers.errors[leader][1:].strip())
        return dict.fromkeys(databases, error)

    def _end_report(self, errors: dict[int, str]) -> None:
        """Drop the reported changes from the backlog, except those of databases with `errors`."""
        turn, backlog, sent = self._local.turn, self.backlog, self.backlog.sent or Changes()
        backlog.end_report(failed=[each for each in errors if each in self._patterns])
        self._reported_total += sum([len(names) for each, names in sent.names.items() if each not in errors])
        if not errors:
            if self._outage is not None and self._outage.is_logged:
                turn.events.append(("notice", "the change streams take this node's reports again"))
            self._outage = None
            # Without a checkpoint, the next start would repeat the rescan, and all names since the last one.
            is_due = turn.now >= self._checkpoint_at and backlog.size_bytes <= REPORT_BYTES_MAX
            self.needs_checkpoint = self.needs_checkpoint or is_due or bool(sent.rescans)
            return
        outage = self._outage = self._outage or _Outage(turn.now)
        error = outage.last_error = f"db{min(errors)}: {errors[min(errors)]}"
        if self.stalled_s() >= LATE_S and not outage.is_logged:
            outage.is_logged = True
            said = f"cannot report to the change streams ({error}). This node keeps the names, and tries again"
            turn.events.append(("warning", said))

    # --- for operators

    def stalled_s(self) -> float:
        """Return for how long reports have been failing."""
        has_work = self.backlog.is_waiting() or self.backlog.sent is not None
        return self._local.turn.now - self._outage.since if self._outage is not None and has_work else 0.0

    # INFO change_stream_database: The database that holds the change streams.
    # INFO change_stream_keys: The names of the configured change streams, separated by commas.
    # INFO change_stream_backlog_names: Names of changed keys that this node has not reported to their streams yet.
    # INFO change_stream_backlog_bytes: Memory of the names that are not reported yet.
    # INFO change_stream_backlog_age_ms: The age of the oldest change that is not reported yet. An upper bound.
    # INFO change_stream_stalled_ms: For how long this node's reports to change streams have been failing.
    # INFO change_stream_last_error: Why the reports to change streams fail, or empty.
    # INFO change_stream_reported_names: Names of changed keys reported so far.
    # INFO change_stream_rescans: Times so far that this node told the consumers of a stream to scan again.
    def figures(self) -> dict[str, int | str]:
        """Return the fields for INFO."""
        backlog = self.backlog
        error = self._outage.last_error if self._outage is not None and self.stalled_s() else ""
        return {
            "change_stream_database": self._local.cluster.settings.change_stream_database,
            "change_stream_keys": ",".join([stream_key(each).decode() for each in self._patterns]),
            "change_stream_backlog_names": backlog.names_count(),
            "change_stream_backlog_bytes": backlog.size_bytes,
            "change_stream_backlog_age_ms": round(1000 * backlog.age_s(self._local.turn.now)),
            "change_stream_stalled_ms": round(1000 * self.stalled_s()),
            "change_stream_last_error": " ".join(error.split()),
            "change_stream_reported_names": self._reported_total,
            "change_stream_rescans": backlog.rescans_total,
        }


def _watches_of(patterns: dict[int, bytes]) -> list[_Watch | None]:
    return [_Watch(patterns[each]) if each in patterns else None for each in range(DATABASES)]
