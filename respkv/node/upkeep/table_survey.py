"""Reads the rows of the tables while the node serves, so that a start takes seconds however many keys there are. Pure.

The *startup scan* gives each row to the store once. That rebuilds the counts of keys, the hash trees and the
timetables, and fills memory. It also runs after a flush, for partitions whose tables may have records above the flush
stamp.

Rule 1: A partition that is unread is not empty. Its counts are too low and its tree is spoilt, so whoever needs them
asks `Residency.unread` first.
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


class StartupScan:
    """Scans the unread partitions of the store."""

    def __init__(self, local: LocalNode, *, limit: RecordsLimit) -> None:
        self._local = local
        self._limit = limit
        self._residency = local.store.residency
        self.is_under_way = False
        self.is_first = bool(self._residency.unread)
        """Whether the startup scan has not ended yet."""
        self._began = local.turn.now
        self._rows_count = 0
        """How many rows the present scan has read."""

    def next_due(self) -> float:
        is_due = bool(self._residency.unread) or self.is_first
        return self._local.turn.now if is_due and not self.is_under_way else math.inf

    def tick(self) -> None:
        self.is_under_way, self._began, self._rows_count = True, self._local.turn.now, 0
        self._local.operations.start(self._run(), on_done=self._ended)

    def _ended(self, _: bytes) -> None:
        self.is_under_way = False

    def percent_left(self) -> int:
        """Return about how much is left to read. It is 0 only if no partition is unread."""
        if not self._residency.unread:
            return 0
        left_count = self._residency.unread_rows_count()
        return max(100 * left_count // max(left_count + self._rows_count, 1), 1)

    # INFO survey_percent_left: What remains of the startup scan, in percent.
    # INFO surveying_since_start: 1 until the first startup scan has ended.
    def info(self) -> dict[str, int]:
        return {"survey_percent_left": self.percent_left(), "surveying_since_start": int(self.is_first)}

    def _run(self) -> Steps:
        local, unread = self._local, self._residency.unread
        while unread:
            # The last partitions are those of databases that are together. They are often small.
            partition = next(reversed(unread))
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
            if rows:
                # The node is not ready before its first scan has ended.
                yield from local.background.step(is_urgent=self.is_first)
        if self.is_first:
            self.is_first = False
            text = f"has read the other {self._rows_count} rows of its tables in {local.turn.now - self._began:.1f} s"
            local.turn.events.append(("notice", text))
        yield from self._lift_bound()
        return b""

    def _lift_bound(self) -> Generator[Step, Any, None]:
        """Without `maxmemory`, stop keeping entries for keys that do not exist."""
        local, store = self._local, self._local.store
        # Scans and loads that are under way still rely on the entries of deleted keys.
        yield from local.rows.await_scans()
        loaded: Result[None] = Result()
        local.load_queue.behind_all(lambda: loaded.set(None))
        yield loaded
        self._residency.bound(local.cluster.settings.maxmemory)
        for partition in range(store.layout.count):
            if store_unloading.forget_absent(store, partition):
                yield from local.background.step()
