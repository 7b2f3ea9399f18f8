"""Decides which records may leave memory, and knows whether a key that is not in memory can exist. Pure.

While memory has all records, a missing key does not exist, and no request reads the tables. That ends when the first
record is unloaded, because `maxmemory` is reached or because dead keys (tombstones, and collections that have expired)
take too much room. From then on a missing key is looked up in the tables. The tables keep the row of a deleted key
until the next freeze, so memory needs an empty entry for that key, or the old value would come back.

    state                               bounded  resident  has_all_values
    no limit                            no       yes       yes
    a limit, and everything fits        yes      yes       yes
    only dead keys have been unloaded   yes      no        yes
    any record may have been unloaded   yes      no        no
    some rows are unread                yes      no        no

`unloads_dead` can be set in each state but the first. This class chooses the victims, and the store removes them.
Rows are *unread* until the *startup scan* has reached them (`node.upkeep.startup_scan`).

Rule 1: Only this class assigns its fields. Requests read them directly, because a call would slow down each command.
Rule 2: An unbounded store keeps no empty entries for deleted keys. So before the first record is unloaded, the store
adds those entries to each partition (`take_unchecked`).
Rule 3: Lifting the limit loads nothing. The store stays bounded as long as any record is only in the tables.
Rule 4: The following stay in memory: records that the tables lack or that a request waits for, the records of hidden
partitions, and large collections before format 8.
Rule 5: Counts and hash trees cover the keys in memory, and the rows that the startup scan has already read. In
*summarized* partitions they cover the unread rows too (`unread_totals`). Other unread rows are *uncounted*.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Iterator
from typing import Final

from xxhash import xxh64_intdigest

from respkv.placement.layout import Layout
from respkv.storage.dirty_keys import DirtyKeys
from respkv.storage.garbage import FREED_PER_TURN
from respkv.storage.hash_trees import HASH_MAX
from respkv.storage.key_counts import KeyCounts, Totals
from respkv.storage.open_collections import OpenCollections
from respkv.storage.reference_bits import ReferenceBits
from respkv.versions.records import ABSENT, STAMP_BYTES, holds_value

ABSENT_KEYS_MAX: Final = 1 << 16
"""The size of the negative cache: how many keys are remembered not to exist. Deleted keys whose rows may still be in
the tables do not count."""
ABSENT_BYTES_MAX: Final = 2 << 20
"""The limit on the total length of the keys in the negative cache."""
SPARING_SHARE: Final = 8
"""While memory exceeds its limit by more than `limit // SPARING_SHARE`, recently used records are unloaded too."""
STARTUP_SCAN_SHARE: Final = 8
"""Once some records do not fit, the startup scan leaves `limit // STARTUP_SCAN_SHARE` free, so that its rows displace
no others."""


class Residency:
    """The state of one store. It reads the store's dictionaries (`partitions`), and never changes them."""

    def __init__(
        self,
        layout: Layout,
        partitions: list[dict[bytes, bytes]],
        *,
        dirty: DirtyKeys,
        elements: OpenCollections,
        key_counts: KeyCounts,
        summarized: dict[int, Totals],
    ) -> None:
        self._summarized = summarized
        self._layout = layout
        self._partitions = partitions
        self._dirty = dirty
        self._elements = elements
        self._key_counts = key_counts
        self.resident = True
        """Whether all records are in memory. If so, a key that is not in memory does not exist."""
        self.has_all_values = True
        """Whether all keys that clients can see are in memory. Dead keys need not be."""
        self.bounded = False
        """Whether records may leave memory, or have left it. Then each deleted key keeps an empty entry."""
        self.unloads_dead = False
        """Whether dead keys may leave memory even without `maxmemory` (see `node.upkeep.dead_keys`)."""
        self.has_unloaded_values = False
        """Whether the limit has forced some live value to be only on disk. If not, the scan may still load all."""
        self._has_unloaded = False
        self.unread: dict[int, int] = {}
        """The partitions that the startup scan has not finished, each with the first key hash that it has not read."""
        self._unread_sizes: dict[int, tuple[int, int, int]] = {}
        """For each partition in `unread`, estimates of its unread rows: their number, how many have a value, and the
        memory that those values would take."""
        self._newest_rows: list[bytes] = [ABSENT] * layout.count
        """For each partition, an upper bound on the stamps of the records that are only in the tables."""
        self.reference_bits = ReferenceBits()
        self._checked_count = 0
        """How many partitions have entries for the keys that were deleted before the store was bounded (rule 2)."""
        self._hand = layout.count - 1
        """The partition in which `candidates` looked last."""
        self._newly_absent: list[tuple[int, bytes]] = []
        self._absent: deque[tuple[int, bytes]] = deque()
        """Keys that the tables did not have when they were loaded, or do not have any more, oldest first."""
        self._absent_bytes = 0

    # --- transitions

    def bound(self, memory_bytes_max: int) -> None:
        """Follow a change of `maxmemory`. 0 means no limit."""
        if not self.bounded:
            self._checked_count = 0
        self.bounded = bool(memory_bytes_max) or not self.resident or self.unloads_dead
        self._key_counts.cold_timetable.limit(memory_bytes_max)
        self._key_counts.cold_reapable.limit(memory_bytes_max)
        self.reference_bits.limit(memory_bytes_max)
        self._check()

    def begin_unloading_dead(self) -> None:
        """Let dead keys leave memory. If the node is starting, they are not read into memory at all."""
        if not self.bounded:
            self._checked_count = 0
        self.unloads_dead = self.bounded = True
        self._check()

    def end_unloading_dead(self, memory_bytes_max: int) -> None:
        self.unloads_dead = False
        self.bound(memory_bytes_max)

    def take_unchecked(self) -> int:
        """Return the next partition in which the store must add empty entries for its deleted keys (rule 2)."""
        assert not self.is_prepared(), "all partitions have been checked"
        self._checked_count += 1
        return self._checked_count - 1

    def is_prepared(self) -> bool:
        """Return whether each deleted key has its empty entry, so that records can be unloaded (rule 2)."""
        return not self.resident or self._checked_count == self._layout.count

    def note_unloaded(self, *, only_dead: bool = False) -> None:
        """Note that some records are only in the tables."""
        self._has_unloaded = True
        self.has_unloaded_values = self.has_unloaded_values or not only_dead
        self._derive()

    def note_row(self, partition: int, record: bytes) -> None:
        """Note a record that is only in the tables from now on."""
        if record > self._newest_rows[partition]:
            self._newest_rows[partition] = record[:STAMP_BYTES]

    def may_have_rows(self, partition: int, *, flush_stamp: bytes) -> bool:
        """Return whether a record that is only in the tables may be newer than a flush."""
        return not self.resident and self._newest_rows[partition] >= flush_stamp

    def note_resident(self) -> None:
        """Note that all records are in memory again. The store stays bounded until the next call of `bound`."""
        assert not self.unread, "a resident store has no unread rows"
        self._has_unloaded = self.has_unloaded_values = False
        self._derive()

    def note_emptied(self) -> None:
        """Note that a flush has left no record, neither in memory nor in the tables."""
        self.unread.clear()
        self._unread_sizes.clear()
        self.note_resident()

    def _derive(self) -> None:
        self.resident = not (self._has_unloaded or self.unread)
        self.has_all_values = not (self.has_unloaded_values or self.unread)
        self._check()

    def _check(self) -> None:
        assert self.has_all_values or not self.resident, "a resident store has all values"
        assert self.bounded or self.resident, "rule 3: only a bounded store has records that are not in memory"
        assert self.bounded or not self.unloads_dead, "a store that unloads dead keys is bounded"

    # --- the startup scan

    def begin_startup_scan(self, partitions: Iterable[int]) -> None:
        """Note that all rows of these partitions are unread."""
        for partition in partitions:
            self.unread[partition] = 0
            self._unread_sizes.pop(partition, None)
        self.bounded = True
        self._derive()

    def note_newest_row(self, stamp: bytes) -> None:
        """Note the newest stamp in the tables, at startup."""
        for partition in self.unread:
            self.note_row(partition, stamp)

    def advance_startup_scan(
        self, partition: int, next_hash: int, *, rows_count: int, keys_count: int, size: int
    ) -> None:
        """Note that the startup scan has read a partition up to a hash. The other arguments describe its last batch."""
        ratio = (HASH_MAX - next_hash) / max(next_hash - self.unread[partition], 1)
        self.unread[partition] = next_hash
        if rows_count:
            # Extrapolate: keys are distributed evenly over the hashes.
            self._unread_sizes[partition] = int(rows_count * ratio), int(keys_count * ratio), int(size * ratio)

    def end_startup_scan(self, partition: int) -> None:
        """Note that a partition has no unread rows. The store stays bounded until the next call of `bound`."""
        self.unread.pop(partition, None)
        self._unread_sizes.pop(partition, None)
        self._derive()

    def startup_scan_bytes_max(self, memory_bytes_max: int) -> int:
        """Return up to which size of the store the startup scan keeps rows in memory, given `maxmemory`."""
        return (
            memory_bytes_max - memory_bytes_max // STARTUP_SCAN_SHARE if self.has_unloaded_values else memory_bytes_max
        )

    def is_unread(self, partition: int, key: bytes) -> bool:
        cursor = self.unread.get(partition)
        return cursor is not None and xxh64_intdigest(key) >= cursor

    def has_unread(self, partitions: Iterable[int]) -> bool:
        return len(self.unread) > 0 and not self.unread.keys().isdisjoint(partitions)

    def is_counting(self) -> bool:
        """Return whether any rows are uncounted."""
        return len(self.unread) > len(self._summarized)

    def has_uncounted(self, partitions: Iterable[int]) -> bool:
        return self.is_counting() and not (self.unread.keys() - self._summarized.keys()).isdisjoint(partitions)

    def next_unread(self) -> int:
        """Return the partition to scan next: an uncounted one first, and the last of these, which are often small."""
        for partition in reversed(self.unread):
            if partition not in self._summarized or not self.is_counting():
                return partition
        raise AssertionError("no partition is unread")

    def unread_rows_count(self) -> int:
        """Return about how many rows are unread."""
        return sum([sizes[0] for sizes in self._unread_sizes.values()])

    def uncounted_rows_count(self) -> int:
        return sum([sizes[0] for partition, sizes in self._unread_sizes.items() if partition not in self._summarized])

    def unread_keys_count(self, partition: int) -> int:
        """Estimate how many keys of a partition are not counted yet. Unlike `unread_size`, this may return 0."""
        return 0 if partition in self._summarized else self._unread_sizes.get(partition, (0, 0, 0))[1]

    def unread_size(self, partitions: range) -> tuple[int, int]:
        """Estimate how many keys and bytes of some partitions are not counted yet.

        Each uncounted partition counts as at least one key, so that it is not mistaken for empty.
        """
        keys_count = size = 0
        for partition in self.unread if self.is_counting() else ():
            if partition in partitions and partition not in self._summarized:
                sizes = self._unread_sizes.get(partition, (0, 0, 0))
                keys_count, size = keys_count + max(sizes[1], 1), size + sizes[2]
        return keys_count, size

    # --- the choice of records

    def is_dead(self, key: bytes, record: bytes) -> bool:
        """Return whether a record is a tombstone, or a collection that has expired and cannot be deleted yet."""
        return len(record) > 0 and (not holds_value(record) or self._key_counts.overdue.covers(key, record))

    def is_on_its_way(self, partition: int, key: bytes) -> bool:
        """Return whether a key is dirty: the tables may lack its latest change."""
        return self._dirty.has(partition, key, self._partitions[partition])

    def next_filled(self, partition: int) -> int:
        """Return the next partition that has records in memory, or the same one if no other has any.

        The second case checks all partitions, so callers do not repeat the call. It happens when indexes fill memory.
        """
        partitions = self._partitions
        for _ in range(len(partitions)):
            partition = (partition + 1) % len(partitions)
            if partitions[partition]:
                break
        return partition

    def candidates(self, *, used_bytes: int, memory_bytes_max: int) -> Iterator[tuple[int, Iterator[bytes]]]:
        """Yield partitions in an endless cycle, each with its keys that have not been used recently.

        This is the hand of the CLOCK algorithm (see `reference_bits`). The next call continues where this one stopped.
        """
        spared_until, has_others = self.reference_bits.cleared_total, True
        if used_bytes <= memory_bytes_max + memory_bytes_max // SPARING_SHARE:
            spared_until += FREED_PER_TURN
        while True:
            partition = self.next_filled(self._hand) if has_others else self._hand
            self._hand, has_others = partition, partition != self._hand
            yield partition, self._unused(partition, spared_until)

    def _unused(self, partition: int, spared_until: int) -> Iterator[bytes]:
        bits = self.reference_bits
        for key, record in self._partitions[partition].items():
            if bits.cleared_total >= spared_until or not bits.clear(record):
                yield key

    def dead_candidates(self, partition: int, keys: Iterable[bytes]) -> list[bytes]:
        """Return the dead keys among `keys`, each once. Returns none while dead keys may not leave memory."""
        if not self.unloads_dead or not self.is_prepared():
            return []
        records = self._partitions[partition]
        return [key for key in dict.fromkeys(keys) if self.is_dead(key, records.get(key, ABSENT))]

    def victims(
        self, partition: int, candidates: Iterable[bytes], *, keep: Container[bytes], count_max: int
    ) -> list[bytes]:
        """Return the first `count_max` candidates that may leave memory. `keep` has the keys that requests wait for."""
        if self._layout.is_hidden(partition):
            return []
        victims: list[bytes] = []
        for key in candidates:  # When compiled, a generator expression would consume all keys.
            if len(victims) >= count_max:
                break
            if not (self.is_on_its_way(partition, key) or key in keep or self._elements.must_stay(key)):
                victims.append(key)
        assert not victims or self.is_prepared(), "rule 2: deleted keys have entries before a record is unloaded"
        return victims

    # --- the negative cache. Clients can delete or ask for any number of keys, so its size is limited.

    def note_absent(self, partition: int, key: bytes) -> None:
        """Note that a load has found no row of a key."""
        self._newly_absent.append((partition, key))

    def has_absent(self) -> bool:
        """Return whether the negative cache has any key."""
        return bool(self._newly_absent or self._absent)

    def queue_absent(self) -> int:
        """Queue the keys from `note_absent` that still do not exist, and return their number.

        Most were loaded in order to be written. Checking that is much cheaper now than when they reach the front of the
        queue and are no longer in the CPU cache.
        """
        if not self._newly_absent:
            return 0
        absent = [entry for entry in self._newly_absent if self._partitions[entry[0]].get(entry[1]) == ABSENT]
        self._newly_absent.clear()
        self.note_deleted(absent)
        return len(absent)

    def note_deleted(self, keys: list[tuple[int, bytes]]) -> None:
        """Note that the tables have no rows of these keys, each given with its partition."""
        self._absent += keys
        self._absent_bytes += sum([len(entry[1]) for entry in keys])

    def surplus_absent_count(self) -> int:
        count, kept_count = len(self._absent), ABSENT_KEYS_MAX
        if self._absent_bytes > ABSENT_BYTES_MAX:
            kept_count = min(kept_count, count * ABSENT_BYTES_MAX // self._absent_bytes)
        return max(count - kept_count, 0)

    def take_oldest_absent(self, *, keep: Container[bytes]) -> tuple[int, bytes] | None:
        """Return the partition and key of the oldest empty entry, for the store to remove.

        Returns None if the key exists by now, or if its entry is still needed. A needed entry is queued again.
        """
        partition, key = self._absent.popleft()
        self._absent_bytes -= len(key)
        if self._partitions[partition].get(key) != ABSENT:
            return None
        if self.is_on_its_way(partition, key) or key in keep:
            self.note_deleted([(partition, key)])
            return None
        return partition, key
