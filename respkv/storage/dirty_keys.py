"""The dirty keys: keys written since the last freeze, and keys that the current freeze is writing to RocksDB. Pure.

A new key takes no memory here. The dictionary of its partition keeps insertion order, so it is enough to count how many
of its last keys are new. Other dirty keys are listed by name. A deleted key stays listed until a freeze has deleted its
row.

Rule: The store calls `list_new` before it removes a key from a dictionary, or adds a key that is not dirty.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from respkv.storage.tree_changes import ceiling_of
from respkv.versions.records import ABSENT

NAME_OVERHEAD_BYTES: Final = 33 + 37
"""What a listed key costs besides its own bytes: an object header and a share of the dictionary."""


class DirtyKeys:
    """The dirty keys of a store. Lists have one item per partition; `records` is the store's dictionary for it."""

    __slots__ = (
        "_above",
        "_frozen",
        "_frozen_counts",
        "_new_counts",
        "_noted_before",
        "listed",
        "noted_total",
        "removed_bytes",
    )

    def __init__(self, *, partitions_count: int) -> None:
        self.listed: list[dict[bytes, None]] = [{} for _ in range(partitions_count)]
        self._new_counts: list[int] = [0] * partitions_count
        self._frozen: list[dict[bytes, None]] = [{} for _ in range(partitions_count)]
        self._frozen_counts: list[int] = [0] * partitions_count
        """`_frozen` and `_frozen_counts` are the `listed` and `_new_counts` of the freeze in progress. In `records`,
        the new keys of that freeze come before the keys that were added later."""
        self._above = ABSENT
        """Keys with records above this are dirty already. A comparison is cheaper than adding the key again."""
        self.noted_total = 0
        """How often a key has become dirty. A few keys count twice."""
        self._noted_before = 0
        """The value of `noted_total` when the last freeze began."""
        self.removed_bytes = 0
        """The memory that the names of removed keys may take until the next freeze. It can be an overestimate."""

    def note(self, partition: int, key: bytes, old: bytes | None) -> None:
        """Note a write, given what the dictionary held before."""
        if old is None:
            self._new_counts[partition] += 1
            self.noted_total += 1
        elif old <= self._above:
            self.add(partition, key)

    def add(self, partition: int, key: bytes) -> None:
        listed = self.listed[partition]
        self.noted_total -= len(listed)
        listed[key] = None
        self.noted_total += len(listed)

    def note_removed(self, key: bytes) -> None:
        """Note that the record of a key is gone, while its name may still be listed."""
        self.removed_bytes += len(key) + NAME_OVERHEAD_BYTES

    def note_unchanged(self, record: bytes) -> None:
        """Note that a record was loaded from the tables, so its key is not dirty."""
        if record > self._above:
            self._above = ceiling_of(record)

    def list_new(self, partition: int, records: dict[bytes, bytes]) -> None:
        """List the new keys of a partition by name, so that their positions in the dictionary no longer matter."""
        new_count, frozen_count = self._new_counts[partition], self._frozen_counts[partition]
        if new_count or frozen_count:
            last = list(islice(reversed(records), new_count + frozen_count))
            self.listed[partition].update(dict.fromkeys(reversed(last[:new_count])))
            self._frozen[partition].update(dict.fromkeys(reversed(last[new_count:])))
            self._new_counts[partition] = self._frozen_counts[partition] = 0

    def note_emptied(self, record_bytes: int) -> None:
        """Note that all dictionaries are empty after a flush. Their former size is a bound for the listed names."""
        self.removed_bytes += record_bytes
        self._noted_before += sum(self._new_counts)
        self._new_counts, self._frozen_counts = [0] * len(self.listed), [0] * len(self.listed)

    def has(self, partition: int, key: bytes, records: dict[bytes, bytes]) -> bool:
        if key in records:
            self.list_new(partition, records)
        return key in self.listed[partition] or key in self._frozen[partition]

    def all_listed(self, partition: int) -> list[bytes]:
        """Return the keys that are listed by name, frozen or not. They include all dirty keys that were deleted."""
        return [*self.listed[partition], *self._frozen[partition]]

    def count(self) -> int:
        """Return about how many keys were written since the last freeze."""
        return self.noted_total - self._noted_before

    def freeze(self, newest: bytes) -> None:
        """Begin a freeze, given the newest record of the store."""
        self.listed, self._frozen = self._frozen, self.listed
        self._new_counts, self._frozen_counts = self._frozen_counts, self._new_counts
        self._above = ceiling_of(newest)
        self._noted_before = self.noted_total
        self.removed_bytes = 0

    def frozen_keys(self, partition: int, records: dict[bytes, bytes]) -> list[bytes]:
        listed, count = self._frozen[partition], self._frozen_counts[partition]
        if not count:
            return list(listed)
        later_count = self._new_counts[partition]
        new = list(islice(reversed(records), later_count, later_count + count))
        new.reverse()
        return [key for key in new if key not in listed] + list(listed) if listed else new

    def end_freeze(self) -> list[dict[bytes, None]]:
        """Return the listed keys of the freeze, for the caller to free."""
        written = [keys for keys in self._frozen if keys]
        self._frozen = [{} if keys else keys for keys in self._frozen]
        self._frozen_counts = [0] * len(self._frozen)
        return written
