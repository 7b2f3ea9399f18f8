"""Sorted runs of the differences between two copies, in scratch rows of the tables. Pure.

A sync finds differences in the order of their positions in the collection, and has to apply them in the order of their
stamps. If they do not fit into memory, this is an external merge sort.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from heapq import merge
from typing import Any, Final

import msgspec

from respkv.background.local_node import LocalNode
from respkv.datatypes.comparison import Entry
from respkv.errors import RpcFailedError
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.row_keys import number_key
from respkv.transport.steps import Pause, Rest, Step

ROW_BYTES = 16 << 10
"""A merge has one row of each run in memory."""
ROWS_PER_BATCH: Final = 8
RUNS_MERGED_MAX = 64
ENTRY_FRAMING_BYTES: Final = 28
STALL_PAUSE_S: Final = 0.02

Run = list[tuple[int, int]]
"""For each batch of rows: its number, and how many rows it has. The rows have the numbers that follow."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[tuple[bytes, int, bytes, int, bytes]]).decode


class SpilledRuns:
    """Sorted runs that were spilled to disk. Always call `release` at the end, even after an error."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._dropped_rows = local.store.elements.dropped_rows
        self._runs: list[Run] = []
        self.rows_count = self.read_count = 0
        """How many rows the `readers` have, and how many they have read."""

    def __len__(self) -> int:
        return len(self._runs)

    def add(self, entries: Iterable[Entry]) -> Generator[Step, Any]:
        """Write sorted entries as one run. Waits while the disk is stalled. Raises RpcFailedError if it is full."""
        run: Run = []
        self._runs.append(run)
        rows: list[bytes] = []
        some: list[Entry] = []
        size = 0
        for entry in entries:
            some.append(entry)
            size += len(entry[2]) + len(entry[4]) + ENTRY_FRAMING_BYTES
            if size >= ROW_BYTES:
                rows.append(_encode(some))
                some, size = [], 0
                if len(rows) == ROWS_PER_BATCH:
                    yield from self._write(run, rows)
                    rows = []
        yield from self._write(run, [*rows, _encode(some)])

    def _write(self, run: Run, rows: list[bytes]) -> Generator[Step, Any]:
        local = self._local
        number, batch = self._dropped_rows.scratch_rows(rows)
        while local.replica.writes_disabled or not local.direct_rows.write_scratch(batch):
            if local.replica.writes_disabled:
                raise RpcFailedError(local.replica.writes_disabled)
            yield Pause(local.turn.now + STALL_PAUSE_S)
        run.append((number, len(rows)))
        yield Rest(local.turn.now)

    def reduce(self) -> Generator[Step, Any]:
        """Merge runs until the rest can be merged at once."""
        while len(self._runs) > RUNS_MERGED_MAX:
            count = min(RUNS_MERGED_MAX, len(self._runs) - RUNS_MERGED_MAX + 1)
            yield from self.add(merge(*map(self._read, self._runs[:count])))
            self._release(count)

    def readers(self) -> list[Iterator[Entry]]:
        """Return a lazy iterator over the entries of each run."""
        self.rows_count, self.read_count = sum(count for run in self._runs for _, count in run), 0
        return [self._read(run) for run in self._runs]

    def _read(self, run: Run) -> Iterator[Entry]:
        for number, count in run:
            for row in range(number + 1, number + 1 + count):
                packed = self._local.store.elements.cache.row(UNITS_PARTITION, number_key(row))
                assert packed is not None
                yield from _decode(packed)
                self.read_count += 1

    def release(self) -> None:
        """Let the next freeze delete all rows."""
        self._release(len(self._runs))

    def _release(self, count: int) -> None:
        for run in self._runs[:count]:
            for number, _ in run:
                self._dropped_rows.release_scratch(number)
        del self._runs[:count]
