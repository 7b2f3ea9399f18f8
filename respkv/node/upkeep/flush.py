"""Carry out FLUSHALL inside one node. Pure.

FLUSHALL sets a floor: records with a stamp below it are invisible at once, and leave memory during the next turns.

Rule 1: no turn visits all records. A node without records above the floor drops its dictionaries as a whole. One that
learned of the floor late, and has taken newer writes, sweeps one partition after another.
Rule 2: keys above the floor that are only in the tables have to be counted again, so each partition of the tables is
read once.
"""

from __future__ import annotations

import math

from respkv.coordinator.operations import Operations
from respkv.datatypes.collection import without_flushed
from respkv.repair.rows import RowReader
from respkv.storage.hints import HintBook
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
        self._partition: int | None = None
        """The next partition to sweep."""

    def raise_floor(self, floor: bytes) -> None:
        """Hide all records below `floor`, and begin to remove them."""
        store = self._store
        is_empty = store.raise_floor(floor, highest=self._clock.last.to_bytes(8))
        if is_empty:
            self._hints.forget_all()
        self._partition = None if is_empty else 0

    def tick(self) -> None:
        store = self._store
        store.garbage.free_some()
        left = SWEPT_PER_TURN
        while self._partition is not None and left > 0:
            left -= len(store.records(self._partition)) + COST_OF_A_PARTITION
            store.sweep(self._partition)
            self._partition += 1
            if self._partition == store.ring_size:
                self._partition = None
                if not store.resident:
                    self._operations.start(self._count())

    def is_under_way(self) -> bool:
        return self._partition is not None or self._store.counting is not None

    def next_due(self) -> float:
        return math.inf if self._store.garbage.is_empty() and self._partition is None else self._turn.now

    def _count(self) -> Steps:
        """Count the keys above the floor that are only in the tables, unless the floor rises meanwhile."""
        store, floor = self._store, self._store.floor
        for partition in range(store.ring_size):
            store.begin_count(partition)
            found: list[bytes] = []
            first_hash: int | None = 0
            while first_hash is not None:
                rows, first_hash = yield from self._rows.fetch_tables(partition, first_hash, ROWS_PER_SCAN)
                if store.floor != floor:
                    return b""
                # Large collections are always in memory.
                found += [
                    key
                    for key, record in rows
                    if not refers_to_rows(record) and holds_value(without_flushed(record, floor))
                ]
            store.sweep(partition, found)
        return b""
