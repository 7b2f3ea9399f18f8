"""The numbers of partitions, and the partition of each stored key. Pure.

The partitions of the spread database come first, and each has an equal share of the slots. Then each database that is
together has some of its own, in the order 1 to 15 and 0. They keep hash trees, scans and copies as small as those of
the ring, but are placed and led as one: see `Layout.home`. The first of them has only the hidden records of a
linearizable database, so these are never listed, counted or flushed.
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

from respkv.databases import DATABASES, HIDDEN, NUMBER_AT, has_prefix, is_together, shown
from respkv.placement.slots import key_slot, partition_shift

WIDTH_MAX: Final = 256
"""With this many partitions, each has 4,000 of a million keys."""
WIDTH_SHARE: Final = 4
"""A database has at most this part of the partitions of the ring, so that a small ring stays cheap."""


class Layout:
    """The partitions of a cluster. They follow from the size of its ring, and never change."""

    __slots__ = ("_shift", "count", "ring_size", "width")

    def __init__(self, ring_size: int) -> None:
        """With a size of 1, all keys of all databases are in one partition."""
        self.ring_size = ring_size
        self._shift = partition_shift(ring_size)
        self.width: int = min(ring_size // WIDTH_SHARE, WIDTH_MAX)
        """The number of partitions of a database that is together."""
        self.count: int = ring_size + DATABASES * self.width

    def partition(self, key: bytes) -> int:
        if not has_prefix(key):
            return key_slot(key) >> self._shift
        if not is_together(key) or not self.width:
            return key_slot(shown(key)) >> self._shift
        # Hash tags would only make the partitions unequal.
        number = key[NUMBER_AT]
        return self.first(number) + (0 if number >= HIDDEN else 1 + crc_hqx(key, 0) % (self.width - 1))

    def home(self, partition: int) -> int:
        """Return the first of the partitions that always have the same replicas and the same leader as this one.

        Keys with the same home can be used together, in one command, script or transaction.
        """
        return partition if partition < self.ring_size else partition - (partition - self.ring_size) % self.width

    def is_hidden(self, partition: int) -> bool:
        """Return whether a partition is for hidden records. They always stay in memory."""
        return partition >= self.ring_size and self.home(partition) == partition

    def home_of(self, key: bytes) -> int:
        return self.home(self.partition(key))

    def first(self, database: int) -> int:
        """Return the first partition of a database that is together."""
        return self.ring_size + (database - 1) % DATABASES * self.width

    def together(self, database: int) -> range:
        """Return the partitions of a database that is together."""
        return range(self.first(database), self.first(database) + self.width)

    def partitions_behind(self, prefix: bytes) -> range:
        """Return the partitions with the keys of the database with this prefix."""
        return self.together(prefix[NUMBER_AT])[1:] if prefix else range(self.ring_size)

    def ranges_of(self, database: int) -> list[range]:
        """Return all partitions in which a database can have keys, whether it is spread or together."""
        return [self.together(database)[1:]] if database else [range(self.ring_size), self.together(0)[1:]]

    def database(self, partition: int) -> int:
        return 0 if partition < self.ring_size else ((partition - self.ring_size) // self.width + 1) % DATABASES

    # --- A ring has a replica set for each home. They are numbered without gaps.

    def set_number(self, partition: int) -> int:
        return partition if partition < self.ring_size else self.ring_size + (partition - self.ring_size) // self.width

    def partitions_of_set(self, number: int) -> range:
        if number < self.ring_size:
            return range(number, number + 1)
        return self.together((number - self.ring_size + 1) % DATABASES)
