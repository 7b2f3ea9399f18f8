"""Reads RocksDB (the *tables*) while the node serves, so that a start takes seconds however many keys there are. Pure.

The *startup scan* gives each row to the store once. That rebuilds the counts of keys, the Merkle trees and the indexes
of expiry times, and fills memory. It also runs after FLUSHDB or FLUSHALL, for partitions whose tables may have records
that are newer than the flush. After a clean stop, a summary has the counts and trees already (`storage.summary`). Then
the node is ready at once, and the scan only checks them, at the pace of other background work.

Rule 1: A partition whose rows are not all counted yet must not be taken for empty. Its counts are too low and its tree
is invalid, so whoever needs them asks `Residency.has_uncounted` first.
Rule 2: The rows of a scan are counted in the turn in which they arrive. No key that has changed since the scan began
can have left memory by then (rule 3 of `server.disk`).
"""

from __future__ import annotations

import math
from collections.abc import Generator
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.node.upkeep.unloading import RecordsLimit
from respkv.storage import store_loading, store_unloading
from respkv.transport.steps import Result, Step, Steps

ROWS_PER_STEP: Final = 2000
SPARING_ROWS_PER_STEP: Final = 250
"""While there are clients. Such a step takes about a millisecond."""
OTHER_ROWS: Final = "the disk has other rows than at the last stop"


class StartupScan:
    """Scans the unread partitions of the store."""

    def __init__(self, local: LocalNode, *, limit: RecordsLimit) -> None:
        self._local = local
        self._limit = limit
        self._residency = local.store.residency
        self.is_under_way = False
        self.is_first = bool(self._residency.unread)
        """Whether the first scan since the start has not ended yet."""
        self._is_starting = self._residency.is_counting()
        """Whether that scan still has rows to count, so that the node is not ready."""
        self._corrected_count = 0
        self._began = local.turn.now
        self._rows_count = 0
        """How many rows the present scan has read."""

    def next_due(self) -> float:
        is_due = bool(self._residency.unread) or self.is_first or self._has_corrections()
        return self._local.turn.now if is_due and not self.is_under_way else math.inf

    def tick(self) -> None:
        self.is_under_way, self._began, self._rows_count = True, self._local.turn.now, 0
        self._local.operations.start(self._run(), on_done=self._ended)

    def _ended(self, _: bytes) -> None:
        self.is_under_way = False

    def is_counting(self) -> bool:
        return self.is_under_way and self._residency.is_counting()

    def percent_left(self) -> int:
        """Return about how much is left to count. It is 0 only if no partition is uncounted."""
        return self._percent(self._residency.uncounted_rows_count()) if self._residency.is_counting() else 0

    def _percent(self, left_count: int) -> int:
        return max(100 * left_count // max(left_count + self._rows_count, 1), 1)

    # INFO survey_percent_left: What the startup scan has yet to count, in percent.
    # INFO surveying_since_start: 1 until all keys are counted after a start.
    # INFO unread_percent: What the startup scan has yet to read, including rows that the summary has counted.
    def info(self) -> dict[str, int]:
        residency = self._residency
        return {
            "survey_percent_left": self.percent_left(),
            "surveying_since_start": int(self._is_starting),
            "unread_percent": self._percent(residency.unread_rows_count()) if residency.unread else 0,
        }

    def _run(self) -> Steps:
        local, unread = self._local, self._residency.unread
        while unread:
            partition = self._residency.next_unread()
            cursor = unread[partition]
            is_sparing = local.background.pace().is_sparing and not local.turn.is_background
            rows_max = SPARING_ROWS_PER_STEP if is_sparing else ROWS_PER_STEP
            rows, next_hash = yield from local.rows.fetch_tables(partition, cursor, rows_max)
            # A flush may have ended the scan of this partition, or begun it again.
            if unread.get(partition) == cursor:
                store_loading.startup_scan(
                    local.store, partition, rows, next_hash, memory_bytes_max=self._limit.bytes_max()
                )
                self._rows_count += len(rows)
            self._is_starting = self._is_starting and self._residency.is_counting()
            if rows:
                yield from local.background.step(is_urgent=self._is_starting)
        self._is_starting = False
        if self._has_corrections():
            count = local.store.unread_totals.corrected_count - self._corrected_count
            self._corrected_count += count
            local.turn.events.append(("warning", f"{OTHER_ROWS} in {count} partitions. Anti-entropy repairs them"))
        if self.is_first:
            self.is_first = False
            text = f"has read the other {self._rows_count} rows on its disk in {local.turn.now - self._began:.1f} s"
            local.turn.events.append(("notice", text))
        yield from self._lift_bound()
        return b""

    def _has_corrections(self) -> bool:
        return self._local.store.unread_totals.corrected_count > self._corrected_count

    def _lift_bound(self) -> Generator[Step, Any]:
        """Without `maxmemory`, stop keeping entries for keys that do not exist."""
        local, store = self._local, self._local.store
        # Scans and loads that are under way still rely on the entries of deleted keys.
        yield from local.rows.await_scans()
        loaded: Result[None] = Result()
        local.load_queue.behind_all(lambda: loaded.set(None))
        yield loaded
        self._residency.bound(local.cluster.settings.memory_budget)
        for partition in range(store.layout.count):
            if store_unloading.forget_absent(store, partition):
                yield from local.background.step()
