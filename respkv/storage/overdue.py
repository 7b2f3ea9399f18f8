"""Counts the collections that have expired but cannot be deleted yet, because a replica is down. Pure.

Clients do not see such *overdue* keys, so DBSIZE leaves them out. They may wait for days, and may be unloaded to the
tables meanwhile. A hash is also overdue once all its fields have expired.

Rule 1: `Expiry` adds the keys that are in memory. A key is no longer counted once its record changes.
Rule 2: Of the keys that are only in the tables, all that expired before `before_ms` are counted. So `Expiry` raises
`before_ms` only after it has loaded the keys that expired before the new time.
Rule 3: A counted key that leaves memory before that is remembered by its hash. Otherwise it would have to be loaded
again, and `before_ms` might never pass it. Beyond `EARLY_KEYS_MAX` such a key is not counted, so DBSIZE includes it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from respkv.databases import is_linearizable
from respkv.versions.records import hidden_from_ms

EARLY_KEYS_MAX = 50_000
"""They take about 6 MB. Not `Final`, so that tests can change it in compiled code too."""
_NO_KEYS: Final[dict[bytes, int]] = {}


class Overdue:
    """The overdue keys of a store. Sizes are `entry_bytes`."""

    __slots__ = (
        "_dropped",
        "_early",
        "_keys",
        "before_ms",
        "counts",
        "dropped_bytes",
        "memory_bytes",
        "total",
        "undercounted",
        "waiting",
    )

    def __init__(self, *, partitions_count: int) -> None:
        self.counts: list[int] = [0] * partitions_count
        """How many overdue keys each partition has, in memory or in the tables."""
        self._keys: dict[int, dict[bytes, int]] = {}
        """The overdue keys in memory, by partition, with their sizes."""
        self._dropped: list[int] = [0] * partitions_count
        self.total = 0
        """The sum of `counts`."""
        self.memory_bytes = 0
        self.dropped_bytes = 0
        """The approximate size of the overdue keys that are only in the tables. These are called *dropped* here."""
        self.before_ms = 0
        self.waiting: set[int] = set()
        """The partitions whose overdue keys wait for a replica. Meanwhile their dropped keys are in no timetable."""
        self._early: dict[int, int] = {}
        """When each key of rule 3 expired, by the hash of its name."""
        self.undercounted: set[int] = set()
        """The waiting partitions that may have more dropped keys than are counted."""

    def _count(self, partition: int, change: int) -> None:
        self.counts[partition] += change
        self.total += change

    def in_memory(self, partition: int) -> dict[bytes, int]:
        return self._keys.get(partition, _NO_KEYS)

    def dropped_count(self, partition: int) -> int:
        return self._dropped[partition]

    def covers(self, key: bytes, record: bytes) -> bool:
        """Return whether a record counts as overdue while it is only in the tables."""
        if self._early and self._early.get(hash(key)) == hidden_from_ms(record):
            return True
        return self.before_ms > 0 and hidden_from_ms(record) < self.before_ms and not is_linearizable(key)

    def try_cover(self, partition: int, key: bytes, record: bytes) -> bool:
        """Let an overdue key stay counted when it leaves memory (rule 3). Returns False if there is no room."""
        if not self.covers(key, record):
            if len(self._early) >= EARLY_KEYS_MAX:
                self.undercounted.add(partition)
                return False
            self._early[hash(key)] = hidden_from_ms(record)
        return True

    def advance(self, before_ms: int) -> None:
        """Note that all keys that expired before a time have been loaded."""
        if before_ms > self.before_ms:
            self.before_ms = before_ms
            self._early = {name: at_ms for name, at_ms in self._early.items() if at_ms >= before_ms}

    def add(self, partition: int, key: bytes, size: int) -> None:
        keys = self._keys.setdefault(partition, {})
        if key not in keys:
            keys[key] = size
            self._count(partition, 1)
            self.memory_bytes += size

    def remove(self, partition: int, key: bytes) -> bool:
        """Stop counting a key that is in memory. Returns whether it was counted."""
        keys = self._keys.get(partition)
        if keys is None or key not in keys:
            return False
        self.memory_bytes -= keys.pop(key)
        self._count(partition, -1)
        if not keys:
            del self._keys[partition]
        return True

    def add_dropped(self, partition: int, size: int) -> None:
        """Count an overdue record that is only in the tables. `covers` must return True for it."""
        self._dropped[partition] += 1
        self._count(partition, 1)
        self.dropped_bytes += size

    def load(self, partition: int, key: bytes, size: int) -> None:
        """Note that an overdue record was loaded into memory. `covers` must return True for it."""
        if self._dropped[partition]:
            self._dropped[partition] -= 1
            self._count(partition, -1)
            self.dropped_bytes = max(self.dropped_bytes - size, 0)
            self.add(partition, key, size)

    def forget(self, partitions: Iterable[int]) -> None:
        """Note that some partitions were flushed."""
        before = sum(self._dropped)
        for partition in partitions:
            self.memory_bytes -= sum(self._keys.pop(partition, _NO_KEYS).values())
            self.total -= self.counts[partition]
            self.counts[partition] = self._dropped[partition] = 0
        self.dropped_bytes = self.dropped_bytes * sum(self._dropped) // max(before, 1)
