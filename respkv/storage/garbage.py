"""Frees what the store has dropped, a little in each turn of the event loop. Pure.

Freeing a million records or cells at once would block the node.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any, Final

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.parts import Part

FREED_PER_TURN: Final = 4096
"""The most records that are freed at once. That takes several milliseconds, because they are not in the CPU cache."""
FREED_PER_TURN_MIN: Final = 256
"""How many records are freed in a turn that has changed no key."""
PAGE_COST: Final = 1024
"""Freeing a page of a large collection counts as freeing at most this many records."""
PAGE_BYTES_PER_RECORD: Final = 64
"""Freeing a page counts as freeing one record for every this many bytes that the page has in memory."""
EXTRA_PAGES_MAX: Final = 32
"""A turn frees one extra page for each additional queued part, up to this number. Otherwise garbage would pile up on a
busy node that drops several large collections in each turn."""
SPARSE_ENTRY_BYTES: Final = 200
"""A dictionary that has just grown takes up to 120 bytes for each entry."""


def shrink(dictionary: dict[bytes, Any]) -> None:
    """Release the spare memory of a dictionary that has lost most of its entries, keeping its identity and order.

    Python itself does that only when the dictionary grows again.
    """
    if sys.getsizeof(dictionary) > SPARSE_ENTRY_BYTES * (len(dictionary) + 8):
        entries = list(dictionary.items())
        dictionary.clear()
        dictionary.update(entries)


class Garbage:
    """Unused dictionaries of records or collections, and unused large parts of collections, that wait to be freed."""

    def __init__(self) -> None:
        self._dictionaries: list[dict[bytes, Any]] = []
        self._parts: list[Part] = []

    def add_dictionaries(self, dictionaries: Iterable[dict[bytes, Any]]) -> None:
        self._dictionaries += filter(None, dictionaries)

    def add_parts(self, parts: list[Part]) -> None:
        self._parts += parts

    def add_collection(self, collection: Collection) -> None:
        self._parts += collection.shed
        self._parts += [part for part in collection.parts.values() if part.is_divided()]

    def take_back(self, collection: Collection) -> None:
        """Do not free the parts of a collection that was dropped and is needed again."""
        parts = collection.parts.values()
        self._parts = [part for part in self._parts if part not in parts]
        collection.shed = [part for part in collection.shed if part not in parts]

    def clear(self) -> None:
        """Free everything at once."""
        self._dictionaries.clear()
        self._parts.clear()

    def is_empty(self) -> bool:
        return not self._parts and not self._dictionaries

    def free_some(self, count_max: int = FREED_PER_TURN) -> None:
        left = count_max + PAGE_COST * min(max(len(self._parts) - 1, 0), EXTRA_PAGES_MAX)
        while left > 0 and not self.is_empty():
            left -= self._free_page() if self._parts else self._free_record()

    def _free_page(self) -> int:
        """Free a page of the last part. Returns the cost, measured in records."""
        part, size = self._parts[-1], 0
        for directory in part.directories():
            size += directory.last_page_bytes()
        if not part.free():
            self._parts.pop()
        return min(1 + size // PAGE_BYTES_PER_RECORD, PAGE_COST)

    def _free_record(self) -> int:
        dictionary = self._dictionaries[-1]
        _, value = dictionary.popitem()
        if isinstance(value, Collection):
            self.add_collection(value)
        if not dictionary:
            self._dictionaries.pop()
        return 1
