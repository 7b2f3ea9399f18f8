"""Reads rows from RocksDB's caches, so that a request need not wait. Pure: it is given the function that reads.

A key that is not in the store's memory is normally loaded in a thread while its request waits. If RocksDB can answer
from its write buffers, Bloom filters or block cache, the request runs in the same event-loop turn instead.

Rule 1: The read function never waits for the disk. If a row is not cached, the request waits in `LoadQueue`.
Rule 2: Each turn has a budget for these reads, however large the cache is.
Rule 3: A key that a queued request waits for is never read here. Otherwise a later command could overtake that request.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

ReadCached = Callable[[int, bytes], bytes | None]
"""Takes a partition and a key. Returns the record, ABSENT if there is no such row, or None if the row is not cached."""

BYTES_PER_TURN: Final = 4 << 20
READ_BYTES: Final = 2048
"""Each read is charged this many extra bytes. So all reads of a turn take about ten milliseconds at most."""
ABSENT_BYTES: Final = 400
"""The charge for a row that does not exist. The Bloom filters usually answer that, in a fifth of the time."""


class CachedRows:
    """A store's access to the cache of its tables, with a budget for each turn."""

    __slots__ = ("_awaited", "_left_bytes", "_read")

    def __init__(self) -> None:
        self._read: ReadCached | None = None
        self._awaited: dict[bytes, int] = {}
        self._left_bytes = BYTES_PER_TURN

    def connect(self, read: ReadCached) -> None:
        self._read = read

    def leave_out(self, awaited: dict[bytes, int]) -> None:
        """Never read the keys in `awaited`, which queued requests wait for (rule 3). The caller keeps it up to date."""
        self._awaited = awaited

    def is_awaited(self, key: bytes) -> bool:
        return key in self._awaited

    def get(self, partition: int, key: bytes) -> bytes | None:
        """Return the cached record, or ABSENT if there is no such row.

        Returns None if the row is not cached, the turn's budget is spent, or a queued request waits for the key.
        """
        read = self._read
        if read is None or self._left_bytes <= 0 or key in self._awaited:
            return None
        record = read(partition, key)
        self._left_bytes -= READ_BYTES if record is None else READ_BYTES + len(record) if record else ABSENT_BYTES
        return record

    def end_turn(self) -> None:
        self._left_bytes = BYTES_PER_TURN
