"""The collections in memory that are open: deserialized, so that commands and deltas can change them. Pure.

A *packed* collection is a serialized record in the dictionaries of `Store`, as it came from the tables. While a
collection is open, the dictionaries hold only its identity: what is needed to compare, count and expire it. This class
has the rest. Large (*divided*) collections stay open while their keys are in memory. Their unused sections are packed,
and `cache` unloads sections that are already on disk. `stored` says how the tables hold each large collection, and
`collection_freeze` writes them there.

Rule 1: Small collections are measured whenever their record is needed, so at the latest when it goes to the tables.
Until then they cannot have grown by more than what was logged. Large collections are measured after each change,
because a short delta can copy many sections.
Rule 2: A large collection leaves memory only if the tables have it as a root (`paged_rows`). Before format 8, neither
the collection nor its sections can leave memory.
Rule 3: Data that commands decode from the cells and cache (`Part.cache_bytes`) is counted after each turn. It is
dropped when the collection is not used, or if it does not fit beside the memory that cannot be unloaded
(`pinned_bytes`). Only types with hidden parts have such a cache.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements import sections
from respkv.datatypes.packed import SMALL_CELLS_MAX, packed_bytes_max
from respkv.datatypes.types.ranking import MEMBER_BYTES
from respkv.errors import INDEXES_TAKE, OutOfMemoryError
from respkv.storage.dropped_rows import DroppedRows
from respkv.storage.garbage import Garbage
from respkv.storage.paged_rows import open_root
from respkv.storage.section_cache import SectionCache
from respkv.storage.stored_collections import StoredCollections
from respkv.versions.records import context_end, is_collection

OPEN_BYTES = 1200
OPEN_CELL_BYTES = 110
"""The memory overhead of an open collection beyond its packed bytes: a fixed amount, and an amount per element."""
PAGES_FREED_AT_ONCE = 4
"""A large collection that leaves memory frees this many pages at once, and the rest later. Most have no more."""
REMOVAL_BYTES = 300
REMOVALS_SHARE = 8
REMOVALS_MIN = 20_000
"""If the removal of an element arrives before the element, the replica remembers the removal, in about `REMOVAL_BYTES`.
A collection is `lagging` once it has more than `REMOVALS_MIN` such removals, and they take more than `maxmemory //
REMOVALS_SHARE`."""
REMOVALS_SAMPLED: Final = 64
Pack = Callable[[bytes, bytes], None]
"""`Store.add_packed`, which appends the elements of a closed collection to its record. It is passed as an argument,
because storing it would create a reference cycle."""


class OpenCollections:
    """The open collections by key."""

    def __init__(self, garbage: Garbage, *, partitions_count: int = 1) -> None:
        self._garbage = garbage
        self._open: dict[bytes, Collection] = {}
        self._used: dict[bytes, None] = {}
        """The keys that were used since the last `pack_unused`."""
        self._unused: list[bytes] = []
        self._closing: Iterator[int] = iter(())
        """The generator that is packing the unused sections of one large collection, step by step."""
        self.cache = SectionCache()
        self.dropped_rows = DroppedRows(self.cache)
        self.stored = StoredCollections(partitions_count=partitions_count)
        self.bytes = 0
        """The approximate memory used by the open collections, excluding what `cache` counts."""
        self.large_bytes = 0
        """The part of `bytes` that large collections need as long as their keys are in memory."""
        self.unstored_bytes = 0
        """The part of `bytes` used by changed sections and pages, which can leave memory after the next freeze."""
        self.lagging: dict[bytes, list[tuple[int, bytes]]] = {}
        """The keys that remember too many removals of elements that this node has not received, each with a sample of
        the removals. These keys accept no further deltas from their leaders until they are repaired."""
        self._removals_max = 0
        self.index_bytes = 0
        """The memory used by search indexes. Like `large_bytes`, it cannot be unloaded."""
        self._is_indexed: Callable[[bytes], bool] | None = None
        self.is_full = False
        """Whether large collections and indexes fill the memory, so that they must not grow."""
        self.element_bytes: list[int] = [0] * partitions_count
        """For each partition, the packed size of its open collections, as of the last `count_changed`."""
        self._counted: dict[bytes, tuple[int, int]] = {}
        """The partition of each key, and its share of `element_bytes`."""
        self._uncounted: dict[bytes, None] = {}
        self._caches: dict[bytes, int] = {}
        """The size of each collection's cache of decoded data, least recently used first. Included in `bytes`."""
        self._caches_bytes = 0
        self._unmeasured_caches: dict[bytes, None] = {}

    def get(self, key: bytes) -> Collection | None:
        """Return a collection if it is open, and mark it as used."""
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
        """Add a collection that was just opened."""
        self._open[key] = collection
        self._used[key] = self._uncounted[key] = None
        if len(collection.parts) > 1:
            self._unmeasured_caches[key] = None
        _build_orders(collection)
        self.measure(key, collection, packed_bytes)

    def borrow(self, key: bytes, collection: Collection) -> None:
        """Add a collection only for reading. It is not measured, and no order is built before a command needs it."""
        self._open[key] = collection

    def return_borrowed(self) -> None:
        """Forget all collections of a scratch store that has only borrowed ones."""
        self._open.clear()
        self._used.clear()
        self._unmeasured_caches.clear()

    def abandon(self) -> None:
        """Free all collections of a scratch store that is not used any more, including the deleted ones."""
        self._open.clear()
        self._garbage.clear()

    def hold_root(self, key: bytes, root: bytes) -> None:
        """Open and add a large collection, given its root row from the tables."""
        self.stored.note_root(key)
        self.hold(key, open_root(root, self.cache), packed_bytes=0)

    def begin_paging(self) -> None:
        """Write large collections as roots and pages from now on. The next freeze converts those already on disk."""
        if not self.stored.is_paging and self.cache.is_connected:
            self.stored.is_paging = True
            self.measure_all()

    # INFO sections_read: Sections of large collections read from disk so far.
    # INFO sections_read_bytes: Size of the sections read from disk so far.
    # INFO sections_dropped_from_memory: Sections unloaded from the cache so far.
    # INFO sections_cached_bytes: Memory of the cached sections.
    # INFO sections_changed_bytes: Memory of the changed sections that are not in RocksDB yet.
    # INFO collections_lagging: Large collections that accept no changes from their leaders until they are repaired.
    def figures(self) -> dict[str, int]:
        """Return the fields for INFO."""
        return {
            "sections_read": self.cache.reads_total,
            "sections_read_bytes": self.cache.read_bytes_total,
            "sections_dropped_from_memory": self.cache.unloaded_total,
            "sections_cached_bytes": self.cache.used_bytes,
            "sections_changed_bytes": self.unstored_bytes,
            "collections_lagging": len(self.lagging),
        }

    def unload_root(self, key: bytes) -> int:
        """Drop a large collection from memory that is unchanged on disk. Returns the packed size of its cells."""
        collection = self._open[key]
        self.stored.roots.remove(key)
        for part in collection.parts.values():
            for directory in part.directories():
                directory.free(PAGES_FREED_AT_ONCE)
        self.forget(key)
        return collection.packed_bytes()

    def replace(self, key: bytes, collection: Collection) -> None:
        if self._open.get(key) is not collection:
            self.forget(key)
            self._open[key] = collection
            self._add_sizes(collection, 1)
        elif collection.shed:
            self._garbage.add_parts(collection.shed)
            collection.shed = []
            self.stored.note_dropped(key)
        if collection.pinned_bytes or collection.is_divided():
            self.measure(key, collection, 0)
        if collection.gone or self.lagging:
            self._check_removals(key, collection)
        self._used[key] = self._uncounted[key] = None
        if len(collection.parts) > 1:
            self._unmeasured_caches[key] = None

    def _check_removals(self, key: bytes, collection: Collection) -> None:
        """Keep a key in `lagging` while it remembers too many removals of elements that have not arrived.

        A repair merges many deltas. So a sample is checked first, and all removals only if the lag may be over.
        """
        if 0 < self._removals_max < len(collection.gone):
            if key in self.lagging and _estimate_unseen(collection, self.lagging[key]) > self._removals_max:
                return
            collection.forget_seen_removals()
        if 0 < self._removals_max < len(collection.gone):
            self.lagging[key] = list(collection.gone)[:: max(len(collection.gone) // REMOVALS_SAMPLED, 1)]
        else:
            self.lagging.pop(key, None)

    def _add_sizes(self, collection: Collection, factor: int) -> None:
        self.bytes += factor * collection.bytes
        self.large_bytes += factor * collection.pinned_bytes
        self.unstored_bytes += factor * collection.unstored_bytes

    def count_changed(self, partition_of: Callable[[bytes], int]) -> None:
        """Update `element_bytes`. Doing so at each change would slow down commands."""
        for key in list(self._uncounted):
            self._uncount(key)
            partition = partition_of(key)
            size = self._open[key].packed_bytes()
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
        collection = self._open.get(key)
        if collection is not None:
            self._remove(key, collection)
            self._garbage.add_collection(collection)
            self.stored.note_dropped(key)

    def _remove(self, key: bytes, collection: Collection) -> None:
        del self._open[key]
        self._uncount(key)
        self._uncount_cache(key)
        self._add_sizes(collection, -1)
        if self.lagging:
            self.lagging.pop(key, None)

    def size(self, key: bytes) -> int:
        """Return about how much memory a collection takes while it is open, or 0."""
        collection = self._open.get(key)
        return 0 if collection is None else collection.bytes

    def measured_size(self, key: bytes) -> int:
        """Return `size`. For a large collection, return what it would take with all its sections in memory, packed."""
        collection = self._open.get(key)
        if collection is None or not collection.is_divided():
            return self.size(key)
        orders = [order for part in collection.parts.values() for order in part.directories()[1:]]
        orders_bytes = sum([order.size_bytes + MEMBER_BYTES * order.count for order in orders])
        return OPEN_BYTES + collection.packed_bytes() + orders_bytes

    def measure_all(self) -> None:
        """Measure all collections again. Replaying the log at startup may have added much to them."""
        for key, collection in self._open.items():
            self.measure(key, collection, collection.packed_bytes())

    def limit_large(self, bytes_max: int) -> None:
        """Set `is_full`, and drop caches of decoded data that exceed `bytes_max` (rule 3). 0 means no limit."""
        self.is_full = 0 < bytes_max < self.pinned_bytes()
        self._removals_max = max(bytes_max // REMOVALS_SHARE // REMOVAL_BYTES, REMOVALS_MIN) if bytes_max else 0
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
        """Return the memory that cannot be unloaded: search indexes, and the fixed part of large collections."""
        return self.large_bytes + self.index_bytes

    def why_full(self) -> OutOfMemoryError:
        """Return the error for a command that would add to `pinned_bytes`.

        If indexes are the main cause, the error says so, because their size does not show in any key.
        """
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

    def measure(self, key: bytes, collection: Collection, packed_bytes: int) -> None:
        """Update the recorded size of an open collection."""
        self._add_sizes(collection, -1)
        if collection.is_divided():
            size, lists_bytes, unstored_bytes = OPEN_BYTES, 0, 0
            for part in collection.parts.values():
                for directory in part.directories():
                    size += directory.memory_bytes()
                    lists_bytes += directory.list_bytes()
                    unstored_bytes += directory.unstored_bytes()
            collection.bytes = size
            collection.pinned_bytes = lists_bytes if self.stored.is_paging else size
            collection.unstored_bytes = unstored_bytes if self.stored.is_paging else 0
        else:
            collection.bytes = packed_bytes + OPEN_BYTES + OPEN_CELL_BYTES * _entries_count(collection)
            collection.pinned_bytes = collection.unstored_bytes = 0
        self._add_sizes(collection, 1)
        if collection.unstored_bytes or (not collection.pinned_bytes and key in self.stored.roots):
            self.stored.unstored[key] = None

    def whole(self, key: bytes, record: bytes) -> bytes:
        """Return the record of a key with all elements.

        `record` is what the store holds, which is ABSENT once a flush has removed the key.
        """
        collection = self._open.get(key) if record else None
        if collection is None:
            return record
        # The store's identity may lack the latest changes of this turn. A record is invalid if it has elements that its
        # identity does not cover, so use the collection's own.
        whole = collection.pack_collection()
        self.measure(key, collection, len(whole) - context_end(whole))
        return whole

    def is_open(self, key: bytes) -> bool:
        return key in self._open

    def close(self, key: bytes, pack: Pack) -> None:
        """Pack a small collection after its use.

        Most collections are small, and as Python objects they would take five times the memory.
        """
        collection = self._open.get(key)
        if collection is not None and _is_small(collection):
            pack(key, self._close(key, collection))
            self._used.pop(key, None)

    def _close(self, key: bytes, collection: Collection) -> bytes:
        self._remove(key, collection)
        return collection.pack_elements()

    def is_divided(self, key: bytes) -> bool:
        """Return whether a key holds a large collection."""
        collection = self._open.get(key)
        return collection is not None and collection.is_divided()

    def must_stay(self, key: bytes) -> bool:
        """Return whether a key must stay in memory, because it could not be loaded from the tables again (rule 2).

        After an undone change a collection may be undivided in memory, while the tables still have it in sections.
        """
        return key in self.stored.rows or (key in self.stored.roots) != self.is_divided(key)

    def travels_in_pieces(self, key: bytes, record: bytes) -> bool:
        """Return whether a key holds a collection with too many elements or bytes to be sent in one message."""
        collection = self._open.get(key)
        if collection is not None:
            return _is_long(collection)
        return len(record) > sections.BYTES_MAX and is_collection(record)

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
            self.measure(key, collection, 0)
            if are_used:
                # Look again in the next round.
                self._used[key] = None

    def clear(self) -> None:
        self._garbage.add_dictionaries([self._open])
        self._open, self._used, self._unused = {}, {}, []
        self._caches, self._unmeasured_caches = {}, {}
        self.bytes = self.large_bytes = self.unstored_bytes = self._caches_bytes = 0
        self.lagging = {}
        self.stored.clear()
        self.element_bytes, self._counted, self._uncounted = [0] * len(self.element_bytes), {}, {}


def _estimate_unseen(collection: Collection, sample: list[tuple[int, bytes]]) -> int:
    """Estimate from a sample how many removals in `gone` still wait for the write that they remove."""
    unseen_count = 0
    for place in sample:
        versions = collection.gone.get(place)
        if versions and not collection.context.has_seen(versions[-1]):
            unseen_count += 1
    return len(collection.gone) * unseen_count // len(sample)


def _build_orders(collection: Collection) -> None:
    """Build the sort orders of a large collection before it is measured.

    An order that a read built later would never be written to the tables.
    """
    for part in collection.parts.values():
        if part.cells.is_divided:
            part.build_order()


def _is_small(collection: Collection) -> bool:
    """Return whether a collection is small enough to be packed after each use."""
    if _entries_count(collection) > SMALL_CELLS_MAX:
        return False
    size = 0
    for part in collection.parts.values():
        if part.is_divided():
            return False
        size += part.cells.packed_bytes()
    return size <= packed_bytes_max(collection.kind())


def _is_long(collection: Collection) -> bool:
    """Return whether a collection is divided into sections, or has a few very long elements."""
    size = 0
    for part in collection.parts.values():
        if part.cells.is_divided:
            return True
        size += part.cells.packed_bytes()
    return size > sections.BYTES_MAX


def _entries_count(collection: Collection) -> int:
    """Return how much there is to pack or to open: elements, and removals of elements that have not arrived yet."""
    return collection.count() + len(collection.gone)
