"""Read a partition piece by piece, from memory and tables together. Pure.

SCAN, KEYS, copying and hash trees all read this way. Rows come in the order of their keys' hashes, which is the same on
every node, so a reader can go on from a position (a partition and a 64-bit hash) on another node.

Rule 1: a walk through a partition meets every key that exists from its beginning to its end. So before each step, new
keys are added to the `HashOrder`. They are the last keys of the partition's dictionary, unless a key was removed from
it: then the order is built again.
Rule 2: no step takes long, however many keys there are. Keys are added in portions, and a bucket of a few hundred keys
is sorted when the walk reaches it.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Generator, Mapping
from itertools import islice
from typing import Any

from xxhash import xxh64_intdigest

from respkv.datatypes.collection import merge, without_flushed
from respkv.storage.paged_rows import is_root
from respkv.storage.section_rows import refers_to_rows
from respkv.storage.store import Store
from respkv.transport.steps import Pause, Result, Step, Until
from respkv.transport.turn import Turn
from respkv.versions.records import identity

Rows = list[tuple[bytes, bytes]]
"""(key, record), including tombstones."""

Scanned = tuple[Rows, int | None]
"""Rows, and the hash to go on from, or None at the end of the partition."""

ABSORBED_PER_TURN_MAX = 4000
ORDERS_MAX = 16
ORDER_KEPT_S = 10.0
BUCKET_KEYS = 256
GROWTH_MAX = 8
"""The order is built again, with more buckets, when the partition has grown by this factor."""


def rows_below(rows: Rows, end: int | None) -> Rows:
    """Return the rows whose keys hash below `end`, or all rows if it is None. `rows` are sorted by hash."""
    return rows if end is None else rows[: bisect_left(rows, end, key=lambda row: xxh64_intdigest(row[0]))]


class HashOrder:
    """The sorted keys of one partition. Keys that have been unloaded from memory remain in it."""

    def __init__(self, records: Mapping[bytes, bytes], *, removals: int) -> None:
        """Start empty. `removals` counts the keys that were ever removed from the partition."""
        self._records = records
        self.removals = removals
        self.absorbed = 0
        """How many keys of the dictionary have been added, from the first on."""
        self.used_at = 0.0
        self._bits = (len(records) // BUCKET_KEYS).bit_length()
        self._buckets: list[list[tuple[int, bytes]]] = [[] for _ in range(1 << self._bits)]
        self._unsorted: set[int] = set()

    def is_of(self, records: Mapping[bytes, bytes], *, removals: int) -> bool:
        return (
            self._records is records
            and self.removals == removals
            and len(records) <= GROWTH_MAX * BUCKET_KEYS << self._bits
        )

    def absorb(self, keys_max: int) -> bool:
        """Add up to `keys_max` keys. Returns whether none are missing now."""
        missing = len(self._records) - self.absorbed
        if not missing:
            return True
        buckets, unsorted, shift = self._buckets, self._unsorted, 64 - self._bits
        for key in islice(self._records, self.absorbed, self.absorbed + keys_max):
            place = xxh64_intdigest(key)
            buckets[place >> shift].append((place, key))
            unsorted.add(place >> shift)
        self.absorbed += min(missing, keys_max)
        return missing <= keys_max

    def take(self, first_hash: int, limit: int) -> tuple[list[bytes], int | None]:
        """Return about `limit` keys with hashes from `first_hash` up, and the hash to continue with.

        Equal hashes stay together.
        """
        number = first_hash >> 64 - self._bits
        start = bisect_left(self._sorted(number), (first_hash, b""))
        keys: list[bytes] = []
        for bucket_number in range(number, len(self._buckets)):
            bucket = self._sorted(bucket_number)
            end = min(start + limit - len(keys), len(bucket))
            while 0 < end < len(bucket) and bucket[end][0] == bucket[end - 1][0]:
                end += 1
            keys += [key for _, key in bucket[start:end]]
            if end < len(bucket):
                return keys, bucket[end][0]
            start = 0
        return keys, None

    def _sorted(self, number: int) -> list[tuple[int, bytes]]:
        bucket = self._buckets[number]
        if number in self._unsorted:
            self._unsorted.discard(number)
            bucket.sort()
        return bucket


class RowReader:
    """Reads partitions for all tasks of this node, which share the sorted keys."""

    def __init__(self, *, turn: Turn, store: Store) -> None:
        self._turn = turn
        self._store = store
        self.requests: list[tuple[int, int, int, int]] = []
        """The scans that this turn asks of the disk (see `Departures.scans`)."""
        self._scans: dict[int, Result[Scanned]] = {}
        """What receives the rows of each scan, by token."""
        self.scanned: dict[int, int] = {}
        """How many scans are under way in each partition that has any."""
        self._orders: dict[int, HashOrder] = {}
        """Sorted keys of partitions that are being read, least recently used first. Sorting them for each piece would
        be too slow."""

    def fetch(self, partition: int, first_hash: int, limit: int) -> Generator[Step, Any, Scanned]:
        """Return about `limit` rows from `first_hash` on. Rows whose keys have the same hash are never separated.

        The row of a large collection is its identity. This does not wait if everything is in memory and sorted.
        """
        store = self._store
        if store.residency.resident and not store.records(partition):
            return [], None
        while not (order := self._order(partition)).absorb(ABSORBED_PER_TURN_MAX):
            yield Pause(self._turn.now)
        keys, next_hash = order.take(first_hash, limit)
        # Keep the rows from memory: they may be in the tables, and no longer in memory, when the scan ends.
        rows = store.rows(partition, keys)
        if store.residency.resident:
            return rows, next_hash
        found, next_hash_there = yield from self.fetch_tables(partition, first_hash, limit)
        end = min((place for place in (next_hash, next_hash_there) if place is not None), default=None)
        return self._merged(partition, kept=rows, found=found, end=end), end

    def fetch_tables(self, partition: int, first_hash: int, limit: int) -> Generator[Step, Any, Scanned]:
        """Return rows of the tables only. As in memory, rows newer than the last flush lose their flushed elements.

        The rows of large collections are returned as they are.
        """
        token = self._turn.next_sequence()
        scanned = self._scans[token] = Result()
        self.requests.append((token, partition, first_hash, limit))
        self.scanned[partition] = self.scanned.get(partition, 0) + 1
        yield scanned
        if others_count := self.scanned.pop(partition) - 1:
            self.scanned[partition] = others_count
        (rows, next_hash), flush_stamp = scanned.value, self._store.flush_stamps[partition]
        if flush_stamp:
            # A node that learns of a flush late has stored newer writes together with flushed ones.
            rows = [
                (key, record)
                if record < flush_stamp or refers_to_rows(record) or is_root(record)
                else (key, without_flushed(record, flush_stamp))
                for key, record in rows
            ]
            rows = [row for row in rows if row[1]]
        return rows, next_hash

    def await_scans(self) -> Generator[Step, Any]:
        """Wait until the scans of the tables have ended that are under way now."""
        tokens = list(self._scans)
        if tokens:
            yield Until(lambda: self._scans.keys().isdisjoint(tokens), math.inf)

    def on_scanned(self, token: int, rows: Rows, next_hash: int | None) -> None:
        self._scans.pop(token).set((rows, next_hash))

    def tick(self) -> None:
        """Drop the order of a partition that is no longer read."""
        del self._orders[next(iter(self._orders))]

    def next_due(self) -> float:
        return next((order.used_at + ORDER_KEPT_S for order in self._orders.values()), math.inf)

    def _order(self, partition: int) -> HashOrder:
        records, removals = self._store.records(partition), self._store.removals[partition]
        order = self._orders.pop(partition, None)
        if order is None or not order.is_of(records, removals=removals):
            if len(self._orders) >= ORDERS_MAX:
                del self._orders[next(iter(self._orders))]
            order = HashOrder(records, removals=removals)
        self._orders[partition] = order
        order.used_at = self._turn.now
        return order

    def _merged(self, partition: int, *, kept: Rows, found: Rows, end: int | None) -> Rows:
        """Merge the rows below `end` that were `kept` from memory before a scan with those that it has `found`.

        A record in memory already includes what the tables have. Both lists are sorted, and memory seldom adds a key.
        """
        records, flush_stamp = self._store.records(partition), self._store.flush_stamps[partition]
        if self._store.elements.stored.is_paging:
            found = [(key, identity(record) if is_root(record) else record) for key, record in found]
        merged = dict(rows_below(found, end))
        found_count = len(merged)
        for key, record in rows_below(kept, end):
            merged[key] = record if key in records else merge(record, merged.get(key, b""))
        keys = list(merged)
        if len(keys) > found_count:
            keys.sort(key=lambda key: (xxh64_intdigest(key), key))
        return [(key, record) for key in keys if (record := records.get(key, merged[key])) and record >= flush_stamp]
