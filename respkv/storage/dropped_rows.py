"""Deletes the rows of large collections that no root refers to any more, even after a crash. Pure.

A large collection is stored as a root row and many *units*: sections, blocks and pages (see `paged_rows`). Before a
freeze changes these rows, it writes an intent record, an *entry*, into DROPPED_PARTITION. The entry lists the new rows
and the old ones. The root on disk shows which of the two sets is garbage. That set is deleted first, and the entry
last. So a starting node finds all leftover rows without reading a section.

Rule 1: No row is deleted that the reader of a snapshot may need. Such a reader calls `pin` for the key. The entry then
waits for a later freeze, and lists only the old rows.
Rule 2: A freeze processes the waiting entries before it writes any root. A newer root would make the entry of an
interrupted freeze look as if that freeze had completed.
Rule 3: A page is deleted after the units that it lists. So if a page is missing, its units are gone too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from respkv.storage.freeze import DROPPED_PARTITION, END_OF_BATCH, UNITS_PARTITION, Row
from respkv.storage.paged_rows import NextRoot, page_rows, root_number, rows_below
from respkv.storage.row_keys import number_key
from respkv.storage.section_cache import SectionCache

COUNTER_KEY: Final = b"next"
"""The key of the row in DROPPED_PARTITION that holds the first row number that was unused when it was made."""
NUMBERS_SKIPPED: Final = 1 << 32
"""A start skips this many row numbers, because an older counter row may have overwritten a newer one."""
PAGES_PER_BATCH: Final = 16
"""Reading this many old pages takes about 2 ms. Scattered changes of a large collection replace hundreds."""


class Entry(msgspec.Struct, array_like=True):
    """The rows that may need deleting after one change of a root. It is stored under the number of the new root."""

    partition: int
    """The partition's number in the tables (see `freeze.in_tables`)."""
    key: bytes
    new_count: int
    """How many new rows are numbered after the new root. They are deleted unless the tables have the new root."""
    old_number: int
    """The number of the old root. `units` and `pages` are deleted unless the tables still have that root."""
    units: list[int]
    pages: list[int]
    """Pages that are deleted together with all units that they list."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Entry).decode


class DroppedRows:
    """Allocates row numbers, and tracks the entries whose rows are not deleted yet."""

    def __init__(self, cache: SectionCache) -> None:
        self._cache = cache
        self.next_number = 1
        self._waiting: dict[int, bytes] = {}
        """For each entry on disk, by its number: the key of its collection."""
        self._pins: dict[bytes, list[int]] = {}
        """For each reader of a key, `next_number` as it was when the reader began."""

    def restore(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Load the state at startup, from the (key, content) of all rows of DROPPED_PARTITION."""
        for name, content in rows:
            if name == COUNTER_KEY:
                self.next_number = max(self.next_number, int.from_bytes(content, "big") + NUMBERS_SKIPPED)
            else:
                self._waiting[int.from_bytes(name, "big")] = _decode(content).key

    def pin(self, key: bytes) -> int:
        """Keep the rows of the present state of a key until `unpin` is called with the result."""
        self._pins.setdefault(key, []).append(self.next_number)
        return self.next_number

    def unpin(self, key: bytes, pin: int) -> None:
        self._pins[key].remove(pin)
        if not self._pins[key]:
            del self._pins[key]

    def _is_pinned(self, key: bytes, number: int) -> bool:
        return key in self._pins and self._pins[key][0] <= number

    def has_work(self) -> bool:
        """Return whether the next freeze would delete rows."""
        return any(not self._is_pinned(key, number) for number, key in self._waiting.items())

    def pins_count(self) -> int:
        return len(self._pins)

    def waiting_count(self) -> int:
        return len(self._waiting)

    def waiting_rows(self) -> Iterator[Row]:
        """Yield the deletions of all entries that are no longer pinned. They must precede any new root (rule 2)."""
        for number, key in list(self._waiting.items()):
            if not self._is_pinned(key, number):
                del self._waiting[number]
                content = self._cache.row(DROPPED_PARTITION, number_key(number))
                assert content is not None
                entry = _decode(content)
                present = root_number(self._cache.row(entry.partition, key))
                yield from self._deletions(number, entry, present=present)

    def _deletions(self, number: int, entry: Entry, *, present: int) -> Iterator[Row]:
        """Yield the deletions of an entry. `present` is the number of the root that is on disk."""
        if present != number:
            yield from _deleted(range(number + 1, number + 1 + entry.new_count))
        if present != entry.old_number:
            yield from _deleted(entry.units)
            for page in entry.pages:
                yield from _deleted([*rows_below(page, self._cache.row), page])
        yield DROPPED_PARTITION, number_key(number), None

    def replace_root(self, row: Row, *, old: bytes | None, root: NextRoot | None) -> Iterator[Row]:
        """Yield the writes and deletions that replace the `old` row of a key.

        The new row is `root`, which has the number `next_number`, or `row` if `root` is None.
        """
        partition, key, _ = row
        number, new_count = self.next_number, 0 if root is None else len(root.new_units)
        self.next_number += 1 + new_count
        entry = Entry(partition, key, new_count, root_number(old), [], [])
        if old is not None and entry.old_number:
            yield from self._list_old_rows(entry, old, root)
        yield from self._entry_rows(number, entry)
        if root is not None:
            yield from root.unit_rows()
        yield row if root is None else (partition, key, root.record())
        if self._is_pinned(key, number) and (entry.units or entry.pages):
            entry.new_count, self._waiting[number] = 0, key
            yield DROPPED_PARTITION, number_key(number), _encode(entry)
        else:
            yield from self._deletions(number, entry, present=number)

    def _list_old_rows(self, entry: Entry, old: bytes, root: NextRoot | None) -> Iterator[Row]:
        pages = [page for page in page_rows(old) if root is None or page not in root.pages]
        if root is None or not root.kept:
            entry.pages = pages
            return
        for count, page in enumerate(pages, 1):
            entry.units += [unit for unit in rows_below(page, self._cache.row) if unit not in root.kept]
            if count % PAGES_PER_BATCH == 0:
                yield END_OF_BATCH
        entry.units += pages

    def _entry_rows(self, number: int, entry: Entry) -> list[Row]:
        return [
            (DROPPED_PARTITION, COUNTER_KEY, number_key(self.next_number)),
            (DROPPED_PARTITION, number_key(number), _encode(entry)),
        ]

    # --- scratch rows, for work that does not fit into memory

    def scratch_rows(self, contents: list[bytes]) -> tuple[int, list[Row]]:
        """Return a number, and a batch that stores `contents` in the rows with the following numbers.

        The rows are deleted at the next start, or by the next freeze after `release_scratch`.
        """
        number = self.next_number
        self.next_number += 1 + len(contents)
        rows = self._entry_rows(number, Entry(DROPPED_PARTITION, b"", len(contents), 0, [], []))
        return number, rows + [(UNITS_PARTITION, number_key(number + at), each) for at, each in enumerate(contents, 1)]

    def release_scratch(self, number: int) -> None:
        """Make the next freeze delete some scratch rows. Call this only if their batch was written."""
        self._waiting[number] = b""


def _deleted(numbers: Iterable[int]) -> Iterator[Row]:
    for number in numbers:
        yield UNITS_PARTITION, number_key(number), None
