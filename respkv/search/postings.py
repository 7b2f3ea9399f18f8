"""Maps the terms of one field in one segment to the places where they occur.

This is the inverted index of full-text search. Each term has an append-only posting list.

Rule: Never return a numpy view of a posting list. An `array` cannot grow while a view of its memory exists.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from typing import Final

import numpy as np
from numpy.typing import NDArray

from respkv.search.effort import Effort, Sliced

Entries = NDArray[np.int64]

_TERM_BYTES: Final = 112
"""The memory of a term: its bytes object, its dictionary entry and an integer."""
_LIST_BYTES: Final = 80
_BETWEEN: Final = b"\xff"


class Postings:
    """Append-only posting lists. Most terms occur once, and have a plain integer in place of a list."""

    __slots__ = ("_joined", "lists")

    def __init__(self) -> None:
        self.lists: dict[bytes, int | array[int]] = {}
        self._joined = bytearray(_BETWEEN)
        """All terms. Searching these bytes finds prefixes, suffixes and infixes faster than a loop over the terms."""

    def add(self, terms: list[bytes], entry: int, step: int, new_terms: list[bytes]) -> int:
        """Add the postings `entry`, `entry + step` and so on for the terms. Returns the bytes used.

        Terms that were not known before are appended to `new_terms`.
        """
        lists = self.lists
        size = 9 * len(terms)
        for term in terms:
            known = lists.get(term)
            if known is None:
                lists[term] = entry
                self._joined += term + _BETWEEN
                new_terms.append(term)
                size += _TERM_BYTES + 2 * len(term)
            elif isinstance(known, int):
                lists[term] = array("q", (known, entry))
                size += _LIST_BYTES
            else:
                known.append(entry)
            entry += step
        return size

    def count(self, term: bytes) -> int:
        known = self.lists.get(term, ())
        return 1 if isinstance(known, int) else len(known)

    def iterate(self, term: bytes) -> Iterator[int]:
        known = self.lists[term]
        return iter((known,) if isinstance(known, int) else known)

    def entries(self, terms: Iterable[bytes]) -> Entries | None:
        """Return a copy of the entries of some terms, or None if there are none."""
        gathered = array("q")
        for known in map(self.lists.get, terms):
            if isinstance(known, int):
                gathered.append(known)
            elif known is not None:
                gathered += known
        return np.frombuffer(gathered, np.int64) if gathered else None

    def containing(self, part: bytes, effort: Effort, *, is_start: bool, is_end: bool) -> Sliced[list[bytes]]:
        """Return all terms that contain `part`. `is_start` and `is_end` anchor it at the start or end of the term."""
        joined, terms = self._joined, []
        needle = _BETWEEN * is_start + part + _BETWEEN * is_end
        position = 0
        while (found := joined.find(needle, position)) >= 0:
            start = joined.rfind(_BETWEEN, 0, found + 1) + 1
            end = joined.find(_BETWEEN, start)
            terms.append(bytes(joined[start:end]))
            if effort.spend(1000 + 2 * (end - position)):
                yield
            position = end
        if effort.spend(2 * (len(joined) - position)):
            yield
        return terms

    def vocabulary(self, size: int) -> Iterator[bytes]:
        """Yield all terms in pieces of at most `size` bytes, with 0xff around each term. Longer terms are left out."""
        joined, start = self._joined, 0
        while start < len(joined) - 1:
            end = joined.rfind(_BETWEEN, start + 1, start + size)
            if end < 0:
                start = joined.find(_BETWEEN, start + 1)
                yield _BETWEEN
            else:
                yield bytes(joined[start : end + 1])
                start = end

    def release(self) -> bool:
        """Free some terms. Returns whether there were any."""
        count = min(len(self.lists), 8192)
        for _ in range(count):
            self.lists.popitem()
        return count > 0
