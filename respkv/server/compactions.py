"""Compacts the tables when `DeadSpace` says that this frees enough disk space.

RocksDB does the work in steps of a limited size (`Tables.compaction_bytes_max`), and closing the tables interrupts it.

Rule 1: A compaction begins with a flush, which must not make rows durable before their log records (rule 5 of `disk`).
So writes to the tables pause, the log is synced, and writes resume once RocksDB has switched to a new write buffer.
Rule 2: All flushes go through this file. Another flush during the pause would be mistaken for that of the compaction.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final

import trio

from respkv.storage.dead_space import DeadSpace, Deletions
from respkv.storage.disk.tables import Tables

DELAY_S: Final = 2.0
"""How long a compaction waits for more deletions, and how often `DeadSpace` is asked whether one is due."""
POLL_S: Final = 0.005


class Compactions:
    """Writes the tables out, counts the deletions that this makes durable, and frees their space."""

    def __init__(
        self,
        tables: Tables,
        *,
        sync_log: Callable[[], object],
        threads: trio.CapacityLimiter,
        is_disk_full: Callable[[], bool],
        free_bytes: Callable[[], int],
    ) -> None:
        self._tables = tables
        self._sync_log = sync_log
        self._threads = threads
        self._is_disk_full, self._free_bytes = is_disk_full, free_bytes
        self._dead = DeadSpace(tables.file_counts(), now=time.monotonic())
        self._written_out = trio.lowlevel.ParkingLot()
        self._flushing = trio.Lock()

    async def end_buffer(self) -> None:
        """Switch to a new write buffer, without waiting for the flush of the old one."""
        async with self._flushing:
            await trio.to_thread.run_sync(self._tables.end_buffer, limiter=self._threads)

    async def write_out(self) -> None:
        """Make everything durable that was written to the tables."""
        async with self._flushing:
            deletions = self._tables.take_deletions()
            await trio.to_thread.run_sync(self._tables.write_out, limiter=self._threads)
        if deletions.frees_space() or not self._dead.is_empty() or self._is_disk_full():
            self._dead.note_written_out(deletions, self._tables.file_counts(), now=time.monotonic())
            self._written_out.unpark()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            size_bytes, now = self._tables.size_bytes(), time.monotonic()
            is_full, has_room = self._is_disk_full(), self._free_bytes() > self._tables.compaction_bytes_max(0)
            if self._dead.is_due(size_bytes=size_bytes, is_disk_full=is_full, has_room=has_room, now=now):
                await trio.sleep(DELAY_S)
                self._dead.clear()
                await self._compact()
            else:
                with trio.move_on_after(math.inf if self._dead.is_empty() and not is_full else DELAY_S):
                    await self._written_out.park()

    async def _compact(self) -> None:
        """Move the files that exist now to the last level."""
        ended = trio.Event()
        async with trio.open_nursery() as nursery, self._flushing:
            while not self._tables.pause_writes():  # noqa: ASYNC110 - no event tells
                await trio.sleep(POLL_S)
            await trio.to_thread.run_sync(self._sync_log, limiter=self._threads)
            nursery.start_soon(self._compact_in_thread, ended)
            while not (self._tables.is_buffer_empty() or ended.is_set()):  # noqa: ASYNC110 - no event tells
                await trio.sleep(POLL_S)
            # After a cancellation writes stay paused, because the thread may still flush.
            self._tables.resume_writes()
        self._dead.note_written_out(Deletions(), self._tables.file_counts(), now=time.monotonic())

    async def _compact_in_thread(self, ended: trio.Event) -> None:
        await trio.to_thread.run_sync(self._tables.compact, limiter=self._threads, abandon_on_cancel=True)
        ended.set()
