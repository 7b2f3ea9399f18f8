"""A freeze writes the changed records from memory to the tables (RocksDB), as a checkpoint does. Pure.

This file also has the partition numbers that prefix the rows in the tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

Row = tuple[int, bytes, bytes | None]
"""(number of the partition in the tables, key, record), or None to delete the row."""

PARTITIONS_MAX: Final = 1 << 14
"""The most ring partitions that the distributed database can have."""
SECTIONS_PARTITION: Final = PARTITIONS_MAX
"""Before format 8, the sections of a large collection are stored under its partition plus this offset. See
`section_rows`."""
FURTHER_PARTITION: Final = 2 * PARTITIONS_MAX
"""Partitions from `PARTITIONS_MAX` on get their numbers in the tables from here on. Only the largest ring has such
partitions, for its single-leader databases and its shards."""
DROPPED_PARTITION: Final = 0xFFFB
"""Holds the lists of rows of large collections that have to be deleted. See `dropped_rows`."""
UNITS_PARTITION: Final = 0xFFFC
"""The sections, blocks and pages of all large collections. See `paged_rows`."""
REAPED_PARTITION: Final = 0xFFFD
"""Holds one row: the stamp below which tombstones were purged."""
HINTS_PARTITION: Final = 0xFFFE
META_PARTITION: Final = 0xFFFF
"""Holds the watermark of the tables (see `disk.directory`) and their newest stamp."""

BATCH_ROWS: Final = 250
BATCH_BYTES: Final = 128 << 10
"""The tables are read and written in batches that end at `BATCH_ROWS` or `BATCH_BYTES`. A batch takes about a quarter
of a millisecond."""
END_OF_BATCH: Final[Row] = (META_PARTITION, b"end of batch", None)
"""Not a row. Long work that yields no rows yields this instead, so that the node gets a turn."""


def in_tables(partition: int) -> int:
    """Return the number that a partition has in the tables."""
    return partition if partition < PARTITIONS_MAX else partition - PARTITIONS_MAX + FURTHER_PARTITION


def from_tables(number: int) -> tuple[int, bool]:
    """Return the partition that a number in the tables stands for, and whether the row is a section."""
    block, within = divmod(number, PARTITIONS_MAX)
    return within + PARTITIONS_MAX * (block >> 1), bool(block & 1)


def has_records(number: int) -> bool:
    """Return whether the rows with this number in the tables are records of keys."""
    return not number & SECTIONS_PARTITION


class Freeze:
    """The keys that were written since the last freeze, on their way to the tables."""

    __slots__ = ("_extra", "_get", "_get_sections", "_keys", "_lists_deleted", "deleted", "rows_count", "rows_due")

    def __init__(
        self,
        get: Callable[[bytes], bytes],
        get_sections: Callable[[int, bytes], Iterator[Row] | None],
        *,
        keys: Iterable[list[bytes]],
        extra: Iterable[Row],
        lists_deleted: bool,
    ) -> None:
        """`get` returns the record of a key. `get_sections` returns the rows of a current or former large collection.

        `keys` has one list per partition. `extra` are rows other than records, such as hints. `lists_deleted` turns on
        `deleted`. Set it only if memory keeps entries for deleted keys, because otherwise freeing a list of a million
        keys at once would block the node.
        """
        self._get = get
        self._get_sections = get_sections
        self._keys = keys
        self._extra = extra
        self._lists_deleted = lists_deleted
        self.deleted: list[tuple[int, bytes]] = []
        """(partition, key) of the rows that `batches` has deleted."""
        self.rows_count = 0
        """How many rows `batches` has yielded."""
        self.rows_due = 0
        """The freeze does not pause until `rows_count` has reached this. The node raises it when memory is short."""

    def batches(self, rows_max: int = BATCH_ROWS) -> Iterator[list[Row]]:
        """Yield the rows in batches.

        A row has the record that memory holds when its batch is built, which may be newer than the freeze. A key that
        has no record by then becomes a deletion. A batch may be empty.
        """
        batch: list[Row] = []
        size = 0
        for row in self._rows():
            is_end = row[0] == META_PARTITION and row == END_OF_BATCH
            if not is_end:
                batch.append(row)
                size += len(row[1]) + len(row[2] or b"")
            if is_end or len(batch) == rows_max or size >= BATCH_BYTES:
                self.rows_count += len(batch)
                yield batch
                batch, size = [], 0
        if batch:
            self.rows_count += len(batch)
            yield batch

    def _rows(self) -> Iterator[Row]:
        yield from self._extra
        for partition, keys in enumerate(self._keys):
            for key in keys:
                sections = self._get_sections(partition, key)
                if sections is not None:
                    yield from sections
                    continue
                record = self._get(key) or None
                if record is None and self._lists_deleted:
                    self.deleted.append((partition, key))
                yield in_tables(partition), key, record
