"""Decides which records may leave memory, and knows whether a key that is not in memory can exist. Pure.

While memory has all records, a missing key does not exist, and no request reads the tables. That ends when the first
record is unloaded, because `maxmemory` is reached or because dead keys (tombstones, and collections that have expired)
take too much room. From then on a missing key is looked up in the tables. They keep the row of a deleted key until the
next freeze, so memory needs an empty entry for that key, or the old value would come back.

    state                               bounded  resident  has_all_values
    no limit                            no       yes       yes
    a limit, and everything fits        yes      yes       yes
    only dead keys have been unloaded   yes      no        yes
    any record may have been unloaded   yes      no        no

`unloads_dead` can be set in each state but the first. This class chooses the victims, and the store removes them.

Rule 1: Only this class assigns its fields. Requests read them directly, because a call would slow down each command.
Rule 2: An unbounded store makes no entries for deleted keys. So before the first record is unloaded, the store adds
them to each partition (`take_unchecked`).
Rule 3: Lifting the limit loads nothing. The store stays bounded as long as any record is only in the tables.
Rule 4: These stay in memory: records that the tables lack or that a request waits for, large collections, and the
records of a partition that is hidden or being counted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Iterator
from typing import Final

from respkv.placement.layout import Layout
from respkv.storage.dirty_keys import DirtyKeys
from respkv.storage.garbage import FREED_PER_TURN
from respkv.storage.key_counts import KeyCounts
from respkv.storage.open_collections import OpenCollections
from respkv.storage.reference_bits import ReferenceBits
from respkv.versions.records import ABSENT, holds_value

ABSENT_KEYS_MAX: Final = 1 << 16
"""How many keys are remembered not to exist, in addition to those that the tables may still have."""
SPARING_SHARE: Final = 8
"""Recently used records are unloaded like others while memory exceeds its limit by more than this part of it."""


class Residency:
    """The state of one store. It reads the store's dictionaries (`shards`), and never changes them."""

    def __init__(
        self,
        layout: Layout,
        shards: list[dict[bytes, bytes]],
        *,
        dirty: DirtyKeys,
        elements: OpenCollections,
        key_counts: KeyCounts,
    ) -> None:
        self._layout = layout
        self._shards = shards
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
        self.counting: int | None = None
        """The partition whose keys in the tables are being counted."""
        self.reference_bits = ReferenceBits()
        self._checked_count = 0
        """How many partitions have entries for the keys that were deleted before the store was bounded (rule 2)."""
        self._hand = layout.count - 1
        """The partition in which `candidates` looked last."""
        self._absent: deque[tuple[int, bytes]] = deque()
        """Keys that the tables did not have when they were loaded, or do not have any more, oldest first."""

    # --- transitions

    def bound(self, memory_bytes_max: int) -> None:
        """Follow a change of `maxmemory`. 0 means no limit."""
        if not self.bounded:
            self._checked_count = 0
        self.bounded = bool(memory_bytes_max) or not self.resident or self.unloads_dead
        self._key_counts.cold_timetable.limit(memory_bytes_max)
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
        """Return the next partition whose deleted keys the store must give entries now (rule 2)."""
        assert not self.is_prepared(), "all partitions have been checked"
        self._checked_count += 1
        return self._checked_count - 1

    def is_prepared(self) -> bool:
        """Return whether each deleted key has its entry, so that records can be unloaded (rule 2)."""
        return not self.resident or self._checked_count == self._layout.count

    def note_unloaded(self, *, only_dead: bool = False) -> None:
        """Note that some records are only in the tables."""
        self.resident = False
        self.has_all_values = self.has_all_values and only_dead
        self._check()

    def note_resident(self) -> None:
        """Note that all records are in memory again. The store stays bounded until the next call of `bound`."""
        self.resident = self.has_all_values = True
        self._check()

    def note_emptied(self) -> None:
        """Note that a flush has left no record, neither in memory nor in the tables."""
        self.counting = None
        self.note_resident()

    def begin_count(self, partition: int) -> None:
        """Keep the records of a partition in memory, until `Store.sweep` is given the keys that are only on disk."""
        self.counting = partition

    def end_count(self, partitions: Container[int]) -> None:
        """End the count if it concerns one of these partitions."""
        if self.counting is not None and self.counting in partitions:
            self.counting = None

    def _check(self) -> None:
        assert self.has_all_values or not self.resident, "a resident store has all values"
        assert self.bounded or self.resident, "rule 3: only a bounded store has records that are not in memory"
        assert self.bounded or not self.unloads_dead, "a store that unloads dead keys is bounded"

    # --- the choice of records

    def is_dead(self, key: bytes, record: bytes) -> bool:
        """Return whether a record is a tombstone, or a collection that has expired and cannot be deleted yet."""
        return len(record) > 0 and (not holds_value(record) or self._key_counts.overdue.covers(key, record))

    def is_on_its_way(self, partition: int, key: bytes) -> bool:
        """Return whether the tables may lack what memory holds of a key."""
        return self._dirty.has(partition, key, self._shards[partition])

    def next_filled(self, partition: int) -> int:
        """Return the next partition that has records in memory, or the same one if no other has any.

        The latter takes a look at all partitions, so callers do not repeat it. It happens when indexes fill the memory.
        """
        shards = self._shards
        for _ in range(len(shards)):
            partition = (partition + 1) % len(shards)
            if shards[partition]:
                break
        return partition

    def candidates(self, *, used_bytes: int, memory_bytes_max: int) -> Iterator[tuple[int, Iterator[bytes]]]:
        """Yield one partition after another without end, each with its keys that have not been used recently.

        This is the hand of the CLOCK algorithm (see `reference_bits`). The next call goes on where this one has ended.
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
        for key, record in self._shards[partition].items():
            if bits.cleared_total >= spared_until or not bits.clear(record):
                yield key

    def dead_candidates(self, partition: int, keys: Iterable[bytes]) -> list[bytes]:
        """Return the dead ones of these keys, each once. Returns none while dead keys may not leave memory."""
        if not self.unloads_dead or not self.is_prepared():
            return []
        shard = self._shards[partition]
        return [key for key in dict.fromkeys(keys) if self.is_dead(key, shard.get(key, ABSENT))]

    def victims(
        self, partition: int, candidates: Iterable[bytes], *, keep: Container[bytes], count_max: int
    ) -> list[bytes]:
        """Return the first candidates that may leave memory (rule 4). `keep` has the keys that requests wait for."""
        if self._layout.is_hidden(partition) or partition == self.counting:
            return []
        victims: list[bytes] = []
        for key in candidates:  # Compiled, a generator expression would go through all keys.
            if len(victims) >= count_max:
                break
            if not (self.is_on_its_way(partition, key) or key in keep or self._elements.must_stay(key)):
                victims.append(key)
        assert not victims or self.is_prepared(), "rule 2: deleted keys have entries before a record is unloaded"
        return victims

    # --- the entries of keys that do not exist. Clients can delete or ask for any number of keys, so these are limited.

    def note_absent(self, partition: int, key: bytes) -> None:
        """Note that a load has found no row of a key."""
        self._absent.append((partition, key))

    def note_deleted(self, keys: list[tuple[int, bytes]]) -> None:
        """Note that a freeze has deleted the rows of these keys, each given with its partition."""
        self._absent += keys

    def surplus_absent_count(self) -> int:
        return max(len(self._absent) - ABSENT_KEYS_MAX, 0)

    def take_oldest_absent(self, *, keep: Container[bytes]) -> tuple[int, bytes] | None:
        """Return the partition and key of the oldest entry, for the store to remove.

        Returns None if the key exists by now, or if its entry is still needed. Such an entry becomes the newest.
        """
        partition, key = self._absent.popleft()
        if self._shards[partition].get(key) != ABSENT:
            return None
        if self.is_on_its_way(partition, key) or key in keep or partition == self.counting:
            self._absent.append((partition, key))
            return None
        return partition, key
