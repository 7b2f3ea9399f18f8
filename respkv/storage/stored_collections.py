"""How the tables hold the large collections, and which of them the next freeze has to write. Pure.

A large collection has many rows. A freeze needs to know about them, in order to delete the rows that are left over when
the collection changes, shrinks or is deleted.

Rule: A key with sections that are not on disk goes into the next freeze, even if its change was undone. Otherwise those
sections could never leave memory.
"""

from __future__ import annotations


class StoredCollections:
    """`OpenCollections` notes here what has changed, and `collection_freeze` what it has written."""

    def __init__(self, *, partitions_count: int) -> None:
        self.rows: dict[bytes, set[int]] = {}
        """Before format 8: for each large collection, the numbers of its section rows in the tables."""
        self.is_paging = False
        """Whether freezes write large collections as roots and pages (`paged_rows`)."""
        self.roots: set[bytes] = set()
        """The keys whose rows may be roots, among those that are in memory or dirty."""
        self.has_dropped_root = False
        """Whether the next freeze will delete all rows of some large collection."""
        self.unstored: dict[bytes, None] = {}
        """The keys that the next freeze has to write, although they may not be dirty."""
        self.cold_bytes: list[int] = [0] * partitions_count
        """For each partition, the packed size of the large collections that are only in the tables."""

    def note_root(self, key: bytes, *, is_dropped: bool = False) -> None:
        """Note that the row of a key is a root. The key must be in memory, or dirty."""
        self.has_dropped_root = self.has_dropped_root or is_dropped
        self.roots.add(key)
        self.is_paging = True

    def note_dropped(self, key: bytes) -> None:
        """Note that the collection of a key, or a part of it, is gone from memory."""
        self.has_dropped_root = self.has_dropped_root or key in self.roots

    def clear(self) -> None:
        """Note that a flush has removed all keys. `roots` and `rows` stay until a freeze has deleted their rows."""
        self.unstored, self.cold_bytes = {}, [0] * len(self.cold_bytes)
