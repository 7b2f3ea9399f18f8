"""Reads large lists and strings with short replies, and chooses how many elements to ask for.

Fetching a large value with one command would block the source, and need memory for all of it. So such values are read
in pieces of about a fixed number of bytes.

Rule: Nothing here writes to the source or needs a transaction, so a user with `+@read` can run all of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from respkv.client.redis_node import COUNT_MAX
from respkv.copying.spools import Spool

CAREFUL_COUNT: Final = 8
"""The most elements in the first piece, and in each piece while the unread elements are larger on average."""
ELEMENT_BYTES: Final = 16
PACKING_BYTES: Final = 3
"""About what an element takes besides its content: in a reply, and in a listpack."""
OVERLAP_COUNT: Final = 4
"""How many elements of the previous piece are read again, to find where the next piece of a list begins."""
SEARCHES_MAX: Final = 32
"""How many pieces of a list are searched for these elements after they have moved."""

Ask = Callable[..., Any]
"""Runs a command and returns its reply. It raises if the reply is an error."""


class Pace:
    """Chooses the number of elements in the next piece of a collection, so that the reply has about `piece_bytes`."""

    def __init__(self, *, size_bytes: int, length: int, piece_bytes: int, looks_ahead: bool) -> None:
        """`looks_ahead` is for the lists and streams of Redis, whose large elements can all be in one place.

        A scan returns elements in random order, so their average is enough.
        """
        self._unread_bytes, self._unread_count = size_bytes, length
        self._piece_bytes, self._average_bytes = piece_bytes, size_bytes // max(length, 1)
        self._looks_ahead = looks_ahead
        self.count = self._fitting(self._average_bytes, most=CAREFUL_COUNT)

    def hurry(self, factor: int) -> None:
        """Make the first piece longer."""
        self.count = self._fitting(self._average_bytes, most=min(factor * self.count, COUNT_MAX))

    def note(self, *, count: int, size_bytes: int) -> None:
        """Take account of a piece that was read."""
        if not count:
            return
        self._unread_bytes -= size_bytes + count * PACKING_BYTES
        self._unread_count -= count
        element_bytes, most = size_bytes // count + ELEMENT_BYTES, min(4 * self.count, COUNT_MAX)
        if not self._looks_ahead:
            element_bytes = max(element_bytes, self._average_bytes)
        elif self._unread_count > 0 and self._unread_bytes > 2 * max(
            self._piece_bytes, self._unread_count * element_bytes
        ):
            element_bytes, most = self._unread_bytes // self._unread_count, CAREFUL_COUNT
        self.count = self._fitting(element_bytes, most=most)

    def _fitting(self, element_bytes: int, *, most: int) -> int:
        return min(max(self._piece_bytes // max(element_bytes, 1), 1), most)


def string_pieces(ask: Ask, key: bytes, *, piece_bytes: int) -> Iterator[bytes]:
    """Yield a string. The pieces only fit together if it does not change meanwhile."""
    for start in range(0, ask(b"STRLEN", key), piece_bytes):
        yield ask(b"GETRANGE", key, start, start + piece_bytes - 1)


def list_by_index(ask: Ask, key: bytes, pace: Pace) -> Spool:
    """Return the elements of a list. If it changes meanwhile, any of them may be missing or repeated."""
    elements = Spool()
    length = ask(b"LLEN", key)
    while len(elements) < length and (piece := ask(b"LRANGE", key, len(elements), len(elements) + pace.count - 1)):
        elements.extend(zip(piece))
        pace.note(count=len(piece), size_bytes=sum(map(len, piece)))
    return elements


def list_by_overlap(ask: Ask, key: bytes, pace: Pace) -> tuple[Spool, bool] | None:
    """Return the elements of a list that may be in use, and whether each overlap matched in only one place.

    A push or a pop at the head shifts all indexes. So each piece begins with the last elements that were read, wherever
    they are now. Like a scan, this returns each element that stays in the list once and in order, unless an overlap
    matched in several places. None means that the last elements were removed, or have moved too far.
    """
    length = ask(b"LLEN", key)
    elements, last = Spool(), list[bytes]()
    index, is_certain = 0, True
    # Producers may be faster than this reader.
    while len(elements) <= 2 * length:
        overlap = last[-min(OVERLAP_COUNT, pace.count) :]
        for start, stop in _windows(index - len(overlap), count=pace.count, overlap_count=len(overlap)):
            window = ask(b"LRANGE", key, start, stop)
            if ends := _ends_of(overlap, window) if overlap else [0]:
                break
        else:
            return None
        is_certain &= len(ends) == 1
        piece = window[index - start if index - start in ends else ends[0] :]
        elements.extend(zip(piece))
        last = (last + piece)[-OVERLAP_COUNT:]
        index = start + len(window)
        if index <= stop:
            break
        pace.note(count=len(piece), size_bytes=sum(map(len, piece)))
    return elements, is_certain


def _windows(expected: int, *, count: int, overlap_count: int) -> Iterator[tuple[int, int]]:
    """Yield the first and last index of ranges in which to look for the overlap, the nearest first."""
    for attempt in range(SEARCHES_MAX):
        # The first range begins a little early, because consumers of a queue move its elements towards the head.
        start = expected - count // 4 + count * (attempt // 2 if attempt % 2 == 0 else -(attempt // 2) - 1)
        if (stop := start + count + overlap_count - 1) >= 0:
            yield max(start, 0), stop


def _ends_of(overlap: list[bytes], window: list[bytes]) -> list[int]:
    """Return the position after each occurrence of `overlap` in `window`."""
    ends = range(len(overlap), len(window) + 1)
    return [end for end in ends if window[end - 1] == overlap[-1] and window[end - len(overlap) : end] == overlap]
