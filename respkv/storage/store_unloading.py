"""Frees the memory of a `Store`: drops records that are already on disk, and empty entries of absent keys. Pure.

`residency` chooses the records. In each function, `keep` has the keys that requests wait for, which must stay.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from respkv.storage import store_loading
from respkv.storage.garbage import FREED_PER_TURN
from respkv.storage.store import Store


def unload(store: Store, memory_bytes_max: int, *, keep: Container[bytes], partitions_max: int = 8) -> int:
    """Remove some records that have not been used recently, if memory is full. Returns how many."""
    unloaded = 0
    candidates = store.residency.candidates(used_bytes=store.used_bytes, memory_bytes_max=memory_bytes_max)
    for _ in range(partitions_max if prepare_unloading(store, partitions_max) else 0):
        if store.used_bytes <= memory_bytes_max or unloaded >= store.step_size:
            break
        partition, unused = next(candidates)
        unloaded += unload_keys(store, partition, unused, keep=keep, count_max=store.step_size - unloaded)
    return unloaded


def unload_all(store: Store) -> None:
    """Free all that the tables have, at once. That takes long, so it is only for a node that is starting."""
    for partition, records in enumerate(store.partitions):
        unload_keys(store, partition, list(records), keep=(), count_max=len(records))
    while store.residency.surplus_absent_count():
        drop_absent(store, keep=())
    store.elements.cache.unload(store.elements.cache.used_bytes)
    store.garbage.clear()


def prepare_unloading(store: Store, partitions_max: int = 8) -> bool:
    """Add empty entries for the deleted keys of some partitions. Returns whether records may leave memory now.

    Without its entry, a deleted key would be loaded again from its old row.
    """
    while partitions_max and not store.residency.is_prepared():
        partition = store.residency.take_unchecked()
        keys = store.dirty.all_listed(partition)
        for key in keys:
            store_loading.loaded(store, partition, key, None)
        partitions_max -= bool(keys)
    return store.residency.is_prepared()


def unload_keys(
    store: Store,
    partition: int,
    keys: Iterable[bytes],
    *,
    keep: Container[bytes],
    count_max: int = FREED_PER_TURN,
    only_dead: bool = False,
) -> int:
    """Unload the given keys that may leave memory. Returns how many. Call `prepare_unloading` first."""
    residency = store.residency
    candidates = residency.dead_candidates(partition, keys) if only_dead else keys
    victims = residency.victims(partition, candidates, keep=keep, count_max=count_max)
    for key in victims:
        store.remove(partition, key)
    if victims:
        residency.note_unloaded(only_dead=only_dead)
    return len(victims)


def drop_absent(store: Store, *, keep: Container[bytes]) -> None:
    """Remove the oldest entries of keys that do not exist, if there are too many."""
    count_max = store.step_size + store.residency.queue_absent()
    for _ in range(min(store.residency.surplus_absent_count(), count_max)):
        entry = store.residency.take_oldest_absent(keep=keep)
        if entry is not None:
            store.remove(entry[0], entry[1])


def forget_absent(store: Store, partition: int) -> bool:
    """Remove a partition's entries of absent keys, unless records may leave memory. Returns whether it removed any."""
    absent = (
        [] if store.residency.bounded else [key for key, record in store.partitions[partition].items() if not record]
    )
    for key in absent:
        store.remove(partition, key)
    return len(absent) > 0
