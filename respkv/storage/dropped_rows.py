"""Deletes the rows of units to which no root refers, even after a crash. Pure.

Before a freeze changes the rows of a large collection, it writes an *entry* into DROPPED_PARTITION. That names the new
rows and the old ones. The root in the tables tells which of them are not needed, and the entry is deleted after those.
So a start finds all that is left over without reading a section.

Rule 1: No row is deleted that a reader of an earlier state may need. Such a reader `pin`s the key. The entry then waits
for a later freeze, and names only the old rows.
Rule 2: A freeze deals with the waiting entries before it writes any root. A later root would make the entry of an
interrupted freeze look as if that had ended.
Rule 3: A page is deleted after the units that it lists. So a page that is missing has left nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from respkv.storage.freeze import DROPPED_PARTITION, UNITS_PARTITION, Row
from respkv.storage.paged_rows import NextRoot, page_rows, root_number, rows_below
from respkv.storage.row_keys import number_key
from respkv.storage.section_cache import SectionCache

COUNTER_KEY: Final = b"next"
"""The row in DROPPED_PARTITION with the first number that was not in use when it was made."""
NUMBERS_SKIPPED: Final = 1 << 32
"""A start skips this many numbers, because that row may have been written after a later one."""


class Entry(msgspec.Struct, array_like=True):
    """What one change of a root leaves to delete. The key of its row is the number of the new root."""

    partition: int
    """Its number in the tables."""
    key: bytes
    new_count: int
    """How many new rows follow its number. They are deleted unless the tables have the new root."""
    old_number: int
    """That of the old root. Unless the tables still have it, the following rows are deleted."""
    units: list[int]
    pages: list[int]
    """These go together with all units that they list."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Entry).decode


class DroppedRows:
    """The numbers of new rows, and the entries that wait."""

    def __init__(self, cache: SectionCache) -> None:
        self._cache = cache
        self.next_number = 1
        self._waiting: dict[int, bytes] = {}
        """The key of each entry that the tables have, by its number."""
        self._pins: dict[bytes, list[int]] = {}
        """For each reader of a key, `next_number` as it was when the reader began."""

    def restore(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Take (key, content) of all rows of DROPPED_PARTITION, when the node starts."""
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
        """Yield the deletions for the entries that need not wait any more (rule 2)."""
        for number, key in list(self._waiting.items()):
            if not self._is_pinned(key, number):
                del self._waiting[number]
                content = self._cache.row(DROPPED_PARTITION, number_key(number))
                assert content is not None
                entry = _decode(content)
                present = root_number(self._cache.row(entry.partition, key))
                yield from self._deletions(number, entry, present=present)

    def _deletions(self, number: int, entry: Entry, *, present: int) -> Iterator[Row]:
        """`present` is the number of the root that the tables have."""
        if present != number:
            yield from _deleted(range(number + 1, number + 1 + entry.new_count))
        if present != entry.old_number:
            yield from _deleted(entry.units)
            for page in entry.pages:
                yield from _deleted([*rows_below(page, self._cache.row), page])
        yield DROPPED_PARTITION, number_key(number), None

    def replace_root(self, row: Row, *, old: bytes | None, root: NextRoot | None) -> Iterator[Row]:
        """Yield what replaces the `old` row of a key: by a root with the number `next_number`, or else by `row`."""
        partition, key, _ = row
        number, new_count = self.next_number, 0 if root is None else len(root.new_units)
        self.next_number += 1 + new_count
        entry = Entry(partition, key, new_count, root_number(old), [], [])
        if old is not None and entry.old_number:
            self._list_old_rows(entry, old, root)
        yield from self._entry_rows(number, entry)
        if root is not None:
            yield from root.unit_rows()
        yield row if root is None else (partition, key, root.record())
        if self._is_pinned(key, number) and (entry.units or entry.pages):
            entry.new_count, self._waiting[number] = 0, key
            yield DROPPED_PARTITION, number_key(number), _encode(entry)
        else:
            yield from self._deletions(number, entry, present=number)

    def _list_old_rows(self, entry: Entry, old: bytes, root: NextRoot | None) -> None:
        pages = [page for page in page_rows(old) if root is None or page not in root.pages]
        if root is None or not root.kept:
            entry.pages = pages
            return
        for page in pages:
            entry.units += [unit for unit in rows_below(page, self._cache.row) if unit not in root.kept]
        entry.units += pages

    def _entry_rows(self, number: int, entry: Entry) -> list[Row]:
        return [
            (DROPPED_PARTITION, COUNTER_KEY, number_key(self.next_number)),
            (DROPPED_PARTITION, number_key(number), _encode(entry)),
        ]

    # --- scratch rows, for work that does not fit into memory

    def scratch_rows(self, contents: list[bytes]) -> tuple[int, list[Row]]:
        """Return a number, and a batch that stores these contents under the following ones.

        A start deletes them, and so does the next freeze after `release_scratch`.
        """
        number = self.next_number
        self.next_number += 1 + len(contents)
        rows = self._entry_rows(number, Entry(DROPPED_PARTITION, b"", len(contents), 0, [], []))
        return number, rows + [(UNITS_PARTITION, number_key(number + at), each) for at, each in enumerate(contents, 1)]

    def release_scratch(self, number: int) -> None:
        """Call this only if the batch was written."""
        self._waiting[number] = b""


def _deleted(numbers: Iterable[int]) -> Iterator[Row]:
    for number in numbers:
        yield UNITS_PARTITION, number_key(number), None
