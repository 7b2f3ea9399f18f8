"""The numbers of partitions, and the partition of each stored key. Pure.

The partitions of the distributed database come first, and each has an equal share of the slots. Then each single-leader
database has some of its own, in the order 1 to 15 and 0. They keep hash trees, scans and copies as small as those of
the ring, but are placed and led as one: see `Layout.home`. The first of them has only the hidden records of a
linearizable database, so these are never listed, counted or flushed.

Last comes one such hidden partition for each shard that a ring can have. It has the replicas of its shard (see `ring`).
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

from respkv.databases import (
    DATABASES,
    ESCAPED,
    HIDDEN,
    NUMBER_AT,
    PREFIX_BYTES,
    SHARDED_NUMBER,
    SHARDS_MAX,
    has_prefix,
    is_shard,
    is_sharded,
    is_single_leader,
    shown,
)
from respkv.placement.slots import key_slot, partition_shift

WIDTH_MAX: Final = 256
"""With this many partitions, each has 4,000 of a million keys."""
WIDTH_SHARE: Final = 4
"""A database has at most this part of the partitions of the ring, so that a small ring stays cheap."""


class Layout:
    """The partitions of a cluster. They follow from the size of its ring, and never change."""

    __slots__ = ("_shift", "count", "ring_size", "shards_start", "width")

    def __init__(self, ring_size: int) -> None:
        """With a size of 1, all keys of all databases are in one partition."""
        self.ring_size = ring_size
        self._shift = partition_shift(ring_size)
        self.width: int = min(ring_size // WIDTH_SHARE, WIDTH_MAX)
        """The number of partitions of a single-leader database."""
        self.shards_start: int = ring_size + DATABASES * self.width
        """The hidden partition of the first shard."""
        self.count: int = self.shards_start + (min(ring_size, SHARDS_MAX) if self.width else 0)

    def partition(self, key: bytes) -> int:
        if not has_prefix(key):
            return key_slot(key) >> self._shift
        number = key[NUMBER_AT] if self.width and len(key) > NUMBER_AT else ESCAPED
        if number >= SHARDED_NUMBER:
            return key_slot(key[PREFIX_BYTES:]) >> self._shift
        if number >= HIDDEN:
            return self.first(number - HIDDEN)
        # Hash tags would only make the partitions unequal.
        return self.first(number % DATABASES) + 1 + crc_hqx(key, 0) % (self.width - 1)

    def home(self, partition: int) -> int:
        """Return the first of the partitions that always have the same replicas and the same leader as this one."""
        if partition < self.ring_size or partition >= self.shards_start:
            return partition
        return partition - (partition - self.ring_size) % self.width

    def is_hidden(self, partition: int) -> bool:
        """Return whether a partition is for hidden records. They always stay in memory."""
        return partition >= self.ring_size and self.home(partition) == partition

    def home_of(self, key: bytes) -> int:
        """Return a number that is equal for keys that one command, script or transaction can use in one step.

        That is the home of their partitions. In shards only the keys of one slot are used together, so that no program
        depends on the size of the ring.
        """
        if self.width and is_sharded(key):
            return self.count + key_slot(shown(key))
        return self.home(self.partition(key))

    def first(self, group: int) -> int:
        """Return the first partition of a single-leader database, or the hidden partition of a shard."""
        if is_shard(group):
            return self.shards_start + (group - DATABASES) % self.ring_size
        return self.ring_size + (group - 1) % DATABASES * self.width

    def single_leader_partitions(self, database: int) -> range:
        """Return the partitions of a single-leader database."""
        return range(self.first(database), self.first(database) + self.width)

    def partitions_behind(self, prefix: bytes) -> range:
        """Return the partitions with the keys of the database with this prefix."""
        if is_single_leader(prefix):
            return self.single_leader_partitions(prefix[NUMBER_AT] % DATABASES)[1:]
        return range(self.ring_size)

    def ranges_of(self, database: int) -> list[range]:
        """Return all partitions in which a database can have keys, whether it is distributed or single-leader."""
        own = self.single_leader_partitions(database)[1:]
        return [own] if database else [range(self.ring_size), own]

    def database(self, partition: int) -> int:
        if partition < self.ring_size or partition >= self.shards_start:
            return 0
        return ((partition - self.ring_size) // self.width + 1) % DATABASES

    # --- A ring has a replica set for each distributed partition and single-leader database, numbered without gaps.

    def set_number(self, partition: int) -> int:
        return partition if partition < self.ring_size else self.ring_size + (partition - self.ring_size) // self.width

    def partitions_of_set(self, number: int) -> range:
        if number < self.ring_size:
            return range(number, number + 1)
        return self.single_leader_partitions((number - self.ring_size + 1) % DATABASES)
