"""Which keys have changed since the hash trees took in the last changes, by partition. Pure.

Rule 1: A key that was written several times counts once: the trees need what it was at first, and what it is when they
get to it.
Rule 2: A new key enters its tree at once. Most are not written again soon, so waiting would only take memory.
Rule 3: The trees take in the changes in rounds, one partition after the other. A round leaves later changes of a
partition to the next one, so it ends under any load.
"""

from __future__ import annotations

from typing import Final

from respkv.storage.garbage import shrink
from respkv.storage.hash_trees import HashTrees
from respkv.versions.records import ABSENT, VERSION_BYTES, identity

_HIGHEST_TAIL: Final = b"\xff" * 8


def ceiling_of(record: bytes) -> bytes:
    """Return bytes above all records with the version of this one, and below those with later versions."""
    return record[:VERSION_BYTES] + _HIGHEST_TAIL if record else ABSENT


class TreeChanges:
    """Changes on their way from the store to its hash trees."""

    __slots__ = ("_above", "_changed", "_count", "_due", "_taken", "_taken_from", "_trees", "_waiting", "rounds")

    def __init__(self, trees: HashTrees) -> None:
        self._trees = trees
        self._waiting: list[dict[bytes, bytes]] = [{} for _ in trees.roots]
        """For each partition, the keys that were written, with the identities that they had before."""
        self._above: list[bytes] = [ABSENT] * len(trees.roots)
        """Keys with records above this are in `_waiting` already. A comparison is cheaper than looking."""
        self._changed: set[int] = set()
        """The partitions for the next round."""
        self._due: list[int] = []
        """The partitions that this round has not reached yet."""
        self._taken: dict[bytes, bytes] = {}
        """What is left of the changes of partition `_taken_from`. They precede those in `_waiting`."""
        self._taken_from = 0
        self._count = 0
        self.rounds = 0
        """How many rounds have begun."""

    def note(self, partition: int, key: bytes, old: bytes, new: bytes, *, flush_stamp: bytes) -> None:
        """Note that the record of a key is replaced."""
        if old > self._above[partition]:
            return
        waiting = self._waiting[partition]
        if key in waiting:
            return
        if not old and key not in self._taken:
            self._trees.replace(partition, key, ABSENT, identity(new) if new >= flush_stamp else ABSENT)
            self.note_unchanged(partition, new)
            return
        if not waiting:
            self._changed.add(partition)
        waiting[key] = identity(old) if old >= flush_stamp else ABSENT
        self._count += 1

    def note_unchanged(self, partition: int, record: bytes) -> None:
        """Note that a record is in memory which the tree has already."""
        if record > self._above[partition]:
            self._above[partition] = ceiling_of(record)

    def count(self) -> int:
        return self._count

    def update(self, keys_max: int, *, newest: bytes, shards: list[dict[bytes, bytes]], stamps: list[bytes]) -> bool:
        """Update the trees with some of the changes. Returns whether that was all of them.

        The named arguments are the store's: its newest record, its dictionaries and its flush stamps.
        """
        left = keys_max
        while left > 0 and self._count:
            if not self._taken:
                self._take_next(newest)
            partition = self._taken_from
            left -= self._take_in(partition, self._taken, left, shards[partition], stamp=stamps[partition])
        return not self._count

    def _take_next(self, newest: bytes) -> None:
        if not self._due:
            self._due, self._changed = sorted(self._changed), set()
            self.rounds += 1
        partition = self._taken_from = self._due.pop()
        self._taken, self._waiting[partition] = self._waiting[partition], {}
        self.note_unchanged(partition, newest)

    def update_one(
        self, partition: int, keys_max: int, *, newest: bytes, shard: dict[bytes, bytes], flush_stamp: bytes
    ) -> bool:
        """Update the tree of one partition with some of its changes. Returns whether that was all of them."""
        left, waiting = keys_max, self._waiting[partition]
        if partition == self._taken_from and self._taken:
            left -= self._take_in(partition, self._taken, left, shard, stamp=flush_stamp)
            if self._taken:
                return False
        if waiting:
            self.note_unchanged(partition, newest)
            self._take_in(partition, waiting, left, shard, stamp=flush_stamp)
        return not waiting

    def _take_in(
        self, partition: int, changes: dict[bytes, bytes], keys_max: int, shard: dict[bytes, bytes], *, stamp: bytes
    ) -> int:
        """Move some changes of a partition into its tree, given its flush stamp. Returns how many."""
        count, later = min(keys_max, len(changes)), self._waiting[partition]
        for _ in range(count):
            # `popitem` takes the last key. Finding the first one would take longer with each key removed before it.
            key, before = changes.popitem()
            now = later.get(key)
            if now is None:
                record = shard.get(key, ABSENT)
                now = identity(record) if record >= stamp else ABSENT
            self._trees.replace(partition, key, before, now)
        if not changes:
            changes.clear()  # This frees its table.
        self._count -= count
        return count

    def are_up_to_date(self, rounds: int) -> bool:
        """Return whether the trees have all changes that were made before `rounds` had this value."""
        return self.rounds > rounds + 1 or (self.rounds == rounds + 1 and not self._due and not self._taken)

    def apply(self, partition: int, key: bytes, now: bytes) -> None:
        """Update the tree with a key that leaves memory, given its identity."""
        later, earlier = self._waiting[partition].pop(key, None), self._taken.pop(key, None)
        before = later if earlier is None else earlier
        if before is not None:
            self._count -= 1 if later is None or earlier is None else 2
            self._trees.replace(partition, key, before, now)

    def shrink(self, partition: int) -> None:
        """Free the room of the changes that `apply` has taken."""
        shrink(self._waiting[partition])

    def clear(self) -> None:
        self._waiting = [{} for _ in self._waiting]
        self._changed, self._due, self._taken, self._count = set(), [], {}, 0
