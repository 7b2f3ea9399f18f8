"""Merges copies of a large collection range by range, with one range of each copy in memory. Pure.

A merge decides each cell from the cells of that name and from the *heads* of the copies: their contexts and expiries.
A cell has the same place on all nodes. So `Collection.merge` can be applied to each range of places alone.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from xxhash import xxh64_digest

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells, as_section
from respkv.datatypes.kinds.table import KINDS
from respkv.versions.records import LIST, VERSION_BYTES

RANGE_BYTES = 128 << 10
"""About how many bytes of cells are read, merged and written at once. It is not `Final`, because tests change it."""
_ANY_TYPE: Final = LIST
"""Cells of all types merge alike. They are merged as this type, because its part keeps no order beside its cells."""


class Copy(NamedTuple):
    """A copy of a collection whose cells are read when they are needed."""

    head: Collection
    """The causal context and the expiry of the collection, without its elements."""
    tracks: dict[int, Cells]
    """The cells by the code of their type. The negated code has the removals that the copy remembers for that type
    (`Collection.gone`): each cell is the versions of one name, concatenated."""


class Slice(NamedTuple):
    """The cells of one track from a place on, up to the start of the next slice."""

    track: int
    start: bytes
    cells: dict[bytes, Cell]


def copy_of(collection: Collection) -> Copy:
    gone: dict[int, dict[bytes, Cell]] = {}
    for (kind, name), versions in collection.gone.items():
        gone.setdefault(kind, {})[name] = b"".join(versions)
    tracks = {kind: part.cells for kind, part in collection.parts.items() if part.cells}
    tracks |= {-kind: Cells(cells, is_ordered=kind in KINDS.ordered) for kind, cells in gone.items()}
    return Copy(_head_like(collection), tracks)


def versions_of(joined: bytes) -> list[bytes]:
    """Return the versions in a cell of a negative track."""
    return [joined[at : at + VERSION_BYTES] for at in range(0, len(joined), VERSION_BYTES)]


def _head_like(collection: Collection) -> Collection:
    head = Collection(collection.context.copy())
    head.expiry = collection.expiry
    return head


def slices_of(copy: Copy) -> Iterator[Slice]:
    for track, cells in copy.tracks.items():
        for start, _, some in _ranges_of(cells):
            yield Slice(track, start, some)


def _ranges_of(cells: Cells) -> Iterator[tuple[bytes, bytes, dict[bytes, Cell]]]:
    """Yield (start, end, cells) for some sections at a time. The last end is empty."""
    found: dict[bytes, Cell] = {}
    start, size = b"", 0
    for _, end, unit in cells.share().units_in(b"", b""):
        found |= as_section(unit).view()
        size += unit.packed_bytes
        if size >= RANGE_BYTES or not end:
            yield start, end, found
            found, start, size = {}, end, 0


class _Cursor:
    """A place in one track of one copy."""

    def __init__(self, cells: Cells | None, *, is_ordered: bool) -> None:
        self._ranges = iter(()) if cells is None else _ranges_of(cells)
        self._is_ordered = is_ordered
        self._advance()

    def _advance(self) -> None:
        _, self.end, self._cells = next(self._ranges, (b"", b"", {}))
        self._placed: list[tuple[bytes, bytes]] | None = None
        """(place, name) of the remaining cells in order, once a part of the range was taken."""

    def take(self, end: bytes) -> dict[bytes, Cell]:
        """Remove and return the cells before the place `end`, which must not be beyond `self.end`."""
        cells = self._cells
        if end == self.end:
            self._advance()
            return cells
        if self._placed is None:
            self._placed = sorted(zip(cells if self._is_ordered else map(xxh64_digest, cells), cells, strict=True))
        count = bisect_left(self._placed, (end,))
        taken = {name: cells.pop(name) for _, name in self._placed[:count]}
        del self._placed[:count]
        return taken


class RangeMerge:
    """The merge of some copies, in their order."""

    def __init__(self, copies: Sequence[Copy]) -> None:
        self._copies = copies
        self._has_cells = [any(track > 0 for track in copy.tracks) for copy in copies]
        self._has_cells_before: list[bool] = []
        """Whether the merge of all earlier copies may have cells, for each copy but the first."""
        self.head, has_cells = self._piece(0, {}, {}), self._has_cells[0]
        for number in range(1, len(copies)):
            self._has_cells_before.append(has_cells)
            is_replaced = self.head.context.is_within(copies[number].head.context)
            self._merge_into(self.head, number, {}, {})
            has_cells = self._has_cells[number] or (has_cells and not is_replaced)

    def slices(self) -> Iterator[Slice]:
        for kind in sorted({abs(track) for copy in self._copies for track in copy.tracks}):
            yield from self._slices_of(kind)

    def _slices_of(self, kind: int) -> Iterator[Slice]:
        cursors = [
            [_Cursor(copy.tracks.get(track), is_ordered=kind in KINDS.ordered) for track in (kind, -kind)]
            for copy in self._copies
        ]
        start = b""
        while True:
            end = min([cursor.end for cursor in chain(*cursors) if cursor.end], default=b"")
            first, *others = [(cells.take(end), gone.take(end)) for cells, gone in cursors]
            merged = self._piece(0, *first)
            for number, other in enumerate(others, 1):
                self._merge_into(merged, number, *other)
            merged.forget_seen_removals()
            yield Slice(kind, start, merged.parts[_ANY_TYPE].cells.together() if merged.parts else {})
            yield Slice(-kind, start, {name: b"".join(versions) for (_, name), versions in merged.gone.items()})
            if not end:
                return
            start = end

    def _piece(self, number: int, cells: dict[bytes, Cell], gone: dict[bytes, Cell]) -> Collection:
        """Return a copy as it would be with only some of its cells.

        It has a part even if the range is empty. Otherwise it could be taken for an expired string (see `collection`).
        """
        piece = _head_like(self._copies[number].head)
        if self._has_cells[number]:
            piece.parts[_ANY_TYPE] = Part(Cells(cells, is_ordered=True, is_divisible=False))
        piece.gone = {(_ANY_TYPE, name): versions_of(joined) for name, joined in gone.items()}
        return piece

    def _merge_into(self, merged: Collection, number: int, cells: dict[bytes, Cell], gone: dict[bytes, Cell]) -> None:
        if not merged.parts and self._has_cells_before[number - 1]:
            merged.parts[_ANY_TYPE] = Part(Cells(is_ordered=True))
        merged.merge(self._piece(number, cells, gone))
