"""The open collections in memory. Pure.

A packed collection is a record in the dictionaries of `Store`, as it came from the tables. While it is open, so that
commands and deltas can change it, they hold only its identity: what is needed to compare, count and expire it. This
class has the rest. Large collections stay open, but those of their sections are packed that are not used.

Rule 1: Open collections are measured whenever their record is needed, so at the latest when it goes to the tables.
Until then they cannot have grown by more than what was logged. They are also measured when they become large, and at
the end of a start, because rule 2 makes their size decide whether writes are refused.
Rule 2: Large collections never leave memory, because no single section can be loaded yet.
Rule 3: What commands decode from the cells (`Part.cache_bytes`) is counted after each turn. It is dropped when the
collection is not used, or if it does not fit beside what cannot leave memory. Only types with hidden parts have any.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements import sections
from respkv.datatypes.packed import SMALL_CELLS_MAX, packed_bytes_max
from respkv.errors import INDEXES_TAKE, OutOfMemoryError
from respkv.storage.freeze import Row, in_tables
from respkv.storage.garbage import Garbage
from respkv.storage.section_rows import delete_sections, write_sections
from respkv.versions.records import is_collection

OPEN_BYTES = 1200
OPEN_CELL_BYTES = 110
"""What an open collection takes besides its packed bytes: for itself, and for each element."""
Pack = Callable[[bytes, bytes], None]
"""Adds the elements of a collection that is closed to its record: `Store.add_packed`. As a field it would be a
reference cycle."""


class OpenCollections:
    """The open collections by key."""

    def __init__(self, garbage: Garbage, *, partitions_count: int = 1) -> None:
        self._garbage = garbage
        self._open: dict[bytes, Collection] = {}
        self._used: dict[bytes, None] = {}
        """The keys that were used since the last `pack_unused`."""
        self._unused: list[bytes] = []
        self._closing: Iterator[int] = iter(())
        """Packs the sections of one large collection."""
        self.rows: dict[bytes, set[int]] = {}
        """The numbers of the rows that the tables have for the sections of large collections."""
        self.bytes = 0
        """About how much memory the collections take."""
        self.large_bytes = 0
        """What large collections take of it."""
        self.index_bytes = 0
        """What search indexes take. Like large collections, they cannot leave memory."""
        self._is_indexed: Callable[[bytes], bool] | None = None
        self.is_full = False
        """Whether large collections and indexes fill the memory, so that they must not grow."""
        self.element_bytes: list[int] = [0] * partitions_count
        """For each partition what the elements would take if they were packed, as of the last `count_changed`."""
        self._counted: dict[bytes, tuple[int, int]] = {}
        """The partition of each key, and its share of `element_bytes`."""
        self._uncounted: dict[bytes, None] = {}
        self._caches: dict[bytes, int] = {}
        """The sizes of the caches, in the order of their last use. They are part of `bytes` (rule 3)."""
        self._caches_bytes = 0
        self._unmeasured_caches: dict[bytes, None] = {}

    def get(self, key: bytes) -> Collection | None:
        """Return a collection if it is open, to use it."""
        collection = self._open.get(key)
        if collection is not None:
            self._used[key] = None
            if len(collection.parts) > 1:
                self._unmeasured_caches[key] = None
        return collection

    def view(self) -> Mapping[bytes, Collection]:
        """Return the open collections, without noting a use."""
        return self._open

    def hold(self, key: bytes, collection: Collection, *, packed_bytes: int) -> None:
        """Take a collection that was just opened."""
        self._open[key] = collection
        self._used[key] = self._uncounted[key] = None
        if len(collection.parts) > 1:
            self._unmeasured_caches[key] = None
        self._measure(collection, packed_bytes)

    def replace(self, key: bytes, collection: Collection) -> None:
        if self._open.get(key) is not collection:
            self.forget(key)
            self._open[key] = collection
            self.bytes += collection.bytes
            self.large_bytes += collection.large_bytes
        elif collection.shed:
            self._garbage.add_parts(collection.shed)
            collection.shed = []
            self._measure(collection, 0)
        if collection.is_divided() != (collection.large_bytes > 0):
            self._measure(collection, 0)
        self._used[key] = self._uncounted[key] = None
        if len(collection.parts) > 1:
            self._unmeasured_caches[key] = None

    def count_changed(self, partition_of: Callable[[bytes], int]) -> None:
        """Update `element_bytes`. Doing so at each change would visit all sections of a large collection."""
        for key in list(self._uncounted):
            self._uncount(key)
            partition = partition_of(key)
            size = sum([part.cells.packed_bytes() for part in self._open[key].parts.values()])
            self._counted[key] = partition, size
            self.element_bytes[partition] += size

    def counted_bytes(self, key: bytes) -> int:
        return self._counted[key][1] if key in self._counted else 0

    def _uncount(self, key: bytes) -> None:
        self._uncounted.pop(key, None)
        if key in self._counted:
            partition, size = self._counted.pop(key)
            self.element_bytes[partition] -= size

    def forget(self, key: bytes) -> None:
        collection = self._open.pop(key, None)
        if collection is not None:
            self._uncount(key)
            self._uncount_cache(key)
            self.bytes -= collection.bytes
            self.large_bytes -= collection.large_bytes
            self._garbage.add_collection(collection)

    def size(self, key: bytes) -> int:
        """Return about how much memory a collection takes while it is open, or 0."""
        collection = self._open.get(key)
        return 0 if collection is None else collection.bytes

    def measured_size(self, key: bytes) -> int:
        """Return `size`, after measuring a large collection anew."""
        collection = self._open.get(key)
        if collection is not None and collection.is_divided():
            self._measure(collection, 0)
        return self.size(key)

    def measure_all(self) -> None:
        """Measure all collections anew. The log of a node that starts may have added much to them."""
        for collection in self._open.values():
            self._measure(collection, sum([part.cells.packed_bytes() for part in collection.parts.values()]))

    def limit_large(self, bytes_max: int) -> None:
        """Note whether large collections and indexes may still grow, and keep rule 3. 0 is no limit."""
        self.is_full = 0 < bytes_max < self.pinned_bytes()
        if self._unmeasured_caches:
            self._measure_caches()
        while self._caches and 0 < bytes_max < self.pinned_bytes() + self._caches_bytes:
            self._drop_cache(next(iter(self._caches)))

    def _measure_caches(self) -> None:
        for key in list(self._unmeasured_caches):
            self._uncount_cache(key)
            if size := sum([part.cache_bytes() for part in self._open[key].parts.values()]):
                self._caches[key] = size
                self._caches_bytes += size
                self.bytes += size

    def _uncount_cache(self, key: bytes) -> None:
        self._unmeasured_caches.pop(key, None)
        size = self._caches.pop(key, 0)
        self._caches_bytes -= size
        self.bytes -= size

    def _drop_cache(self, key: bytes) -> None:
        self._uncount_cache(key)
        for part in self._open[key].parts.values():
            part.drop_cache()

    def count_indexes(self, index_bytes: int, *, is_indexed: Callable[[bytes], bool] | None) -> None:
        self.index_bytes, self._is_indexed = index_bytes, is_indexed

    def pinned_bytes(self) -> int:
        """Return what cannot leave memory."""
        return self.large_bytes + self.index_bytes

    def why_full(self) -> OutOfMemoryError:
        """Return the error for a command that would add to `pinned_bytes`. No key shows the size of indexes."""
        cause = f" {INDEXES_TAKE} {self.index_bytes} bytes of it, and cannot move to the disk."
        return OutOfMemoryError(OutOfMemoryError.text + (cause if self.index_bytes > self.large_bytes else ""))

    def check_none_large(self, keys: list[bytes]) -> None:
        """Raise `why_full` if a command has made one of its keys large while memory is full. The caller undoes it.

        Only running a command such as SUNIONSTORE or JSON.SET tells how large its result is.
        """
        if self.is_full and any(map(self.is_divided, keys)):
            raise self.why_full()

    def pins(self, key: bytes) -> bool:
        """Return whether adding to a key adds to `pinned_bytes`."""
        return self.is_divided(key) or (self._is_indexed is not None and self._is_indexed(key))

    def _measure(self, collection: Collection, packed_bytes: int) -> None:
        """Take note of the size of an open collection that is held here."""
        if collection.is_divided():
            now = OPEN_BYTES + sum([part.memory_bytes() for part in collection.parts.values()])
        else:
            now = packed_bytes + OPEN_BYTES + OPEN_CELL_BYTES * _entries_count(collection)
        self.bytes += now - collection.bytes
        collection.bytes = now
        large = now if collection.is_divided() else 0
        self.large_bytes += large - collection.large_bytes
        collection.large_bytes = large

    def whole(self, key: bytes, record: bytes) -> bytes:
        """Return the record of a key with all elements.

        `record` is what the store holds: nothing once FLUSHALL has removed it.
        """
        collection = self._open.get(key) if record else None
        if collection is None:
            return record
        packed = collection.pack_elements()
        self._measure(collection, len(packed))
        # The store may lack the latest changes of this turn. Nobody would accept elements that the record has not seen.
        return collection.identity() + packed

    def is_open(self, key: bytes) -> bool:
        return key in self._open

    def close(self, key: bytes, pack: Pack) -> None:
        """Pack a small collection after its use.

        Most keys are small, and as objects they would take five times the memory.
        """
        collection = self._open.get(key)
        if collection is not None and _is_small(collection):
            pack(key, self._close(key, collection))
            self._used.pop(key, None)

    def _close(self, key: bytes, collection: Collection) -> bytes:
        del self._open[key]
        self._uncount(key)
        self._uncount_cache(key)
        self.bytes -= collection.bytes
        self.large_bytes -= collection.large_bytes
        return collection.pack_elements()

    def is_divided(self, key: bytes) -> bool:
        """Return whether a key holds a large collection."""
        collection = self._open.get(key)
        return collection is not None and collection.is_divided()

    def must_stay(self, key: bytes) -> bool:
        """Return whether a key could not be loaded again (rule 2).

        After an undone change a collection may be undivided in memory, while the tables still have it in sections.
        """
        return key in self.rows or self.is_divided(key)

    def travels_in_pieces(self, key: bytes, record: bytes) -> bool:
        """Return whether the stored record of a key is a collection too large or too long to be sent whole."""
        collection = self._open.get(key)
        if collection is not None:
            return _is_long(collection)
        return len(record) > sections.BYTES_MAX and is_collection(record)

    def section_rows(self, partition: int, key: bytes, record: bytes | None) -> Iterator[Row] | None:
        """Return the rows for a collection that is large or was it, or None for all other keys.

        `record` is what memory has of the key, or None if only the tables know it.
        """
        collection = self._open.get(key)
        if record and collection is not None and collection.is_divided():
            self._measure(collection, 0)
            return write_sections(in_tables(partition), key, collection, self.rows.setdefault(key, set()))
        return self._without_sections(in_tables(partition), key, record) if key in self.rows else None

    def _without_sections(self, partition: int, key: bytes, record: bytes | None) -> Iterator[Row]:
        if record is not None:
            yield partition, key, self.whole(key, record) or None
        yield from delete_sections(partition, key, self.rows.pop(key))

    def pack_unused(self, cells_max: int, pack: Pack) -> bool:
        """Pack some of the open collections and sections that were not used since the last round.

        Returns whether this round is over.
        """
        left = cells_max
        while left > 0:
            count = next(self._closing, None)
            if count is not None:
                left -= 1 + count
                continue
            if not self._unused:
                break
            key = self._unused.pop()
            collection = self._open.get(key)
            left -= 1
            if collection is None:
                continue
            if collection.is_divided():
                if key not in self._used:
                    self._drop_cache(key)
                self._closing = self._close_sections(key, collection)
            elif key not in self._used:
                left -= _entries_count(collection)
                pack(key, self._close(key, collection))
        if left <= 0:
            return False
        self._unused, self._used = list(self._used), {}
        return True

    def _close_sections(self, key: bytes, collection: Collection) -> Iterator[int]:
        are_used = False
        for part in list(collection.parts.values()):
            for count in part.cells.close_unused():
                are_used = are_used or not count
                yield count
        if self._open.get(key) is collection:
            self._measure(collection, 0)
            if are_used:
                # Look again in the next round.
                self._used[key] = None

    def clear(self) -> None:
        self._garbage.add_dictionaries([self._open])
        self._open, self._used, self._unused = {}, {}, []
        self._caches, self._unmeasured_caches = {}, {}
        self.bytes = self.large_bytes = self._caches_bytes = 0
        self.element_bytes, self._counted, self._uncounted = [0] * len(self.element_bytes), {}, {}


def _is_small(collection: Collection) -> bool:
    """Return whether it can be packed after each use."""
    if _entries_count(collection) > SMALL_CELLS_MAX:
        return False
    size = 0
    for part in collection.parts.values():
        if part.cells.is_divided:
            return False
        size += part.cells.packed_bytes()
    return size <= packed_bytes_max(collection.kind())


def _is_long(collection: Collection) -> bool:
    """Return whether it is large, or has a few long elements."""
    size = 0
    for part in collection.parts.values():
        if part.cells.is_divided:
            return True
        size += part.cells.packed_bytes()
    return size > sections.BYTES_MAX


def _entries_count(collection: Collection) -> int:
    """Return how much there is to pack or to open: elements, and removals of elements that have not arrived yet."""
    return collection.count() + len(collection.gone)
