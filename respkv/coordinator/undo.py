"""Undo what a script has changed, if it uses a key that the other replicas were not asked about. Pure.

This is possible because nothing is sent or logged before the script has ended.
"""

from __future__ import annotations

from respkv.coordinator.events import Event, Message
from respkv.datatypes.collection import Collection, Mark
from respkv.storage.store import Store
from respkv.versions.records import is_collection


class Undo:
    """The keys that a script changes, as they were before."""

    __slots__ = ("_collections", "_events", "_events_count", "_kept", "_last_record", "_outdated", "_pairs", "_pairs_count", "_store")

    def __init__(
        self,
        store: Store,
        *,
        pairs: list[bytes],
        events: list[Event | Message],
        collections: dict[bytes, Collection],
        outdated: dict[bytes, None],
    ) -> None:
        """All but the store are fields of a `Keyspace`."""
        self._store = store
        self._pairs = pairs
        self._pairs_count = len(pairs)
        self._last_record = pairs[-1:]
        """Later changes of the same key may have replaced it."""
        self._events = events
        self._events_count = len(events)
        self._collections = collections
        self._outdated = outdated
        self._kept: dict[bytes, tuple[bytes, tuple[Collection, Mark] | None, Collection | None]] = {}
        """For each key: its record, its open collection with a mark, and its entry in `collections`."""

    def keep(self, partition: int, key: bytes) -> None:
        """Remember a key before a command changes it."""
        if key in self._kept:
            return
        store, opened = self._store, None
        record = store.held(partition, key)
        if is_collection(record) and not store.is_packed(record):
            collection = store.open(partition, key)
            opened = collection, collection.mark()
        self._kept[key] = record, opened, self._collections.get(key)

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

    def _restore(self, key: bytes, record: bytes, opened: tuple[Collection, Mark] | None) -> None:
        store = self._store
        partition = store.partition(key)
        if opened is not None:
            collection, mark = opened
            collection.go_back(mark)
            store.garbage.take_back(collection)
            store.update(partition, key, collection)
            return
        store.elements.forget(key)
        if record:
            store.replace(partition, key, record)
        else:
            store.forget(partition, key, by_all=True)
