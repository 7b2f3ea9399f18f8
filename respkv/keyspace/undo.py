"""Undo what a script or a transaction has changed, and measure the memory that these changes take. Pure.

This is possible because nothing is sent or logged before it has ended. A script is undone if it uses a key that the
other replicas were not asked about, or takes long. Both are undone if they write too much.
"""

from __future__ import annotations

from itertools import islice

from respkv.datatypes.collection import Collection, Savepoint
from respkv.datatypes.elements.parts import Changes
from respkv.keyspace.events import Event, Message
from respkv.keyspace.limits import Limits, too_large
from respkv.resp.budget import PART_BYTES
from respkv.storage.store import Store
from respkv.versions.records import LIST, STREAM, STRING, is_collection


class Undo:
    """The keys that a script or a transaction changes, as they were before."""

    __slots__ = (
        "_collections",
        "_counted_bytes",
        "_counted_cells",
        "_counted_pairs",
        "_events",
        "_events_count",
        "_kept",
        "_last_record",
        "_limits",
        "_limits_bitmaps",
        "_outdated",
        "_pairs",
        "_pairs_count",
        "_scattered_count",
        "_store",
    )

    def __init__(
        self,
        store: Store,
        *,
        pairs: list[bytes],
        events: list[Event | Message],
        collections: dict[bytes, Collection],
        outdated: dict[bytes, None],
        limits: Limits | None = None,
        limits_bitmaps: bool = True,
    ) -> None:
        """All but the store are fields of a `Keyspace`. Without `limits`, `check_sections` refuses nothing."""
        self._limits = limits
        self._limits_bitmaps = limits_bitmaps
        """False in a linearizable database (see `Keyspace.fits_whole`)."""
        self._scattered_count = 0
        """How many changed cells `written_bytes` has seen in keys that do not fit in memory."""
        self._store = store
        self._pairs = pairs
        self._pairs_count = len(pairs)
        self._last_record = pairs[-1:]
        """Later changes of the same key may have replaced it."""
        self._events = events
        self._events_count = len(events)
        self._collections = collections
        self._outdated = outdated
        self._kept: dict[bytes, tuple[bytes, tuple[Collection, Savepoint] | None, Collection | None]] = {}
        """For each key: its record, its open collection with a savepoint, and its entry in `collections`."""
        self._counted_pairs = max(len(pairs) - 2, 0)
        self._counted_cells: dict[bytes, tuple[Changes, int]] = {}
        self._counted_bytes = -len(pairs[-1]) if pairs else 0
        """What `written_bytes` has seen: the number of items of `pairs` and of changes of each collection, and the size
        of both."""

    def keep(self, partition: int, key: bytes) -> None:
        """Remember a key before a command changes it."""
        if key in self._kept:
            return
        store, opened = self._store, None
        record = store.held(partition, key)
        if is_collection(record) and not store.is_packed(partition, record):
            collection = store.open(partition, key)
            opened = collection, collection.savepoint()
        self._kept[key] = record, opened, self._collections.get(key)

    def written_bytes(self, keys: list[bytes]) -> int:
        """Return about how much memory all changes and messages take.

        Call it after each command that writes, with its keys.
        """
        for key in keys:
            collection = self._collections.get(key)
            if collection is not None:
                self._count_cells(key, collection)
        pairs = self._pairs
        # The last record may still be replaced.
        for place in range(self._counted_pairs, len(pairs) - 2, 2):
            self._counted_bytes += len(pairs[place]) + len(pairs[place + 1]) + PART_BYTES
        self._counted_pairs = max(len(pairs) - 2, 0)
        return (
            self._counted_bytes
            + (len(pairs[-1]) if pairs else 0)
            + (len(self._events) - self._events_count) * PART_BYTES
        )

    def check_sections(self) -> None:
        """Raise RefusalError if the changes may have copied more sections than fit. Call it after `written_bytes`."""
        limits, count = self._limits, self._scattered_count
        if count and limits is not None and not limits.may_scatter(count):
            raise too_large("several transactions or scripts with fewer changes each")

    def _count_cells(self, key: bytes, collection: Collection) -> None:
        kind, limits = collection.kind(), self._limits
        part = collection.parts.get(kind)
        if part is None:
            return
        changes, counted = part.touched, self._counted_cells.get(key)
        changes.unpack_loaded()
        new_count = len(changes.after) - (counted[1] if counted is not None and counted[0] is changes else 0)
        if new_count:
            self._counted_cells[key] = changes, len(changes.after)
            # The changes of a list or a stream nearly always follow one another.
            is_scattered = part.cells.is_divided and kind not in (LIST, STREAM)
            if kind == STRING and not self._limits_bitmaps:
                is_scattered = False
            if is_scattered and limits is not None and not limits.fits(part.cells.size_bytes, count=part.cells.count):
                self._scattered_count += new_count
            for name in islice(reversed(changes.after), new_count):
                cell = changes.after[name]
                if cell is not None:
                    self._counted_bytes += len(name) + len(cell) + PART_BYTES

    def run(self) -> None:
        """Restore all keys."""
        self._pairs[max(self._pairs_count - 1, 0) :] = self._last_record
        del self._events[self._events_count :]
        for key, (record, opened, unsent) in self._kept.items():
            self._outdated.pop(key, None)
            if unsent is None:
                self._collections.pop(key, None)
            else:
                self._collections[key] = unsent
            self._restore(key, record, opened)

    def _restore(self, key: bytes, record: bytes, opened: tuple[Collection, Savepoint] | None) -> None:
        store = self._store
        partition = store.partition(key)
        if opened is not None:
            collection, savepoint = opened
            collection.go_back(savepoint)
            store.garbage.take_back(collection)
            store.update(partition, key, collection)
            return
        store.elements.forget(key)
        if record:
            store.replace(partition, key, record)
        else:
            store.forget(partition, key, by_all=True)
