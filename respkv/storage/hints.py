"""Hinted handoff: the keys that this node has to send to nodes that were unreachable when they were written. Pure.

A hint consists of the node that missed the write (the *owner*) and a key. The record itself is stored like any other.
Hints are durable: a caller that adds or drops hints also logs that in the same turn, and each freeze writes the changes
to the tables.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from respkv.ids import NodeId
from respkv.storage.freeze import HINTS_PARTITION, Row
from respkv.storage.log_format import OWNER_BYTES

_HELD = b"\xff"
"""The record of a hint in the tables. It is above every stamp, so that FLUSHALL's deletion of old records leaves it
alone."""
ROW_OVERHEAD_BYTES = 64
"""What `max-hints-size` counts for a hint, in addition to its key and record."""
MEMORY_OVERHEAD_BYTES = 170
"""The memory of a hint in addition to its key: the header of the key, a number, and a share of a dictionary."""
FAR_RATIO = 0.75
"""Hints for other regions may use only this fraction of each limit. That leaves room for the sloppy quorum in this
region, however long another region is down."""


@dataclass(slots=True)
class HintStatistics:
    """Counters since the start of the process."""

    stored_total: int = 0
    delivered_total: int = 0
    dropped: dict[str, int] = field(default_factory=lambda: {"window": 0, "space": 0, "forgotten": 0, "moved": 0})
    """Hints that were not stored or not delivered, by reason."""


class HintBook:
    """The hints of this node."""

    def __init__(self, *, bytes_max: int) -> None:
        """Hints beyond `bytes_max` are refused. 0 means no limit."""
        self.rows: dict[NodeId, dict[bytes, int]] = {}
        """For each owner, its keys and the bytes that were counted for each key."""
        self.bytes = 0
        self._bytes_max = bytes_max
        self.memory_bytes = 0
        """The memory that the hints use. Their records are not included, because records can be unloaded."""
        self._memory_bytes_max = 0
        self._limits_fallbacks = True
        self.closed: AbstractSet[NodeId] = frozenset()
        """Owners that have been down for longer than `max-hint-window`. They get no more hints."""
        self._refused: set[NodeId] = set()
        """Owners for which hints were refused since `take_missed`."""
        self.refused_counts: Counter[NodeId] = Counter()
        """How many hints were refused for each owner."""
        self.statistics = HintStatistics()
        self._oldest: dict[NodeId, float] = {}
        self._given_up_since: dict[NodeId, float] = {}
        self._changed: dict[tuple[NodeId, bytes], bool] = {}
        """The hints that were added (True) or dropped since the last freeze."""
        self._deliveries_count = 0
        self._first_deliveries: dict[tuple[NodeId, bytes], int] = {}
        """For each hint, the first delivery that began after the last write that its owner missed."""

    def limit(self, bytes_max: int, *, memory_bytes_max: int = 0, limits_fallbacks: bool = True) -> None:
        """Follow a change of `max-hints-size` or `maxmemory`. 0 means no limit. Hints that exist stay.

        Without `limits_fallbacks`, `memory_bytes_max` spares the hints that a write needs for its quorum.
        """
        self._limits_fallbacks = limits_fallbacks
        self._bytes_max, self._memory_bytes_max = bytes_max, memory_bytes_max

    def close(self, owners: AbstractSet[NodeId]) -> None:
        """Refuse new hints for these owners, and accept them again for all others."""
        self.closed = owners

    def add(
        self,
        owner: NodeId,
        pairs: Sequence[bytes],
        now: float,
        *,
        replaces: bool = False,
        is_far: bool = False,
        is_fallback: bool = False,
    ) -> list[bytes]:
        """Add hints for [key, record, ...]. Returns the pairs that were not refused.

        `now` is when the owner missed the writes, and may be in the past. No limit applies if the hints replace others
        (`replaces`). `is_far` means that the owner is in another region.
        """
        if owner in self.closed and not replaces:
            self.statistics.dropped["window"] += len(pairs) >> 1
            self._refuse(owner, len(pairs) >> 1)
            return []
        taken: list[bytes] = []
        ratio = FAR_RATIO if is_far else 1
        bytes_max, memory_bytes_max = self._bytes_max * ratio, self._memory_bytes_max * ratio
        if is_fallback and not self._limits_fallbacks:
            memory_bytes_max = 0
        items = iter(pairs)
        for key, record in zip(items, items, strict=True):
            cost = len(key) + len(record) + ROW_OVERHEAD_BYTES
            # An existing hint is never refused, because the owner lacks the key in any case.
            if key not in self.rows.get(owner, ()):
                memory_bytes = self.memory_bytes + len(key) + MEMORY_OVERHEAD_BYTES
                if (0 < bytes_max < self.bytes + cost or 0 < memory_bytes_max < memory_bytes) and not replaces:
                    self.statistics.dropped["space"] += 1
                    self._refuse(owner, 1)
                    continue
                self.statistics.stored_total += 1
                self._changed[owner, key] = True
            self._put(owner, key, cost, now)
            taken += (key, record)
        if taken:
            self._oldest[owner] = min(self._oldest[owner], now)
        return taken

    def _refuse(self, owner: NodeId, count: int) -> None:
        self._refused.add(owner)
        self.refused_counts[owner] += count

    def take_missed(self) -> set[NodeId]:
        """Return the owners that may have missed a write without getting a hint since the last call."""
        missed, self._refused = self._refused.union(self.closed), set()
        return missed

    def drop(self, owner: NodeId, keys: Iterable[bytes], *, reason: str | None = None) -> list[bytes]:
        """Drop hints that were delivered, or abandoned for a `reason`. Returns the keys that had a hint."""
        dropped = [key for key in keys if self._remove(owner, key)]
        if reason is None:
            self.statistics.delivered_total += len(dropped)
        else:
            self.statistics.dropped[reason] += len(dropped)
        return dropped

    def give_up(self, owner: NodeId, keys: Iterable[bytes]) -> None:
        """Drop hints to save memory. They count as refused, so the owner is repaired from the other replicas."""
        if owner in self._oldest:
            self._given_up_since.setdefault(owner, self._oldest[owner])
        self._refuse(owner, len(self.drop(owner, keys, reason="space")))

    def take_given_up(self) -> dict[NodeId, float]:
        """Return the owners whose hints were given up since the last call, each with the time of its oldest hint."""
        given_up, self._given_up_since = self._given_up_since, {}
        return given_up

    def _put(self, owner: NodeId, key: bytes, cost: int, now: float) -> None:
        if owner not in self.rows:
            self.rows[owner], self._oldest[owner] = {}, now
        rows = self.rows[owner]
        if key not in rows:
            self.memory_bytes += len(key) + MEMORY_OVERHEAD_BYTES
        self.bytes += cost - rows.get(key, 0)
        rows[key] = cost
        self._first_deliveries.pop((owner, key), None)

    def _remove(self, owner: NodeId, key: bytes) -> bool:
        rows = self.rows.get(owner, {})
        if key not in rows:
            return False
        self.bytes -= rows.pop(key)
        self.memory_bytes -= len(key) + MEMORY_OVERHEAD_BYTES
        self._changed[owner, key] = False
        self._first_deliveries.pop((owner, key), None)
        if not rows:
            del self.rows[owner], self._oldest[owner]
        return True

    def begin_delivery(self, owner: NodeId, keys: Iterable[bytes]) -> int:
        """Return the number of a delivery of these hints, for `is_covered`."""
        self._deliveries_count += 1
        for key in keys:
            self._first_deliveries.setdefault((owner, key), self._deliveries_count)
        return self._deliveries_count

    def is_covered(self, owner: NodeId, key: bytes, delivery: int) -> bool:
        """Return whether a hint exists, and its owner has missed no write of the key since a delivery began."""
        return self._first_deliveries.get((owner, key), math.inf) <= delivery

    def postpone(self, owner: NodeId, keys: Iterable[bytes]) -> None:
        """Move hints to the end of their owner's queue."""
        rows = self.rows.get(owner, {})
        for key in keys:
            if key in rows:
                rows[key] = rows.pop(key)

    def forget_all(self) -> None:
        """Forget all hints after FLUSHALL.

        Log and tables may still have some; these are ignored because their records are gone.
        """
        self.statistics.dropped["forgotten"] += self.count()
        self.rows, self._oldest, self._first_deliveries = {}, {}, {}
        self.bytes = self.memory_bytes = 0

    def oldest_s(self, owner: NodeId, now: float) -> float:
        """Return for how many seconds an owner has had hints."""
        return now - self._oldest.get(owner, now)

    def is_held(self, key: bytes) -> bool:
        return any(key in rows for rows in self.rows.values())

    def count(self) -> int:
        return sum(map(len, self.rows.values()))

    def changes(self) -> Iterator[Row]:
        """Return the changes since the last call, as rows for the tables.

        The rows are generated lazily, because there may be millions.
        """
        changed, self._changed = self._changed, {}
        return (
            (HINTS_PARTITION, bytes.fromhex(owner) + key, _HELD if held else None)
            for (owner, key), held in changed.items()
        )

    # --- When the node starts: first the tables, then the log.

    def replay_add(self, owner: NodeId, keys: Iterable[bytes], now: float) -> None:
        for key in keys:
            self._put(owner, key, len(key) + ROW_OVERHEAD_BYTES, now)
            self._changed[owner, key] = True

    def replay_drop(self, owner: NodeId, keys: Iterable[bytes]) -> None:
        for key in keys:
            self._remove(owner, key)
            # The tables may have the hint, even if the log has not added it.
            self._changed[owner, key] = False

    def read_row(self, row_key: bytes, now: float) -> None:
        """Load a hint from the tables."""
        owner, key = row_key[:OWNER_BYTES].hex(), row_key[OWNER_BYTES:]
        self._put(owner, key, len(key) + ROW_OVERHEAD_BYTES, now)
