"""Loads rows from the tables (RocksDB) into a `Store`. Pure.

A row is loaded because a request needs its key (`cold`, `loaded`), because the node starts or takes over a partition
(`warm`), or because the *startup scan* reads all rows to count them (`startup_scan`).

Rule: Each row is added to the counts and to its hash tree exactly once, whichever of these paths reads it first.
`residency` knows which rows the startup scan has not read yet.
"""

from __future__ import annotations

from collections.abc import Iterable

from respkv.datatypes.collection import Collection, without_flushed
from respkv.storage.freeze import in_tables
from respkv.storage.paged_rows import cells_bytes, is_root
from respkv.storage.section_rows import refers_to_rows
from respkv.storage.store import Store
from respkv.versions.records import (
    ABSENT,
    floor_of,
    identity,
)


def recall(store: Store, partition: int, key: bytes) -> bool:
    """Load a key if that needs no disk access. Returns whether it is now in memory, or known to be absent."""
    if store.residency.resident:
        return True
    record = store.partitions[partition].get(key)
    if record is not None:
        store.residency.reference_bits.note_use(record)
        return True
    record = store.cached_rows.get(partition, key)
    if record is not None:
        loaded(store, partition, key, record or None)
    return record is not None


def cold(store: Store, keys: Iterable[bytes]) -> list[tuple[int, bytes]]:
    """Try `recall` on each key. Returns (partition, key) of the keys that still have to be loaded from disk."""
    if store.residency.resident:
        return []
    cold: list[tuple[int, bytes]] = []
    for key in keys:
        partition = store.layout.partition(key)
        if not recall(store, partition, key):
            cold.append((partition, key))
    return cold


def load_blocking(store: Store, key: bytes) -> bool:
    """Load a cold key while the event loop waits for the disk. Returns whether it did.

    It does not if a queued request waits for the key, because the caller would overtake that request.
    """
    cache = store.elements.cache
    if not cache.is_connected or store.cached_rows.is_awaited(key):
        return False
    partition = store.layout.partition(key)
    loaded(store, partition, key, cache.row(in_tables(partition), key))
    return True


def loaded(store: Store, partition: int, key: bytes, record: bytes | None) -> None:
    """Add the result of a load to memory, unless the key is there already. `record` is None if it has no row."""
    records = store.partitions[partition]
    if key in records:
        return
    if record is not None and is_root(record):
        _load_root(store, partition, key, record)
        return
    if record and store.flush_stamps[partition]:
        record = without_flushed(record, store.flush_stamps[partition])
    if not record:
        record = ABSENT
        store.residency.note_absent(partition, key)
    if record and store.residency.unread and store.residency.is_unread(partition, key):
        store.unread_totals.note(partition, key, record, -1)
        store.count_row(partition, key, record, memory_bytes_max=0, keeps_dead=True)
    else:
        store.add_unchanged(partition, key, record)
        store.key_counts.load(partition, key, record)


def _load_root(store: Store, partition: int, key: bytes, root: bytes) -> None:
    """Load a large collection from its root. No section is read, unless a flush has removed some of its elements."""
    if root < store.flush_stamps[partition]:
        store.drop_root(partition, key)
        loaded(store, partition, key, None)
        return
    if not store.residency.is_unread(partition, key):
        store.elements.stored.cold_bytes[partition] -= cells_bytes(root)
        store.add_unchanged(partition, key, identity(root))
        store.key_counts.load(partition, key, identity(root))
    else:
        store.unread_totals.note(partition, key, identity(root), -1, cells_bytes=cells_bytes(root))
        store.count_row(partition, key, identity(root), memory_bytes_max=0, keeps_dead=True)
    store.elements.hold_root(key, root)
    if _is_partly_flushed(store, partition, root):
        store.update(partition, key, store.open(partition, key))


def _is_partly_flushed(store: Store, partition: int, record: bytes) -> bool:
    return floor_of(record) < store.lowest_version(partition)


def warm(store: Store, partition: int, key: bytes, record: bytes, *, memory_bytes_max: int) -> None:
    """Count a row that is new to the store, and keep it if there is room. If its key is in memory, merge it instead."""
    record = without_flushed(record, store.flush_stamps[partition])
    if not record:
        return
    if key in store.partitions[partition]:
        store.merge_other(partition, key, record)
        return
    if store.feed.is_on:
        store.feed.tell([(partition, key, record)])
    store.count_row(partition, key, record, memory_bytes_max=memory_bytes_max, keeps_dead=False)


def warm_divided(store: Store, partition: int, key: bytes, collection: Collection) -> None:
    """Count and keep a large collection when the node starts."""
    collection.flush(store.flush_stamps[partition])
    store.update(partition, key, collection)


def begin_startup_scan(store: Store, partitions: list[int]) -> None:
    """Note that the counts and trees of these partitions cover only what is in memory."""
    store.trees.spoil(partitions)
    store.residency.begin_startup_scan(partitions)


def startup_scan(
    store: Store, partition: int, rows: list[tuple[bytes, bytes]], next_hash: int | None, *, memory_bytes_max: int
) -> None:
    """Count the next unread rows of a partition, which end before `next_hash`. The rows must be up to date."""
    records, flush_stamp, counts = store.partitions[partition], store.flush_stamps[partition], store.key_counts
    keys_before, bytes_before = counts.live[partition], counts.live_bytes[partition]
    bytes_max = store.residency.startup_scan_bytes_max(memory_bytes_max)
    for key, record in rows:
        if key in records:
            continue
        if is_root(record):
            _startup_scan_root(store, partition, key, record, memory_bytes_max=bytes_max)
        elif record < flush_stamp:
            store.with_flushed_rows.add(partition)
        # The large collections of earlier formats are always in memory.
        elif not refers_to_rows(record) and (left := without_flushed(record, flush_stamp) if flush_stamp else record):
            store.unread_totals.note(partition, key, left, -1)
            store.count_row(partition, key, left, memory_bytes_max=bytes_max, keeps_dead=False)
    if next_hash is None:
        end_startup_scan(store, partition)
    else:
        keys_count, size = counts.live[partition] - keys_before, counts.live_bytes[partition] - bytes_before
        store.residency.advance_startup_scan(
            partition, next_hash, rows_count=len(rows), keys_count=keys_count, size=size
        )


def _startup_scan_root(store: Store, partition: int, key: bytes, root: bytes, *, memory_bytes_max: int) -> None:
    if root < store.flush_stamps[partition]:
        store.drop_root(partition, key)
    elif _is_partly_flushed(store, partition, root):
        # Load the collection, because its hash in the tree depends on which elements the flush has left.
        _load_root(store, partition, key, root)
    else:
        store.unread_totals.note(partition, key, identity(root), -1, cells_bytes=cells_bytes(root))
        store.count_row(partition, key, identity(root), memory_bytes_max=memory_bytes_max, keeps_dead=False)
        if key in store.partitions[partition]:
            store.elements.hold_root(key, root)
        else:
            store.elements.stored.cold_bytes[partition] += cells_bytes(root)
            store.large_keys.note_row(key, root)


def end_startup_scan(store: Store, partition: int) -> None:
    store.unread_totals.end(partition)
    store.residency.end_startup_scan(partition)
    if partition not in store.unswept:
        store.trees.trust(partition)
