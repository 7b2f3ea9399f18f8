"""Which keys have changed since the hash trees took in the last changes. Pure.

A key that was written several times counts once: the trees need what it was at first, and what it is when they get to
it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.storage.hash_trees import HashTrees
from respkv.versions.records import ABSENT, VERSION_BYTES, identity

HIGHEST_STAMP: Final = b"\xff" * 8


class TreeChanges:
    """Changes on their way from the store to its hash trees."""

    __slots__ = ("_trees", "above", "keys", "rounds", "taken")

    def __init__(self, trees: HashTrees) -> None:
        self._trees = trees
        self.keys: dict[bytes, bytes] = {}
        """Keys that were written since the trees took the last changes, with the identities that they had then."""
        self.taken: dict[bytes, bytes] = {}
        """Changes that the trees took, as far as they are not updated yet."""
        self.rounds = 0
        """How many times the trees took changes."""
        self.above = ABSENT
        """Keys with records above this are in `keys` already. A comparison is cheaper than looking."""

    def note(self, key: bytes, old: bytes) -> None:
        """Note that a key has changed, given its old record."""
        if key not in self.keys:
            self.keys[key] = identity(old) if old else ABSENT

    def count(self) -> int:
        return len(self.keys) + len(self.taken)

    def update(
        self, keys_max: int, *, newest: bytes, partition_of: Callable[[bytes], int], held: Callable[[int, bytes], bytes]
    ) -> bool:
        """Update the trees with some of the changes.

        The named arguments are the store's. Returns whether that was all of them.
        """
        left = keys_max
        while left > 0 and self.count():
            if not self.taken:
                self.taken, self.keys = self.keys, {}
                self.above = newest[:VERSION_BYTES] + HIGHEST_STAMP
                self.rounds += 1
            count = min(left, len(self.taken))
            left -= count
            for _ in range(count):
                # `popitem` takes the last key. Finding the first one would take longer with each key removed before it.
                key, before = self.taken.popitem()
                now = self.keys.get(key)
                partition = partition_of(key)
                self._trees.replace(partition, key, before, identity(held(partition, key)) if now is None else now)
        return not self.count()

    def are_up_to_date(self, rounds: int) -> bool:
        """Return whether the trees have all changes that were made before `rounds` had this value."""
        return self.rounds > rounds + 1 or (self.rounds == rounds + 1 and not self.taken)

    def apply(self, partition: int, key: bytes, now: bytes) -> None:
        """Update the trees with a key that leaves memory, given its identity."""
        changed = self.keys.pop(key, None)
        before = self.taken.pop(key, changed)
        if before is not None:
            self._trees.replace(partition, key, before, now)

    def clear(self) -> None:
        self.keys, self.taken = {}, {}
