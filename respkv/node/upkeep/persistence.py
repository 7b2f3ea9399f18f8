"""Decides what each turn of the event loop writes to the disk, and slows writers down if the disk is behind. Pure.

The writes are commit log records, syncs of the log, and *freezes*, which write the changed records from memory to
RocksDB (the *tables*) so that the older log can be deleted.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from respkv.config.memory import hold_margin_bytes, refusal_margin_bytes
from respkv.config.settings import Settings
from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.replica import Replica
from respkv.metrics import NodeStatistics
from respkv.moments.recorder import Recorder
from respkv.node.turns import Departures
from respkv.node.upkeep.unloading import RecordsLimit, Unloading
from respkv.repair.hints.checkpoints import Checkpoints
from respkv.storage import collection_freeze, store_unloading
from respkv.storage.hints import HintBook

SYNC_INTERVAL_S: Final = 1.0
"""For `appendfsync everysec`."""
FREEZE_NOW: Final = 1 << 60
MEMTABLES_IN_MEMORY: Final = 8
"""With `maxmemory`, each freeze writes this fraction of it to the tables, but at least `MEMTABLE_BYTES_MIN`."""
MEMTABLE_BYTES_MIN: Final = 1 << 20
LOGS_IN_ROOM: Final = 8
"""On a small disk, a freeze begins when the log is this fraction of the space that writes may still take. Each byte of
the log takes three of that space, because twice its size is reserved, and the log goes on growing during the freeze."""
SHORT_LOG_BYTES: Final = 1 << 20
"""A start replays this much log in a fraction of a second."""
STALL_S: Final = 10.0
"""Writers are refused once they have waited for this long while the freeze has not written a row."""
LOADS_KEYS_MAX: Final = 8192
LOADS_BYTES_MAX: Final = 4 << 20
"""Writers wait while the load queue has more keys or bytes. A bulk load would fill it, and then be refused."""
LOADS_PATIENCE_S: Final = 1.0
"""Writers continue if the load queue has not shrunk for this long, because the disk hangs or readers keep it busy."""
READS_BYTES_MAX: Final = 16 << 20
"""Loads slow down while reads that wait for other replicas hold more than this in long values."""
PACE_INTERVAL_S: Final = 0.002
PACE_RATIO: Final = 2
"""While memory is nearly full, a freeze writes this many rows for each key that clients change meanwhile."""
NEARLY_FULL_SHARE: Final = 8
"""Memory is nearly full when less than this part of `maxmemory` is free."""
UNSTORED_SHARE: Final = 4
"""A freeze begins when changed sections take this part of a memory that is nearly full."""
DELETE_INTERVAL_S: Final = 10.0
"""A freeze also begins within this time after a large collection was deleted, so that its disk space is freed."""
REMOVED_BYTES_MIN: Final = 8 << 20
REMOVED_SHARE: Final = 8
"""It also begins when the names of removed keys take more than `REMOVED_BYTES_MIN`, and more than this part of the
records' memory. A freeze may have to write all records, so a fixed limit would cost a large node too much."""
REMOVED_BYTES_PER_TOMBSTONE: Final = 200
"""The names may also take this much for each tombstone that is not purged yet. An early freeze writes these tombstones
only for the next one to delete them. Without this allowance, short-lived keys cost a fifth more CPU time."""
FULL_FREEZE_INTERVAL_S: Final = 5.0
"""While the disk is full, changes wait at most this long for a freeze."""
FULL_LOG_BYTES: Final = 64 << 10
"""While the disk is full, a log above this size is frozen and deleted even if no key has changed. Such a log holds
only hints, or writes that were logged again because they were unconfirmed at the last freeze."""
RECLAIM_S: Final = 30.0
"""Space is reclaimed for this long after the disk was last full. The first deletions already end that state, and the
space of the others would stay in use until their tombstones are purged."""
ALL_ROWS: Final = 1 << 60
PACK_INTERVAL_S: Final = 5.0
"""Collections that were not used for so long are packed."""
CELLS_PACKED_PER_TURN: Final = 2000
"""Packing them takes about 0.3 ms."""
PACK_PAUSE_S: Final = 0.005
"""How long to wait between two such turns."""
COUNT_INTERVAL_S: Final = 0.2
FULL: Final = "the disk is nearly full (min-free-disk)"
STALLED: Final = "the disk is stalled, and unwritten data fills memory far beyond maxmemory"


def memtable_bytes(settings: Settings) -> int:
    """Return how much log is written before memory is frozen and written to the tables."""
    if not settings.memory_budget:
        return settings.memtable_size
    return min(settings.memtable_size, max(settings.memory_budget // MEMTABLES_IN_MEMORY, MEMTABLE_BYTES_MIN))


class Persistence:
    """Keeps the log short and the memory within its limit."""

    def __init__(
        self,
        *,
        coordinator: Coordinator,
        hints: HintBook,
        settings: Settings,
        statistics: NodeStatistics,
        recorder: Recorder,
        want_pages: Callable[[], object],
    ) -> None:
        """`want_pages` begins the switch to the format in which large collections can leave memory."""
        self._coordinator = coordinator
        self._recorder = recorder
        self._want_pages = want_pages
        self._turn = coordinator.turn
        self._settings = settings
        self._store = coordinator.store
        self._store.discards.begin()
        self._hints = hints
        self._load_queue = coordinator.load_queue
        self._writes = coordinator.writes
        self._request_stats = coordinator.request_stats
        self.limit = RecordsLimit(coordinator.store, hints=hints, settings=settings)
        self._unloading = Unloading(coordinator, limit=self.limit, settings=settings, statistics=statistics)
        self._checkpoints = Checkpoints(coordinator.turn.now)
        self._log_bytes = 0
        """Bytes that were logged since the last freeze."""
        self._segment_bytes = 0
        """The same, but including what each freeze causes to be logged again."""
        self._log_bytes_max = FREEZE_NOW
        """How long the free disk space allows the log to be."""
        self.appends_count = 0
        """How many turns have written to the log."""
        self._is_unsynced = False
        self._next_sync = coordinator.turn.now
        self._pack_at = coordinator.turn.now
        self._is_packing = False
        self._count_at = coordinator.turn.now
        """When to check again whether memory is full of changes."""
        self._delete_at = coordinator.turn.now + DELETE_INTERVAL_S
        """When to check again whether deleted keys take enough disk space or memory for a freeze."""
        self._least_bytes = 0
        """The least memory that records have taken since the load queue was empty."""
        self._must_log = False
        """Whether the next turn has something to log even if nothing arrives."""

    def freeze_soon(self) -> None:
        """Write what memory holds to the tables as soon as possible, so that older log segments can be deleted."""
        self._log_bytes = FREEZE_NOW

    def on_free_disk(self, free_bytes: int) -> None:
        room_bytes = free_bytes - self._settings.min_free_disk
        self._log_bytes_max = max(room_bytes // LOGS_IN_ROOM, MEMTABLE_BYTES_MIN)

    def _is_log_full(self) -> bool:
        return self._log_bytes > min(memtable_bytes(self._settings), self._log_bytes_max)

    def has_long_log(self) -> bool:
        """Return whether a freeze would make the next start much quicker."""
        return self._log_bytes > min(memtable_bytes(self._settings) // 2, SHORT_LOG_BYTES)

    def can_free_disk(self) -> bool:
        """Return whether a freeze may free disk space."""
        return self._segment_bytes > FULL_LOG_BYTES or self._store.dirty.count() > 0

    def hurry(self) -> bool:
        """Let the present freeze go on without rests. Returns whether there is one, or one is about to begin."""
        freeze = self._store.frozen
        if freeze is not None:
            freeze.rows_due = ALL_ROWS
        return freeze is not None or self._is_log_full()

    def count_replayed(self, log_bytes: int) -> None:
        """Count the log that the node has started with.

        Its records cannot leave memory, nor can it be deleted, before a freeze.
        """
        self._log_bytes += log_bytes

    def next_due(self) -> float:
        if self._must_log:
            return self._turn.now
        due = min(self._pack_at if self._is_packing else math.inf, self._unloading.next_due())
        return min(due, self._load_queue.next_due())

    def log_note(self, note: tuple[int, bytes]) -> None:
        """Log a note that each freeze causes again. It must not count as a reason for the next freeze."""
        self._turn.log.append(note)
        self._log_bytes -= _size([note])

    def depart(self, out: Departures) -> None:
        turn = self._turn
        if self._must_log:
            # The freeze of the last turn began a new segment and lets the older ones be deleted. Unconfirmed writes
            # must stay in the log.
            self._must_log = False
            unconfirmed = self._writes.unconfirmed()
            turn.log += unconfirmed
            # The tables have these records, so they are no reason for the next freeze.
            self._log_bytes -= _size(unconfirmed)
        if self._store.discards.has_any:
            turn.log = self._store.discards.corrected(turn.log, self._store.get_whole)
        if turn.log:
            self._checkpoints.wrote()
        if turn.now >= self._checkpoints.due:
            turn.log += self._checkpoints.tick(
                now=turn.now, turn_number=turn.number, oldest_in_flight=self._writes.oldest_turn()
            )
        if self._recorder.users_count:
            turn.log = self._recorder.with_notes(turn.log)
        if turn.log:
            out.log, turn.log = turn.log, []
            size = _size(out.log)
            self._log_bytes += size
            self._segment_bytes += size
            self._is_unsynced = True
            self.appends_count += 1
        self._sync(out)
        budget = self._settings.memory_budget
        self._freeze(out, has_budget=budget > 0)
        self._unload(budget)
        self._load_queue.end_turn(turn.now, is_crowded=budget > 0 and self._is_crowded())

    def _is_crowded(self) -> bool:
        """Return whether so many records could not be unloaded yet that further loads have to slow down."""
        store, maxmemory = self._store, self._settings.memory_budget
        if store.residency.resident:
            return False
        used_bytes, limit = store.used_bytes, max(self.limit.bytes_max(), store.elements.pinned_bytes())
        self._least_bytes = min(self._least_bytes, used_bytes) if self._load_queue.keys_waiting else used_bytes
        if store.frozen is None:
            # Waiting requests keep those of their keys that were in memory already. Only further loads release them.
            limit = max(limit, self._least_bytes)
        return used_bytes > limit + hold_margin_bytes(maxmemory) or self._request_stats.long_bytes > READS_BYTES_MAX

    def _sync(self, out: Departures) -> None:
        turn, policy = self._turn, self._settings.appendfsync
        # The archive gets only what is synced.
        is_regular = policy == "everysec" or self._recorder.users_count > 0
        is_time = self._is_unsynced and is_regular and turn.now >= self._next_sync
        if is_time or turn.is_awaited() or (turn.sync_each_turn and out.log):
            out.sync = turn.number
        if is_time:
            self._next_sync = turn.now + SYNC_INTERVAL_S
            self._is_unsynced = False

    def _freeze(self, out: Departures, *, has_budget: bool) -> None:
        store = self._store
        # A node that has lost its ring does not know `ring-size` yet, and so not the partitions of its rows.
        has_ring = self._coordinator.table.ring.epoch > 0
        if (
            has_ring
            and store.frozen is None
            and (
                (self._log_bytes > 0 and self._is_log_full())
                or (has_budget and (self._is_full_of_sections() or self._is_full_of_changes()))
                or (self._turn.now >= self._delete_at and self._has_space_to_free())
            )
        ):
            self._log_bytes = self._segment_bytes = 0
            out.freeze = store.freeze(self._hints.changes())
            self._must_log = True
            self._recorder.note_clocks()

    def _is_full_of_sections(self) -> bool:
        """Return whether changed sections take much of a memory that is nearly full. The log is no measure for them."""
        store = self._store
        if store.elements.unstored_bytes < MEMTABLE_BYTES_MIN or not self._settings.memory_budget:
            return False
        limit = self.limit.bytes_max()
        is_nearly_full = store.used_bytes > limit - limit // NEARLY_FULL_SHARE
        return is_nearly_full and store.elements.unstored_bytes > limit // UNSTORED_SHARE

    def _has_space_to_free(self) -> bool:
        """Return whether a freeze would free many names of removed keys, or the rows of deleted large collections."""
        store, self._delete_at = self._store, self._turn.now + DELETE_INTERVAL_S
        removed_bytes_max = max(
            REMOVED_BYTES_MIN,
            store.used_bytes // REMOVED_SHARE,
            store.key_counts.reapable_count * REMOVED_BYTES_PER_TOMBSTONE,
        )
        return store.dirty.removed_bytes > removed_bytes_max or collection_freeze.has_rows_to_delete(store.elements)

    def _limit_sections(self, maxmemory: int) -> None:
        """Tell the section cache what the next turn may read."""
        store, elements = self._store, self._store.elements
        if not elements.stored.is_paging:
            if 0 < maxmemory < 2 * elements.large_bytes:
                self._want_pages()
            elements.cache.end_turn(bytes_max=elements.cache.bytes_max, is_behind=False)
            return
        is_behind = False
        if store.frozen is not None and self._is_full_of_sections():
            store.frozen.rows_due = ALL_ROWS
        if store.frozen is not None and maxmemory and elements.unstored_bytes >= MEMTABLE_BYTES_MIN:
            limit = max(self.limit.bytes_max(), elements.pinned_bytes())
            is_behind = store.used_bytes > limit + hold_margin_bytes(maxmemory) // 2
            store.frozen.rows_due = ALL_ROWS if is_behind else store.frozen.rows_due
        elements.cache.end_turn(bytes_max=self._unloading.sections_bytes_max() if maxmemory else 0, is_behind=is_behind)

    def _is_full_of_changes(self) -> bool:
        """Return whether records that the tables lack keep memory above its limit, although the log is short.

        Expiry changes records without logging them, and a short delta can change a long collection.
        """
        if self._turn.now < self._count_at and not self._load_queue.awaits_room():
            return False
        self._count_at = self._turn.now + COUNT_INTERVAL_S
        store, settings = self._store, self._settings
        limit = max(self.limit.bytes_max(), store.elements.pinned_bytes()) + memtable_bytes(settings)
        return store.used_bytes > limit and store.dirty.count() + store.elements.unstored_bytes > 0

    def _unload(self, budget: int) -> None:
        store = self._store
        if self._turn.now >= self._pack_at:
            self._is_packing = not store.elements.pack_unused(CELLS_PACKED_PER_TURN, store.add_packed)
            self._pack_at = self._turn.now + (PACK_PAUSE_S if self._is_packing else PACK_INTERVAL_S)
        store.elements.limit_large(self._settings.maxmemory)
        store.cached_rows.end_turn()
        store.size_steps()
        if store.residency.has_absent():
            store_unloading.drop_absent(store, keep=self._load_queue.keys)
        if budget:
            self._unloading.unload()
        self._limit_sections(budget)


def _size(entries: list[tuple[int, bytes]]) -> int:
    size = 0
    for _, body in entries:
        size += len(body)
    return size


class Pressure:
    """Slows writers down while the tables are behind, and refuses writes while the disk is full or stalled.

    Records that are not in the tables yet cannot leave memory. So memory grows with every write until a freeze ends.
    The steps against that, by how much memory the records take (see `config.memory` for the margins):

        nearly their limit          the freeze writes rows faster than clients change keys
        beyond the hold margin      the freeze takes no rest, the writes of this node's clients wait, and the
                                    acknowledgements to other nodes are delayed. Reads and gossip go on
        beyond the refusal margin   writes are refused, and fallbacks take them

    Writers are slowed down in the same way while many keys wait to be read from the tables.
    Other nodes do not wait for a replica that their quorum does not need, so only their writes reach the last step.
    Writes are also refused if the freeze makes no progress for `STALL_S`. A full disk still takes deletions.
    A limit that was derived from the cgroup refuses nothing, so its writers go on waiting.
    """

    def __init__(
        self,
        *,
        coordinator: Coordinator,
        replica: Replica,
        persistence: Persistence,
        settings: Settings,
        freeze_soon: Callable[[], None],
    ) -> None:
        self._turn = coordinator.turn
        self._settings = settings
        self._store = coordinator.store
        self._persistence = persistence
        self._limit = persistence.limit
        self._load_queue = coordinator.load_queue
        self._loads_least = 0
        """The fewest keys that the load queue has had since it became long. 0 while it is short."""
        self._loads_until = math.inf
        self._awaits_loads = False
        self._replica = replica
        self._writes = coordinator.writes
        self._freeze_soon = freeze_soon
        self._is_full = False
        self._freeze_at = 0.0
        self._reclaims_until = -math.inf
        self._pace_at = 0.0
        self._rows_count = 0
        """How many rows the freeze had written when `_stalls_at` was set."""
        self._stalls_at = math.inf
        self._least_beyond = 0
        """The fewest bytes by which memory has exceeded the hold margin since writers began to wait. The refusal
        margin is raised by this amount, so that lowering `maxmemory` does not by itself make the node refuse writes."""
        self._is_behind = False
        """Whether memory has grown beyond the hold margin during a freeze."""
        self.is_stalled = False
        """Whether it has grown beyond the refusal margin, or the freeze makes no progress."""

    @property
    def holds_writers(self) -> bool:
        """Whether the writes of this node's clients have to wait."""
        return (self._is_behind or self._awaits_loads) and not self.is_stalled

    @property
    def is_active(self) -> bool:
        """Whether `check_memory` has something to end, even if memory is not limited any more."""
        return self._is_behind or self._loads_least > 0

    def is_reclaiming(self) -> bool:
        """Return whether disk space is to be freed at once, whatever that costs."""
        return self._is_full or self._turn.now < self._reclaims_until

    def next_due(self) -> float:
        due = self._replica.acks_due
        if self._is_behind and not self.is_stalled and self._settings.maxmemory:
            due = min(due, self._stalls_at)
        return min(due, self._loads_until) if self._awaits_loads else due

    def on_free_disk(self, free_bytes: int) -> None:
        """The shell has measured how much space is left."""
        limit = self._settings.min_free_disk
        was_full, self._is_full = self._is_full, bool(limit) and free_bytes < limit
        if was_full:
            self._reclaims_until = self._turn.now + RECLAIM_S
        is_due = self.is_reclaiming() and self._turn.now >= self._freeze_at and self._persistence.can_free_disk()
        # A freeze deletes the log, and brings deletions to the tables, which makes room there. Deletions are too short
        # to fill the log, and expiries are not logged at all.
        if is_due or (self._is_full and not was_full):
            self._freeze_at = self._turn.now + FULL_FREEZE_INTERVAL_S
            self._freeze_soon()
        self._decide()

    def check_memory(self) -> None:
        """Once a turn while memory is limited: find out whether the disk keeps up."""
        was_slowed, was_stalled = self._is_behind or self._awaits_loads, self.is_stalled
        self._check_freeze()
        self._check_loads()
        if was_slowed != (self._is_behind or self._awaits_loads):
            # After `speculative-retry` a coordinator would suspect this node, and give its writes to a fallback.
            timeout_ms = self._settings.request_timeout
            patience_ms = min(self._settings.speculative_retry or timeout_ms, timeout_ms // 4)
            self._replica.delay_acks(0.0 if was_slowed else patience_ms / 2000)
        if was_stalled != self.is_stalled:
            self._decide()

    def _check_freeze(self) -> None:
        store, maxmemory, now = self._store, self._settings.memory_budget, self._turn.now
        freeze = store.frozen
        if freeze is None or not maxmemory:
            self._is_behind = self.is_stalled = False
            return
        limit = max(self._limit.bytes_max(), store.elements.pinned_bytes())
        excess = store.used_bytes - limit
        beyond = excess - hold_margin_bytes(maxmemory)
        is_behind = beyond > 0
        if is_behind:
            self._least_beyond = min(self._least_beyond, beyond) if self._is_behind else beyond
            freeze.rows_due = ALL_ROWS
            if not self._is_behind or freeze.rows_count != self._rows_count:
                self._rows_count, self._stalls_at = freeze.rows_count, now + STALL_S
        elif now >= self._pace_at and excess > -(maxmemory // NEARLY_FULL_SHARE):
            self._pace_at = now + PACE_INTERVAL_S
            freeze.rows_due = max(freeze.rows_due, PACE_RATIO * store.dirty.count())
        self._is_behind = is_behind
        is_stuck = excess - self._least_beyond > refusal_margin_bytes(maxmemory) or now >= self._stalls_at
        self.is_stalled = is_behind and is_stuck and self._settings.maxmemory > 0

    def _check_loads(self) -> None:
        queue, now = self._load_queue, self._turn.now
        if queue.keys_waiting <= LOADS_KEYS_MAX and queue.bytes_waiting <= LOADS_BYTES_MAX:
            self._loads_least = 0
        elif not self._loads_least or queue.keys_waiting < self._loads_least:
            self._loads_least, self._loads_until = queue.keys_waiting, now + LOADS_PATIENCE_S
        self._awaits_loads = self._loads_least > 0 and now < self._loads_until

    def _decide(self) -> None:
        reason = FULL if self._is_full else STALLED if self.is_stalled else ""
        if reason != self._replica.writes_disabled:
            text = f"this node refuses writes: {reason}" if reason else "this node takes writes again"
            self._turn.events.append(("warning", text))
        self._replica.writes_disabled = self._writes.disabled = reason
        self._replica.takes_deletions = self._writes.takes_deletions = self._is_full and not self.is_stalled
