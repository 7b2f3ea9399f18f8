"""Writes and deletes the rows of moving partitions directly in RocksDB, bypassing memory. Pure.

A record normally passes through memory: it is loaded, merged, written by a freeze and unloaded. For millions of keys
that no client asks for, this is most of the cost of a move, and it pushes the clients' keys out of memory. Here a batch
of rows is written in one call, and only the store's counts and hash trees are updated. Rules 1 to 6 are the conditions
that a row must meet. Other rows are returned to the caller, which gives them to the store as usual.

Rule 1: The key is not in memory. Memory would hide the row, and may have a version that has to be merged.
Rule 2: The key is not dirty. A freeze deletes the row of a dirty key that is not in memory.
Rule 3: No request waits for the key. A load in progress would return the row as it was before.
Rule 4: The partition is not hidden. Hidden records always stay in memory.
Rule 5: The partition has no unread rows, and its hash tree is not `spoilt` (invalid). Otherwise the row would be
counted twice or not at all.
Rule 6: No scan of the partition is in progress. A scan assumes that a row is current unless its key is in memory.
Rule 7: Copies and deletions are logged in the same turn. The tables have no log of their own, and the archive reads
only the commit log.
Rule 8: The change feed is told at once, because it cannot look up a key that is not in memory at the end of the turn.
Rule 9: Nothing here waits for the disk. If a row is not cached, or RocksDB is stalling writes, the row goes through
memory as usual.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from respkv.datatypes.collection import without_flushed
from respkv.datatypes.elements.sections import BYTES_MAX
from respkv.errors import StorageError
from respkv.metrics import NodeStatistics
from respkv.storage import store_loading, store_unloading
from respkv.storage.cached_rows import ReadCached
from respkv.storage.changes import Change
from respkv.storage.freeze import Row, in_tables
from respkv.storage.log_format import LOG_KEYS_DROPPED, LOG_WRITES
from respkv.storage.store import Store
from respkv.versions.records import ABSENT

WriteRows = Callable[[list[Row]], bool]
"""Writes or deletes all rows of a batch and returns True, or changes nothing and returns False."""

_encode: Final = msgspec.msgpack.Encoder().encode


class DirectRows:
    """The path that bypasses memory. It is off without `maxmemory`, because all records belong in memory then."""

    def __init__(
        self,
        store: Store,
        *,
        memory_bytes_max: Callable[[], int],
        statistics: NodeStatistics,
        awaited: dict[bytes, int],
        scanned: dict[int, int],
    ) -> None:
        """`memory_bytes_max` returns what `maxmemory` leaves for records.

        The caller keeps two dictionaries up to date: the `awaited` keys, and the partitions that are `scanned`.
        """
        self._store = store
        self._memory_bytes_max = memory_bytes_max
        self._statistics = statistics
        self._awaited = awaited
        self._scanned = scanned
        self._read: ReadCached | None = None
        self._write: WriteRows | None = None
        self.written_total = 0
        self.deleted_total = 0

    def connect(self, *, read: ReadCached, write: WriteRows) -> None:
        self._read = read
        self._write = write

    # INFO direct_rows_written_total: Rows so far that moves and rebuilds wrote straight to disk, bypassing memory.
    # INFO direct_rows_deleted_total: Rows so far that were deleted straight from disk, bypassing memory.
    def figures(self) -> dict[str, int]:
        """Return the fields for INFO."""
        return {"direct_rows_written_total": self.written_total, "direct_rows_deleted_total": self.deleted_total}

    def take(self, pairs: list[bytes], log: list[tuple[int, bytes]]) -> list[bytes]:
        """Store each pair of [key, record, ...] whose key is new here, and append it to the `log` of this turn.

        Returns the pairs that the caller has to merge. Records that the tables already have are omitted.
        """
        store = self._store
        if not self._memory_bytes_max() or self._write is None or not store_unloading.prepare_unloading(store):
            return pairs
        new: list[Change] = []
        left: list[bytes] = []
        seen: set[bytes] = set()
        for place in range(0, len(pairs), 2):
            key, record = pairs[place], pairs[place + 1]
            partition = store.partition(key)
            row = None if key in seen else self._row(partition, key)
            seen.add(key)
            if row == ABSENT and self._is_stored_as_it_is(partition, record):
                new.append((partition, key, record))
            elif row != record:
                left.append(key)
                left.append(record)
        if new and not self._has_written([(in_tables(each[0]), each[1], each[2]) for each in new]):
            return pairs
        if new:
            self._log_copies(new, log)
            self._count_copies(new)
        return left

    def drop(self, rows: list[tuple[bytes, bytes]], log: list[tuple[int, bytes]]) -> list[tuple[bytes, bytes]]:
        """Delete each (key, record) that is only on disk and unchanged there, and append the deletion to `log`.

        Returns the rows that were not deleted.
        """
        store = self._store
        if not self._memory_bytes_max() or store.residency.resident:
            return rows
        gone: list[Change] = []
        left: list[tuple[bytes, bytes]] = []
        for key, record in rows:
            partition = store.partition(key)
            if record and self._row(partition, key) == record and self._is_stored_as_it_is(partition, record):
                gone.append((partition, key, record))
            else:
                left.append((key, record))
        if not gone or not self._has_written([(in_tables(each[0]), each[1], None) for each in gone]):
            return rows
        self._log_deletions(gone, log)
        for partition, key, record in gone:
            store.uncount_row(partition, key, record)
        self._tell_deletions(gone)
        self.deleted_total += len(gone)
        return left

    def write_scratch(self, batch: list[Row]) -> bool:
        """Write a batch from `DroppedRows.scratch_rows`. Returns False if RocksDB is stalling writes."""
        return self._has_written(batch)

    def _row(self, partition: int, key: bytes) -> bytes | None:
        """Return the row of a key, ABSENT if it has none, or None if the key has to go through memory."""
        if self._is_in_memory(partition, key) or self._is_dirty(partition, key) or self._is_awaited(key):
            return None
        if self._is_hidden(partition) or self._is_being_counted(partition) or self._is_scanned(partition):
            return None
        if self._store.residency.resident:
            return ABSENT
        read = self._read
        return None if read is None else read(partition, key)

    def _is_in_memory(self, partition: int, key: bytes) -> bool:
        return key in self._store.partitions[partition]

    def _is_dirty(self, partition: int, key: bytes) -> bool:
        return self._store.residency.is_on_its_way(partition, key)

    def _is_awaited(self, key: bytes) -> bool:
        return key in self._awaited

    def _is_hidden(self, partition: int) -> bool:
        return self._store.layout.is_hidden(partition)

    def _is_being_counted(self, partition: int) -> bool:
        return partition in self._store.trees.spoilt or partition in self._store.residency.unread

    def _is_scanned(self, partition: int) -> bool:
        return partition in self._scanned

    def _is_stored_as_it_is(self, partition: int, record: bytes) -> bool:
        """Return whether a record can be written unchanged: no part of it was flushed, and it fits into one row."""
        flush_stamp = self._store.flush_stamps[partition]
        return len(record) <= BYTES_MAX and (not flush_stamp or without_flushed(record, flush_stamp) == record)

    def _has_written(self, batch: list[Row]) -> bool:
        write = self._write
        try:
            return write is not None and write(batch)
        except StorageError:
            # The next freeze meets the same error, and ends the process.
            return False

    def _log_copies(self, copies: list[Change], log: list[tuple[int, bytes]]) -> None:
        pairs: list[bytes] = []
        for _, key, record in copies:
            pairs.append(key)
            pairs.append(record)
        log.append((LOG_WRITES, _encode(pairs)))

    def _log_deletions(self, gone: list[Change], log: list[tuple[int, bytes]]) -> None:
        log.append((LOG_KEYS_DROPPED, _encode([each[1] for each in gone])))

    def _count_copies(self, copies: list[Change]) -> None:
        """Count new rows and tell the feed. As in the startup scan, they are kept in memory while there is room."""
        store = self._store
        room_bytes = store.residency.startup_scan_bytes_max(self._memory_bytes_max())
        for partition, key, record in copies:
            store_loading.warm(store, partition, key, record, memory_bytes_max=room_bytes)
            if key not in store.partitions[partition]:
                # Count it as unloaded: `reloading` watches this counter to notice records that are only on disk.
                self._statistics.unloaded_records_total += 1
        self.written_total += len(copies)

    def _tell_deletions(self, gone: list[Change]) -> None:
        feed = self._store.feed
        if feed.is_on:
            feed.tell([(each[0], each[1], ABSENT) for each in gone])
