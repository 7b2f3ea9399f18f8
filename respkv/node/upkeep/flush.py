"""Carry out FLUSHDB and FLUSHALL inside one node. Pure.

A flush sets the flush stamp of a database: its records with a stamp below that are invisible at once, and leave memory
during the next turns.

Rule 1: no turn visits all records. A node without records above the flush stamps drops its dictionaries as a whole.
One that has keys of other databases, or has taken newer writes, sweeps one partition after another.
Rule 2: keys above the flush stamp that are only in the tables have to be counted again, so each partition of the
tables is read once.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from respkv.background.rows import RowReader
from respkv.coordinator.operations import Operations
from respkv.storage.hints import HintBook
from respkv.storage.key_counts import entry_bytes
from respkv.storage.section_rows import refers_to_rows
from respkv.transport.steps import Steps
from respkv.versions.records import holds_value

SWEPT_PER_TURN = 4000
COST_OF_A_PARTITION = 50
"""In records, because partitions may be small or empty."""
ROWS_PER_SCAN = 1000


class Flush:
    """Removes flushed records from memory, and counts what is left."""

    def __init__(self, *, operations: Operations, hints: HintBook, rows: RowReader) -> None:
        coordinator = operations.coordinator
        self._operations = operations
        self._turn = coordinator.turn
        self._clock = coordinator.clock
        self._store = coordinator.store
        self._hints = hints
        self._rows = rows
        self._unswept: dict[int, None] = {}
        self._uncounted: dict[int, None] = {}
        """Partitions that were swept, and whose tables may have keys above the flush stamp."""
        self._is_counting = False

    def raise_flush_stamps(self, flush_stamps: Mapping[int, bytes]) -> dict[range, bytes]:
        """Hide the records below these stamps, and begin to remove them. Returns the stamps that have risen."""
        flushed = self._store.raise_flush_stamps(flush_stamps, highest=self._clock.last.to_bytes(8))
        if flushed.is_empty:
            self._hints.forget_all()
            self._unswept.clear()
            self._uncounted.clear()
        else:
            for partitions in flushed.flush_stamps:
                for partition in partitions:
                    self._unswept[partition] = None
                    self._uncounted.pop(partition, None)
        return flushed.flush_stamps

    def tick(self) -> None:
        store = self._store
        store.garbage.free_some()
        left = SWEPT_PER_TURN
        while self._unswept and left > 0:
            partition, _ = self._unswept.popitem()
            left -= len(store.records(partition)) + COST_OF_A_PARTITION
            store.sweep(partition)
            if not store.residency.resident:
                self._uncounted[partition] = None
        if self._uncounted and not self._unswept and not self._is_counting:
            self._is_counting = True
            self._operations.start(self._count())

    def is_under_way(self) -> bool:
        return bool(self._unswept) or self._is_counting

    def next_due(self) -> float:
        return math.inf if self._store.garbage.is_empty() and not self._unswept else self._turn.now

    def _count(self) -> Steps:
        try:
            while self._uncounted:
                yield from self._count_partition(self._uncounted.popitem()[0])
        finally:
            self._is_counting = False
        return b""

    def _count_partition(self, partition: int) -> Steps:
        """Count the keys above the flush stamp that are only in the tables, unless there is another flush meanwhile."""
        store, flush_stamp = self._store, self._store.flush_stamps[partition]
        store.residency.begin_count(partition)
        found: dict[bytes, int] = {}
        first_hash: int | None = 0
        while first_hash is not None:
            rows, first_hash = yield from self._rows.fetch_tables(partition, first_hash, ROWS_PER_SCAN)
            if store.residency.counting != partition:
                return b""
            # Large collections are always in memory.
            found |= {
                key: entry_bytes(key, record)
                for key, record in rows
                if record >= flush_stamp and not refers_to_rows(record) and holds_value(record)
            }
        store.sweep(partition, found)
        return b""
