"""Decides when the tables are compacted to free the disk space of deleted rows. Pure.

Each new file of the tables spans all keys, so compacting its deletions rewrites all files below it. That is worth it:

- when a fifth of the rows or of the bytes is dead;
- when the disk is full, for any deletion. If the compaction is sure to fit, also for any other write, because a
  tombstone or an expired key is a row that hides the former value;
- some time after a burst of deletions. This covers what cannot be counted: the length of deleted values, and the bytes
  that were deleted before a restart. The wait grows with the tables, which bounds the cost.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from respkv.storage.freeze import UNITS_PARTITION, Row

DEAD_SHARE: Final = 5
UNIT_BYTES: Final = 4096
"""The usual size of a section of a large collection."""
BURST_RATIO: Final = 0.6
"""The share of deletions among the rows of a burst. It must exceed one half, because ordinary changes of large
collections delete one row for each row that they write."""
WAIT_S_MIN: Final = 5.0
WAIT_BYTES_PER_S: Final = 4 << 20
"""The wait after a burst is one second for this many bytes of tables."""
WAITS_MAX: Final = 10
"""Each further burst begins the wait again, up to this many times its length in all."""


@dataclass(slots=True)
class Deletions:
    """What some writes have deleted from the tables."""

    written_count: int = 0
    """All rows, deleted or not."""
    rows_count: int = 0
    """The deleted rows other than the units of large collections."""
    units_count: int = 0
    new_units_count: int = 0
    range_bytes: int = 0
    """An upper bound for the bytes in deleted ranges."""

    def note(self, batch: Sequence[Row]) -> None:
        self.written_count += len(batch)
        for number, _, record in batch:
            if number != UNITS_PARTITION:
                self.rows_count += record is None
            elif record is None:
                self.units_count += 1
            else:
                self.new_units_count += 1

    def frees_space(self) -> bool:
        return self.rows_count + self.units_count + self.range_bytes > 0

    def is_burst(self) -> bool:
        return self.range_bytes > 0 or self.rows_count + self.units_count > BURST_RATIO * self.written_count


@dataclass(frozen=True, slots=True)
class FileCounts:
    """What the files of the tables hold."""

    rows_count: int
    """Without deletions, but with the rows that these hide."""
    deletions_count: int
    """Only those above the last level, because the others hide nothing."""


class DeadSpace:
    """An estimate of what a compaction would free."""

    def __init__(self, files: FileCounts, *, now: float) -> None:
        """The deletions that `files` has from before the start count as a burst."""
        self._files = files
        self._rows_count = files.deletions_count
        self._bytes = 0
        self._first_burst_at = self._last_burst_at = now if files.deletions_count else math.inf
        self._has_writes = files.rows_count > 0
        """Whether rows may have been written since the last compaction."""

    def note_written_out(self, deletions: Deletions, files: FileCounts, *, now: float) -> None:
        """Note deletions that have reached the files. RocksDB's own compactions may have dropped earlier ones."""
        self._files = files
        self._rows_count = min(self._rows_count + deletions.rows_count, files.deletions_count)
        # Units that were only replaced do not count: the new ones make RocksDB compact by itself.
        units_bytes = (deletions.units_count - deletions.new_units_count) * UNIT_BYTES
        self._bytes = max(self._bytes + units_bytes, 0) + deletions.range_bytes
        self._has_writes = self._has_writes or deletions.written_count > 0 or deletions.range_bytes > 0
        if not files.deletions_count:
            self._forget_deletions()
        elif deletions.is_burst():
            self._first_burst_at, self._last_burst_at = min(self._first_burst_at, now), now

    def is_empty(self) -> bool:
        return not self._rows_count and not self._bytes and self._first_burst_at == math.inf

    def is_due(self, *, size_bytes: int, is_disk_full: bool, has_room: bool, now: float) -> bool:
        """Return whether to compact tables of this size now. `has_room` tells whether any compaction would fit."""
        wait_s = max(size_bytes / WAIT_BYTES_PER_S, WAIT_S_MIN)
        if is_disk_full and has_room and self._has_writes:
            return True
        return not self.is_empty() and (
            is_disk_full
            or DEAD_SHARE * self._rows_count > self._files.rows_count
            or DEAD_SHARE * self._bytes > size_bytes
            or now >= min(self._last_burst_at + wait_s, self._first_burst_at + WAITS_MAX * wait_s)
        )

    def clear(self) -> None:
        """Note that a compaction covers all writes so far."""
        self._has_writes = False
        self._forget_deletions()

    def _forget_deletions(self) -> None:
        self._rows_count = self._bytes = 0
        self._first_burst_at = self._last_burst_at = math.inf
