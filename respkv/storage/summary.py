"""The *summary*: counts and hash trees that a clean stop saves, so that the next start is ready without a scan. Pure.

It describes the rows of the tables, except those of the keys that it names. These are the keys that had changed in
memory. A start reads their rows, like those of the keys in the log. The startup scan still reads all others, but in the
background, to fill memory, to find the keys that expire, and to check the summary (see `unread_totals`).

Rule 1: A summary is only a cache. It names the state of the tables, which every write to them changes, and it is
ignored in any other state. So it does not matter which release has run meanwhile, or whether the node has crashed.
Rule 2: A partition that it leaves out, or that was flushed since, is counted by the scan.
Rule 3: Its size and the time to write it are bounded, however many keys there are.
"""

from __future__ import annotations

from array import array
from itertools import accumulate, takewhile
from typing import Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.datatypes.collection import without_flushed
from respkv.storage.freeze import in_tables
from respkv.storage.hash_trees import item_hash
from respkv.storage.key_counts import Totals
from respkv.storage.paged_rows import cells_bytes, is_root
from respkv.storage.section_cache import ReadRow
from respkv.storage.store import Store
from respkv.versions.records import identity

VERSION: Final = 1
"""Raise it when the layout, the counts or the hashes change. Summaries of other versions are ignored."""
NAMES_MAX: Final = 200_000
NAMES_BYTES_MAX: Final = 16 << 20
"""These limits apply to the changed keys, and again to the keys that expire next."""
KEYS_MIN: Final = 50_000
BYTES_MIN: Final = 64 << 20
"""A start reads a smaller store in a fraction of a second."""
_ALL: Final = 1 << 60


class PartitionSummary(msgspec.Struct, array_like=True):
    """The rows of one partition, without those of the `changed` keys."""

    flush_stamp: bytes
    changed: list[bytes]
    leaves: bytes
    totals: tuple[int, int, int, int, int, int]


class Summary(msgspec.Struct, array_like=True):
    """The content of the file."""

    version: int
    tables_state: bytes
    ring_size: int
    partitions: dict[int, PartitionSummary]
    expiring: list[tuple[int, bytes]]
    """The keys that expire next, each behind its time. The scan would find them too late."""


def is_worth_saving(store: Store) -> bool:
    counts = store.key_counts
    rows_count = store.keys_count() + counts.reapable_count + counts.cold_reapable.count()
    return rows_count >= KEYS_MIN or store.live_bytes(range(store.layout.count)) >= BYTES_MIN


def encode(store: Store, *, tables_state: bytes) -> bytes:
    """Return the summary of a node that has stopped, and whose tables have everything that was written to them."""
    store.update_trees(_ALL)
    partitions: dict[int, PartitionSummary] = {}
    names_count = names_bytes = 0
    for partition, changed in enumerate(_changed_keys(store)):
        is_counted = partition not in store.trees.spoilt and not store.key_counts.overdue.dropped_count(partition)
        size = sum(map(len, changed))
        fits = names_count + len(changed) <= NAMES_MAX and names_bytes + size <= NAMES_BYTES_MAX
        if is_counted and fits and not store.layout.is_hidden(partition):
            partitions[partition] = _summarize(store, partition, list(changed))
            names_count, names_bytes = names_count + len(changed), names_bytes + size
    return msgspec.msgpack.encode(Summary(VERSION, tables_state, store.layout.ring_size, partitions, _expiring(store)))


def _changed_keys(store: Store) -> list[dict[bytes, None]]:
    """Return for each partition the keys that are counted with another record than their row."""
    found: list[dict[bytes, None]] = []
    for partition, records in enumerate(store.partitions):
        store.dirty.list_new(partition, records)
        # Unless all keys are in memory, one that is not there is counted as its row.
        found.append(
            {key: None for key in store.dirty.all_listed(partition) if key in records or store.residency.resident}
        )
    stored = store.elements.stored
    # The rows of large collections lack the effect of a flush on their elements.
    for key in [*stored.rows, *sorted(stored.roots if store.has_flush_stamp else ())]:
        if key in store.records(store.partition(key)):
            found[store.partition(key)][key] = None
    return found


def _summarize(store: Store, partition: int, changed: list[bytes]) -> PartitionSummary:
    totals, leaves = store.key_counts.totals_of(partition), array("Q", store.trees.leaves(partition))
    totals.size_bytes = store.live_bytes([partition])
    for key, record in store.rows(partition, changed):
        place = xxh64_intdigest(key)
        leaves[place >> store.trees.shift] ^= item_hash(place, record)
        totals.add_record(key, record, -1, cells_bytes=store.elements.counted_bytes(key))
    return PartitionSummary(store.flush_stamps[partition], changed, leaves.tobytes(), totals.as_tuple())


def _expiring(store: Store) -> list[tuple[int, bytes]]:
    counts = store.key_counts
    found = sorted(counts.timetable.earliest(NAMES_MAX) + counts.cold_timetable.earliest(NAMES_MAX))[:NAMES_MAX]
    sizes = takewhile(NAMES_BYTES_MAX.__ge__, accumulate(len(key) for _, key in found))
    return found[: len(list(sizes))]


def decode(content: bytes | None, store: Store, *, tables_state: bytes) -> Summary | None:
    """Return what is valid of a summary for a starting store, or None (rules 1 and 2)."""
    try:
        summary = msgspec.msgpack.decode(content or b"", type=Summary)
    except msgspec.DecodeError:
        return None
    if (summary.version, summary.tables_state, summary.ring_size) != (VERSION, tables_state, store.layout.ring_size):
        return None
    stamps = store.flush_stamps
    summary.partitions = {at: each for at, each in summary.partitions.items() if each.flush_stamp == stamps[at]}
    return summary


def install(store: Store, summary: Summary, read: ReadRow) -> None:
    """Complete the counts and trees of a starting store. It has loaded all `changed` keys, and scanned no row."""
    for partition, each in summary.partitions.items():
        store.unread_totals.begin(partition, Totals(*each.totals), array("Q", each.leaves))
        store.trees.trust(partition)
        # The log also has writes that the tables had already. The scan will skip their rows.
        changed = set(each.changed)
        for key in [key for key in store.records(partition) if key not in changed]:
            row = read(in_tables(partition), key)
            if row is None or row < each.flush_stamp:
                continue
            if is_root(row):
                store.unread_totals.note(partition, key, identity(row), -1, cells_bytes=cells_bytes(row))
            else:
                store.unread_totals.note(partition, key, without_flushed(row, each.flush_stamp), -1)
    for at_ms, key in summary.expiring:
        store.key_counts.cold_timetable.add(key, at_ms)
