"""What a `summary` says about the rows that the startup scan has not read yet. Pure.

The counts and hash trees of a store cover the keys in memory and the rows that the scan has read. In a *summarized*
partition they also include these totals, so they are complete from the start.

Rule 1: Whatever counts an unread row also takes it out of the totals, and whatever uncounts one puts it back.
Rule 2: So nothing is left when the scan of a partition ends. Any rest stands for rows that the tables have lost, and is
removed from the counts and the tree. Anti-entropy then finds the difference.
"""

from __future__ import annotations

from collections.abc import Sequence

from respkv.storage.hash_trees import HashTrees
from respkv.storage.key_counts import KeyCounts, Totals
from respkv.versions.records import ABSENT, identity


class UnreadTotals:
    """The summarized partitions of a store."""

    def __init__(self, trees: HashTrees, key_counts: KeyCounts, *, ring_size: int) -> None:
        self._trees, self._key_counts, self._ring_size = trees, key_counts, ring_size
        self.partitions: dict[int, Totals] = {}
        self._unread_trees: HashTrees | None = None
        """The share of the unread rows in the trees. It is freed with the last partition."""
        self.corrected_count = 0
        """How many partitions had other rows than their summary said."""

    def begin(self, partition: int, totals: Totals, leaves: Sequence[int]) -> None:
        """Add the unread rows of a partition to the counts and to its tree."""
        if self._unread_trees is None:
            self._unread_trees = HashTrees(ring_size=self._ring_size)
        self.partitions[partition] = totals
        self._key_counts.add_unread(partition, totals, 1)
        self._unread_trees.toggle(partition, leaves)
        self._trees.toggle(partition, leaves)

    def note(self, partition: int, key: bytes, record: bytes, change: int, *, cells_bytes: int = 0) -> None:
        """Take an unread row out of the totals (-1), or put it back (1). A root is given as its identity and size."""
        if partition not in self.partitions or not record:
            return
        assert self._unread_trees is not None
        row = Totals()
        row.add_record(key, record, 1, cells_bytes=cells_bytes)
        self.partitions[partition].add(row, change)
        self._key_counts.add_unread(partition, row, change)
        self._unread_trees.replace(partition, key, ABSENT, identity(record))
        self._trees.replace(partition, key, ABSENT, identity(record))

    def end(self, partition: int) -> None:
        """Note that the scan has read all rows of a partition (rule 2)."""
        rest = self.partitions.get(partition)
        if rest is None:
            return
        assert self._unread_trees is not None
        leaves = self._unread_trees.leaves(partition)
        self.corrected_count += any(leaves) or rest.has_keys()
        self._trees.toggle(partition, leaves)
        self._key_counts.add_unread(partition, rest, -1)
        self._remove(partition)

    def forget(self, partitions: Sequence[int]) -> None:
        """Note that a flush resets the counts and trees of some partitions."""
        for partition in partitions if self.partitions else ():
            if partition in self.partitions:
                self._key_counts.add_unread(partition, self.partitions[partition], -1)
                self._remove(partition)

    def _remove(self, partition: int) -> None:
        assert self._unread_trees is not None
        del self.partitions[partition]
        self._unread_trees.clear_one(partition)
        if not self.partitions:
            self._unread_trees = None

    def size_bytes(self) -> int:
        """Return about how much memory the unread values of all summarized partitions would take."""
        return sum([totals.size_bytes for totals in self.partitions.values()])
