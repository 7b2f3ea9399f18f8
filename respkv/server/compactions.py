"""Compacts the tables when `DeadSpace` says that this frees enough disk space.

RocksDB does the work in its own thread, one file and the range below it at a time (`Tables.compact_older_than`). So a
compaction needs no more free space than the usual ones, and a stop interrupts it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

import trio

from respkv.storage.dead_space import DeadSpace, Deletions
from respkv.storage.disk.tables import Tables

AGE_S: Final = 2.0
"""RocksDB counts the age of files in whole seconds. After this time, a file is older than the lowest limit."""
LOOK_S: Final = 0.2
RAISE_S: Final = 10.0
"""How often a compaction raises the age limit. Otherwise it would include all new files, and never end under load."""
SLOWEST_BYTES_PER_S: Final = 1 << 20


class Compactions:
    """Writes the tables out, counts the deletions that this makes durable, and frees their space."""

    def __init__(self, tables: Tables, *, threads: trio.CapacityLimiter, is_disk_full: Callable[[], bool]) -> None:
        self._tables = tables
        self._threads = threads
        self._is_disk_full = is_disk_full
        self._dead = DeadSpace(tables.file_counts(), now=time.monotonic())
        self._written_out = trio.lowlevel.ParkingLot()

    async def write_out(self) -> None:
        """Make everything durable that was written to the tables."""
        deletions = self._tables.take_deletions()
        await trio.to_thread.run_sync(self._tables.write_out, limiter=self._threads)
        if deletions.rows_count or deletions.units_count or deletions.range_bytes or not self._dead.is_empty():
            self._dead.note_written_out(deletions, self._tables.file_counts(), now=time.monotonic())
            self._written_out.unpark()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            size_bytes, now = self._tables.size_bytes(), time.monotonic()
            if self._dead.is_due(size_bytes=size_bytes, is_disk_full=self._is_disk_full(), now=now):
                self._dead.clear()
                await self._compact()
            else:
                with trio.move_on_after(math.inf if self._dead.is_empty() else AGE_S):
                    await self._written_out.park()

    async def _compact(self) -> None:
        """Move the files that exist now to the last level."""
        began = time.monotonic()
        await trio.sleep(AGE_S)
        while True:
            raised_at = time.monotonic()
            await self._limit_age(max(int(raised_at - began - AGE_S), 1))
            while self._tables.is_compacting() and time.monotonic() < raised_at + RAISE_S:  # noqa: ASYNC110 - no event tells
                await trio.sleep(LOOK_S)
            now = time.monotonic()
            if not self._tables.is_compacting():
                self._dead.note_written_out(Deletions(), self._tables.file_counts(), now=now)
                break
            # Under heavy load RocksDB is always compacting. The deletions that are left are then counted anew.
            if now - began > self._tables.size_bytes() / SLOWEST_BYTES_PER_S:
                self._dead = DeadSpace(self._tables.file_counts(), now=now)
                break
        await self._limit_age(None)

    async def _limit_age(self, age_s: int | None) -> None:
        await trio.to_thread.run_sync(self._tables.compact_older_than, age_s, limiter=self._threads)
