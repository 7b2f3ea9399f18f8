"""Keeps the newest stamp of the tables in a row of its own, so that a start need not read all rows to find it. Pure.

The clock of a starting node must be above every stamp that the node has stored, or a new write would lose to an old
record. The commit log is not enough for that: it is deleted after a freeze, and after a power cut the tables can be
ahead of it. The row holds:

    the stamp (8 bytes), the watermark of the tables

Rule 1: Each batch of rows also writes this row, so the tables never have a record that is newer than it.
Rule 2: The row is valid only if its watermark equals that of the tables, because releases up to 0.6.0 write new
watermarks without updating the row. Without a valid row, a start reads all rows (`learn`).
Rule 3: After such a start, the row is first written with the next watermark. By then a freeze has deleted the rows that
the start found unusable. A later start that trusts the row would not look for them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from respkv.storage.freeze import META_PARTITION, Row, has_records
from respkv.versions.records import STAMP_BYTES, newest_stamp_of, pack_stamp

NEWEST_KEY: Final = b"newest"
"""The key of the row, in `META_PARTITION`."""


class NewestStamp:
    """The newest stamp of one set of tables."""

    def __init__(self, *, row: bytes | None, watermark: bytes | None) -> None:
        """The arguments are what the tables hold when they are opened."""
        is_valid = row is not None and watermark is not None and row[STAMP_BYTES:] == watermark
        self.stamp: int | None = int.from_bytes(row[:STAMP_BYTES], "big") if row and is_valid else None
        """No record in the tables has a later stamp. None while that is not known."""
        self._watermark = watermark if is_valid else None
        """The watermark that is stored in the row, or None while there is no valid row."""

    def learn(self, stamp: int) -> None:
        """Note the newest stamp among all rows."""
        self.stamp = stamp

    def rows_with(self, batch: Iterable[Row]) -> list[Row]:
        """Return the updated stamp row, which must be written atomically with the batch (rule 1), or no row."""
        if self.stamp is None:
            return []
        stamp = self.stamp
        for number, _, record in batch:
            if record and has_records(number):
                stamp = max(stamp, newest_stamp_of(record))
        self.stamp = stamp
        # Write it even if the stamp has not risen: RocksDB may have refused the batch that raised it.
        return self._rows()

    def rows_with_watermark(self, watermark: bytes) -> list[Row]:
        """Return the rows to write together with a new watermark."""
        if self.stamp is not None:
            self._watermark = watermark
        return self._rows()

    def _rows(self) -> list[Row]:
        if self.stamp is None or self._watermark is None:
            return []
        return [(META_PARTITION, NEWEST_KEY, pack_stamp(self.stamp) + self._watermark)]
