"""Keeps a copy of a store from its feed of changes alone, and checks after every turn that the two are equal.

A turn changes few keys, so the check first compares whole dictionaries, which takes microseconds. It decodes only the
records whose bytes differ, as after a collection was opened or a row was loaded.

Rule: The check leaves the node as it is, so a seed plays the same events without it. Most methods that read an open
collection also measure it, tidy it or note its use, so this file reads its fields.

Keys that are only in the tables are compared when they leave or enter memory, at the start, and every 200 turns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Final

from respkv.datatypes.collection import Collection, open_record, without_flushed
from respkv.simulation.disk import Disk
from respkv.simulation.paging.stored_units import Content, contents, record_of
from respkv.storage.changes import Change
from respkv.storage.store import Store
from respkv.versions.records import ABSENT, describe, has_only_lost_expiry, is_collection

CHECKS_PER_AUDIT: Final = 200
"""The keys that are not in memory are compared with the tables once in this many checks."""
PARTITIONS_MAX: Final = 2000
CHECKS_PER_COMPARISON: Final = 20
"""With more partitions, as at the default `ring-size`, comparing their dictionaries costs more than most turns do. They
are then compared once in this many checks."""

_head_of: Final = attrgetter("expiry", "context.floor", "context.intervals")


class FeedCopy:
    """A listener that keeps all records of one process."""

    def __init__(self, store: Store, disk: Disk, *, report: Callable[[str], None]) -> None:
        """`store` is that of a node that starts. `report` is called with each difference."""
        self._store = store
        self._disk = disk
        self._report = report
        self._records: dict[bytes, bytes] = {}
        """The copy: whole records. Only the feed changes it."""
        self._partitions: list[dict[bytes, bytes]] = [{} for _ in store.partitions]
        self._open: dict[bytes, tuple[Any, ...]] = {}
        """The store's dictionaries and open collections, as they were when they last equalled the copy."""
        self._checks_count = 0
        self._period = CHECKS_PER_COMPARISON if len(store.partitions) > PARTITIONS_MAX else 1
        for key in disk.row_keys().union(*store.partitions):
            partition = store.partition(key)
            self._records[key] = without_flushed(self._stored(partition, key), store.flush_stamps[partition])
        store.feed.add(self)

    # --- The listener.

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        for key, record in self._records.items():
            partition = self._store.partition(key)
            for partitions, flush_stamp in flush_stamps.items():
                if partition in partitions:
                    self._records[key] = without_flushed(record, flush_stamp)

    def on_changes(self, changes: list[Change]) -> None:
        opened = self._store.elements.view()
        for partition, key, record in changes:
            whole = self._partitions[partition][key] = record
            if record and key in opened:
                whole, self._open[key] = record_of(opened[key], self._disk), _snapshot(opened[key], self._disk)
            self._records[key] = without_flushed(whole, self._store.flush_stamps[partition])

    # --- The check.

    def check(self) -> None:
        store = self._store
        if not self._checks_count % self._period and store.partitions != self._partitions:
            self._compare(list(self._replaced_keys()))
        opened = store.elements.view()
        if opened or self._open:
            # Commands change open collections in place.
            if changed := [key for key, each in opened.items() if self._open.get(key) != _state(each, self._disk)]:
                self._compare(changed)
            if len(self._open) > len(opened):
                self._open = {key: self._open[key] for key in opened}
        if not self._checks_count % CHECKS_PER_AUDIT:
            self._audit()
        self._checks_count += 1

    def _replaced_keys(self) -> Iterator[bytes]:
        """Yield the keys that were added, removed or changed in the store without a report in the feed."""
        for records, checked in zip(self._store.partitions, self._partitions, strict=True):
            if records != checked:
                yield from sorted({key for key, _ in records.items() ^ checked.items()})
                checked.clear()
                checked.update(records)

    def _audit(self) -> None:
        """Compare the keys that only the copy or the tables have. They cannot change while they are not in memory."""
        store = self._store
        stored = set() if store.residency.resident else self._disk.row_keys()
        self._compare(sorted(stored.union(self._records).difference(*store.partitions)))

    def _compare(self, keys: list[bytes]) -> None:
        store, opened = self._store, self._store.elements.view()
        for key in keys:
            partition = store.partition(key)
            held, copied = self._stored(partition, key), self._records.get(key, ABSENT)
            if has_only_lost_expiry(copied, held):
                copied = self._records[key] = held
            if held != copied and _content(without_flushed(held, store.flush_stamps[partition])) != _content(copied):
                self._report(f"the feed has missed a change of {key!r} from {describe(copied)} to {describe(held)}")
            if not held and not copied:
                self._records.pop(key, None)
            if key in opened:
                self._open[key] = _snapshot(opened[key], self._disk)

    def _stored(self, partition: int, key: bytes) -> bytes:
        """Return the whole record of a key, from memory or from the tables."""
        store = self._store
        if not store.residency.resident and key not in store.partitions[partition]:
            return self._disk.whole_row(partition, key)
        record, collection = store.held(partition, key), store.elements.view().get(key)
        return record_of(collection, self._disk) if record and collection is not None else record


def _state(collection: Collection, disk: Disk) -> tuple[Any, ...]:
    """Return all that an open collection holds, without copying it."""
    cells: list[Content] = []
    for part in collection.parts.values():
        cells += contents(part.cells, disk)
    return _head_of(collection), cells


def _snapshot(collection: Collection, disk: Disk) -> tuple[Any, ...]:
    """Return a deep copy of the `_state` of a collection, to compare with later."""
    (expiry, floor, intervals), cells = _state(collection, disk)
    head = expiry, floor, {actor: list(stamps) for actor, stamps in intervals.items()}
    return head, [dict(each) if isinstance(each, dict) else each for each in cells]


def _content(record: bytes) -> object:
    """Return the contents of a record in a form that does not depend on the order in which elements were packed."""
    if not is_collection(record):
        return record
    collection = open_record(record, is_divisible=False)
    collection.gone = {}
    plain = collection.plain()
    cells = {kind: part.cells.together() for kind, part in collection.parts.items() if part.cells}
    return (_head_of(collection), cells) if plain is None else plain
