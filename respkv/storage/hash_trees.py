"""One hash tree (Merkle tree) for each partition. Pure.

Two replicas compare their trees to find out whether and where their records differ. The hash of a record covers its key
and its identity. A leaf is the XOR of the record hashes of all keys whose xxh64 begins with the same bits. A root is
the XOR of the leaves.

Rule 1: Trees are updated incrementally. XOR removes a hash just as it adds one, so a write costs one step. If a key was
written several times, only its first and its last version count. `TreeChanges` remembers the first.
Rule 2: Nodes with equal records have equal trees, whether or not they have already dropped an expired value.
Rule 3: If reading the keys of a leaf shows that the leaf is wrong, it is corrected. A tree that may be wrong as a whole
is `spoilt` (invalid) until the store has rebuilt it.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from typing import Final

from xxhash import xxh64_intdigest

from respkv.placement.layout import Layout
from respkv.versions.records import identity

HASH_BITS: Final = 64
HASH_MAX: Final = 2**HASH_BITS - 1
"""The highest hash of a key. Partitions are read in the order of these hashes."""
LEAVES_BITS: Final = 17
"""The trees of the distributed database have `2 ** LEAVES_BITS` leaves in total (1 MiB), unless that would break the
limits for a single tree."""
LEAF_BITS_MIN, LEAF_BITS_MAX = 6, 10
"""A tree with fewer leaves would not narrow down a difference. More leaves would not fit into a frame."""


def item_hash(place: int, record: bytes) -> int:
    """The hash of a record. `place` is xxh64 of the key."""
    return xxh64_intdigest(identity(record), place)


class HashTrees:
    """The trees of a node."""

    __slots__ = ("_leaves", "corrected_total", "leaf_bits", "roots", "shift", "spoilt")

    def __init__(self, *, ring_size: int) -> None:
        self.leaf_bits = min(max(LEAVES_BITS - (ring_size.bit_length() - 1), LEAF_BITS_MIN), LEAF_BITS_MAX)
        self.shift = HASH_BITS - self.leaf_bits
        """The first bits of a key's hash are the number of its leaf."""
        count = Layout(ring_size).count
        self.roots = array("Q", bytes(8 * count))
        self._leaves: list[array[int] | None] = [None] * count
        self.spoilt: set[int] = set()
        """Partitions whose trees cannot be relied on until they are built again."""
        self.corrected_total = 0

    def replace(self, partition: int, key: bytes, old: bytes, new: bytes) -> None:
        """Replace the identity of a key. ABSENT stands for no record."""
        if old == new:
            return
        place = xxh64_intdigest(key)
        difference = (xxh64_intdigest(old, place) if old else 0) ^ (xxh64_intdigest(new, place) if new else 0)
        self._leaves_of(partition)[place >> self.shift] ^= difference
        self.roots[partition] ^= difference

    def toggle(self, partition: int, leaves: Sequence[int]) -> None:
        """Add the records of which `leaves` were computed, or remove them if the tree has them."""
        if any(leaves):
            own = self._leaves_of(partition)
            for number, leaf in enumerate(leaves):
                own[number] ^= leaf
                self.roots[partition] ^= leaf

    def leaves(self, partition: int) -> Sequence[int]:
        """All leaves of a partition, or none if it never had a record."""
        return self._leaves[partition] or ()

    def _leaves_of(self, partition: int) -> array[int]:
        leaves = self._leaves[partition]
        if leaves is None:
            leaves = self._leaves[partition] = array("Q", bytes(8 << self.leaf_bits))
        return leaves

    def bounds(self, first: int, end: int) -> tuple[int, int]:
        """The first hash of leaf `first`, and the first hash of leaf `end`."""
        return first << self.shift, end << self.shift

    def part(self, partition: int, first: int, end: int) -> list[int]:
        """The leaves from `first` to before `end`."""
        leaves = self._leaves[partition]
        return [0] * (end - first) if leaves is None else list(leaves[first:end])

    def part_of(self, rows: Iterable[tuple[bytes, bytes]], first: int, end: int) -> list[int]:
        """Compute the leaves from `first` to before `end`, given all their (key, record) pairs."""
        found = [0] * (end - first)
        for key, record in rows:
            place = xxh64_intdigest(key)
            found[(place >> self.shift) - first] ^= item_hash(place, record)
        return found

    def parted(self, rows: Iterable[tuple[bytes, bytes]], first: int, end: int) -> list[list[tuple[bytes, bytes]]]:
        """Divide rows among the leaves from `first` to before `end`."""
        found: list[list[tuple[bytes, bytes]]] = [[] for _ in range(first, end)]
        for row in rows:
            found[(xxh64_intdigest(row[0]) >> self.shift) - first].append(row)
        return found

    def correct(self, partition: int, first: int, found: Sequence[int]) -> None:
        """Replace leaves with hashes computed from their keys. No key may have changed since it was read."""
        held = self.part(partition, first, first + len(found))
        if held == found:
            return
        leaves = self._leaves_of(partition)
        for number, (before, after) in enumerate(zip(held, found, strict=True), first):
            leaves[number] = after
            self.roots[partition] ^= before ^ after
            self.corrected_total += before != after

    def clear(self) -> None:
        count = len(self._leaves)
        self.roots = array("Q", bytes(8 * count))
        self._leaves = [None] * count
        self.spoilt.clear()

    def clear_one(self, partition: int) -> None:
        self._leaves[partition], self.roots[partition] = None, 0

    def spoil(self, partitions: Iterable[int]) -> None:
        """Note that the trees of these partitions may be wrong."""
        self.spoilt.update(partitions)

    def trust(self, partition: int) -> None:
        """Note that the tree of a partition covers all its records."""
        self.spoilt.discard(partition)
