"""The cells of one type, which are divided into sections once they are many or long. Pure.

The cells of a section follow one another in the order of their places: the place of an element of a list or a stream is
its name, that of any other cell is the hash of its name. So a section can be packed, written to the tables and copied
alone, and a change of a collection with a million cells costs no more than a change of a small one.

Rule: The cells of a shared section never change. A change copies it first, so `share` takes the same time for any
number of cells.
"""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

import msgspec
from librt.strings import read_u64_be
from xxhash import xxh64_digest, xxh64_intdigest

from respkv.datatypes.elements.cells import Cell, entries_of

CELLS_MAX = 256
"""With more cells a section is split. When a quarter of it is left in all sections, they become a single one. It is not
`Final`, because the simulator changes it in compiled files, too."""
BYTES_MAX = 1 << 20
"""A longer section of divided cells is split, unless it has a single cell. A longer collection is repaired in
pieces."""
UNDIVIDED_SECTIONS: Final = 64
"""Few cells stay together until they would fill this many sections, because divided collections cannot leave memory."""
FRAMING_BYTES: Final = 4
"""About what packing adds to a name and its cell."""
CELL_BYTES: Final = 110
"""What a cell takes in memory in addition to its packed bytes."""
SECTION_BYTES: Final = 200
_digest: Final = xxh64_digest
"""Compiled code finds constants without a dictionary."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[bytes, bytes | list[list[bytes]]]).decode


class Section:
    """Some cells of a collection: open (`cells`) or packed."""

    __slots__ = ("cells", "count", "digest", "is_shared", "is_used", "names", "packed", "packed_bytes", "row")

    def __init__(
        self, cells: dict[bytes, Cell] | None = None, *, packed: bytes = b"", count: int = 0, row: int = 0
    ) -> None:
        self.row = row
        """The number of the row that has these cells in the tables, or 0."""
        self.digest = 0
        """A hash of the cells, to compare them with those of other replicas. 0 if it is not known."""
        self.cells = cells
        self.packed = packed
        self.packed_bytes = len(packed) if cells is None else bytes_in(cells)
        """About how long the cells are when they are packed."""
        self.count = count if cells is None else len(cells)
        self.names: list[bytes] = []
        """The names in order, if that matters and they were needed."""
        self.is_shared = False
        self.is_used = True

    def open(self) -> dict[bytes, Cell]:
        """Return the cells, to read them."""
        self.is_used = True
        cells = self.cells
        if cells is None:
            cells = self.cells = _decode(self.packed)
            self.packed = b""
        return cells

    def view(self) -> dict[bytes, Cell]:
        """Return the cells without keeping them open."""
        return _decode(self.packed) if self.cells is None else self.cells

    def pack(self) -> bytes:
        packed = self.packed if self.cells is None else _encode(self.cells)
        self.packed_bytes = len(packed)
        return packed

    def close(self) -> None:
        if self.cells is not None:
            self.packed = self.pack()
            self.cells = None
            self.names = []

    def order(self) -> list[bytes]:
        cells = self.open()
        if not self.names:
            self.names = sorted(cells)
        return self.names

    def compute_digest(self) -> int:
        self.digest = sum([hash_of(name, cell) for name, cell in self.view().items()]) % (1 << 64)
        return self.digest

    def copy(self) -> Section:
        copied = Section(dict(self.open()))
        copied.names = list(self.names)
        return copied

    def memory_bytes(self) -> int:
        if self.cells is None:
            return SECTION_BYTES + self.packed_bytes
        return SECTION_BYTES + self.packed_bytes + CELL_BYTES * self.count


class Cells:
    """Cells by name."""

    __slots__ = ("_count", "_hashes", "_is_ordered", "_sections", "_starts")

    def __init__(
        self, cells: dict[bytes, Cell] | None = None, *, is_ordered: bool = False, is_divisible: bool = True
    ) -> None:
        """`is_ordered` says that the order of the names matters, as in lists and streams.

        Cells that are not divisible are only read.
        """
        cells = {} if cells is None else cells
        self._is_ordered = is_ordered
        self._count = len(cells)
        self._sections = [Section(cells)]
        self._starts = [b""]
        """The place at which each section begins."""
        self._hashes = b""
        """Those places joined, if they are hashes. Searching a single object causes fewer cache misses."""
        if is_divisible and (
            self._count > CELLS_MAX or self._is_too_long(self._sections[0].packed_bytes, count=self._count)
        ):
            self._split(0)

    # --- single cells

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: object) -> bool:
        assert isinstance(name, bytes)
        return name in self._sections[self._index(name)].open()

    def __getitem__(self, name: bytes) -> Cell:
        return self._sections[self._index(name)].open()[name]

    def get(self, name: bytes) -> Cell | None:
        return self._sections[self._index(name)].open().get(name)

    def _index(self, name: bytes) -> int:
        if len(self._sections) == 1:
            return 0
        starts, low, high = self._starts, 0, len(self._starts)
        if self._is_ordered:
            # Nearly all changes of lists and streams are at their ends.
            return high - 1 if name >= starts[-1] else 0 if name < starts[1] else bisect_right(starts, name) - 1
        place = read_u64_be(_digest(name), 0)
        while high - low > 1:
            middle = (low + high) >> 1
            if read_u64_be(self._hashes, 8 * middle - 8) <= place:
                low = middle
            else:
                high = middle
        return low

    def _own(self, index: int) -> Section:
        """Return a section to change it."""
        section = self._sections[index]
        if section.is_shared:
            section = self._sections[index] = section.copy()
        section.row = section.digest = 0
        return section

    def put(self, name: bytes, cell: Cell) -> Cell | None:
        """Add or replace a cell. Returns the old one, or None if it is new."""
        index = self._index(name)
        section = self._own(index)
        cells = section.open()
        old = cells.get(name)
        size = section.packed_bytes + size_of(cell) + (len(name) + FRAMING_BYTES if old is None else -size_of(old))
        count = section.count + 1 if old is None else section.count
        must_split = count > CELLS_MAX or self._is_too_long(size, count=count)
        if old is None:
            if must_split and self._extend(index, name, cell):
                return None
            self._count += 1
            section.count += 1
            names = section.names
            if names:
                if name > names[-1]:
                    names.append(name)
                elif name < names[0]:
                    names.insert(0, name)
                else:
                    insort(names, name)
        cells[name] = cell
        section.packed_bytes = size
        if must_split:
            self._split(index)
        return old

    def _is_too_long(self, size: int, *, count: int) -> bool:
        """Return whether a section with this many bytes and cells has to be split because of its length."""
        return size > BYTES_MAX and count > 1 and (len(self._sections) > 1 or size > UNDIVIDED_SECTIONS * BYTES_MAX)

    def remove(self, name: bytes) -> Cell | None:
        index = self._index(name)
        if name not in self._sections[index].open():
            return None
        section = self._own(index)
        cell = section.open().pop(name)
        self._count -= 1
        section.count -= 1
        section.packed_bytes -= len(name) + size_of(cell) + FRAMING_BYTES
        names = section.names
        if names:
            if names[-1] == name:
                names.pop()
            else:
                del names[0 if names[0] == name else bisect_left(names, name)]
        if len(self._sections) > 1:
            if not section.count:
                self._delete(index)
            if self._count <= CELLS_MAX // 4 and self.packed_bytes() <= UNDIVIDED_SECTIONS * BYTES_MAX // 4:
                self.join()
        return cell

    # --- sections

    def _insert(self, index: int, start: bytes, cells: dict[bytes, Cell]) -> None:
        if not self._is_ordered:
            self._hashes = self._hashes[: 8 * index - 8] + start + self._hashes[8 * index - 8 :]
        self._starts.insert(index, start)
        self._sections.insert(index, Section(cells))

    def _extend(self, index: int, name: bytes, cell: Cell) -> bool:
        """Begin a new section for the first or the last element. Return False if the name stands between others."""
        if not self._is_ordered or (self._sections[index].packed_bytes > BYTES_MAX and self._sections[index].count > 1):
            return False
        if index == len(self._sections) - 1 and name > self._sections[index].order()[-1]:
            self._insert(index + 1, name, {name: cell})
        elif index == 0 and name < self._sections[0].order()[0]:
            self._starts[0] = self._sections[0].order()[0]
            self._insert(0, b"", {name: cell})
        else:
            return False
        self._count += 1
        return True

    def _split(self, index: int) -> None:
        """Divide a section into sections of about half the maximum."""
        cells = self._sections[index].open()
        names = sorted(cells) if self._is_ordered else sorted(cells, key=_digest)
        halves: list[dict[bytes, Cell]] = [{}]
        size = 0
        for name in names:
            cell = cells[name]
            length = len(name) + size_of(cell) + FRAMING_BYTES
            if halves[-1] and (len(halves[-1]) > CELLS_MAX // 2 or size + length > BYTES_MAX // 2):
                halves.append({})
                size = 0
            halves[-1][name] = cell
            size += length
        self._sections[index] = Section(halves[0])
        for half in halves[1:]:
            index += 1
            first = next(iter(half))
            self._insert(index, first if self._is_ordered else _digest(first), half)

    def _delete(self, index: int) -> None:
        del self._sections[index]
        del self._starts[index]
        self._hashes = self._hashes[: 8 * max(index - 1, 0)] + self._hashes[8 * max(index, 1) :]
        self._starts[0] = b""

    def join(self) -> None:
        """Put all cells into one section."""
        self.fill([(b"", Section(dict(self.items())))])

    @property
    def is_divided(self) -> bool:
        return len(self._sections) > 1

    def sections(self) -> list[tuple[bytes, Section]]:
        """Return (place at which it begins, section) for each section."""
        return list(zip(self._starts, self._sections, strict=True))

    def share(self) -> list[tuple[bytes, Section]]:
        """Return the sections for a reader that goes on after the next change. They keep the present cells."""
        for section in self._sections:
            section.is_shared = True
        return self.sections()

    def fill(self, sections: list[tuple[bytes, Section]]) -> None:
        """Take over sections in the order of their places."""
        self._starts = [start for start, _ in sections]
        self._sections = [section for _, section in sections]
        self._starts[0] = b""
        self._hashes = b"" if self._is_ordered else b"".join(self._starts)
        self._count = sum([section.count for section in self._sections])

    def together(self) -> dict[bytes, Cell]:
        """Return all cells, to read them."""
        return self._sections[0].view() if len(self._sections) == 1 else dict(self.items())

    def close_unused(self) -> Iterator[int]:
        """Pack the sections that were not used since the last time.

        Yields for each one how many cells it has packed.
        """
        for section in list(self._sections):
            if section.is_used:
                section.is_used = False
                yield 0
            elif section.cells is not None:
                section.close()
                yield section.count

    def packed_bytes(self) -> int:
        return sum([section.packed_bytes for section in self._sections])

    def memory_bytes(self) -> int:
        return sum([section.memory_bytes() for section in self._sections])

    def free(self, sections_max: int) -> bool:
        """Free some of the cells, which nobody needs any more. Returns whether there are more."""
        del self._sections[-sections_max:]
        return bool(self._sections)

    # --- many cells

    def __iter__(self) -> Iterator[bytes]:
        for section in self._sections:
            yield from section.view()

    def items(self) -> Iterator[tuple[bytes, Cell]]:
        for section in self._sections:
            yield from section.view().items()

    def choose(self, rng: random.Random) -> bytes:
        """Return a random name, all equally likely. There must be at least one."""
        sections = self._sections
        while True:
            spot = rng.random() * len(sections)
            index = int(spot)
            section = sections[index]
            # A section is taken with a probability that is proportional to its size.
            place = int((spot - index) * (CELLS_MAX if len(sections) > 1 else section.count))
            if place < section.count:
                cells = section.open()
                if place > section.count // 2:
                    return next(islice(reversed(cells), section.count - 1 - place, None))
                return next(islice(cells, place, None))

    def names_from(self, place: bytes) -> Iterator[Iterable[bytes]]:
        """Yield the names of each section in the order of their places, beginning with the section of `place`."""
        for section in self._sections[bisect_right(self._starts, place) - 1 :]:
            yield section.view()

    def first(self) -> bytes:
        """Return the first name, if they are in order."""
        return self._sections[0].order()[0]

    def last(self) -> bytes:
        return self._sections[-1].order()[-1]

    def walk(
        self, *, left: bool, start: bytes = b"", end: bytes = b""
    ) -> Iterator[tuple[list[bytes], dict[bytes, Cell]]]:
        """Yield (names in order, cells) of each section of an ordered type, from the left or from the right.

        They are the names from `start` up to `end`, which is not included. An empty end stands for the last one.
        """
        sections = self._sections[self._index(start) : self._index(end) + 1 if end else None]
        for section in sections if left else reversed(sections):
            names = section.order()
            if start or end:
                names = names[bisect_left(names, start) : bisect_left(names, end) if end else None]
            yield (names if left else names[::-1]), section.open()

    def rank(self, name: bytes) -> int:
        """Return how many names come before this one, if they are in order."""
        index = self._index(name)
        return sum([section.count for section in self._sections[:index]]) + bisect_left(
            self._sections[index].order(), name
        )

    def ranges(self, start: int, stop: int) -> list[tuple[list[bytes], dict[bytes, Cell]]]:
        """Return (names in order, cells) by section, for the elements of a list from `start` to before `stop`."""
        sections = self._sections
        index = before = 0
        if start > self._count // 2:
            # Count from the end.
            index, before = len(sections), self._count
            while before > start:
                index -= 1
                before -= sections[index].count
        found: list[tuple[list[bytes], dict[bytes, Cell]]] = []
        while before < stop and index < len(sections):
            section = sections[index]
            end = before + section.count
            if end > start:
                found.append((section.order()[max(start - before, 0) : stop - before], section.open()))
            before = end
            index += 1
        return found


def size_of(cell: Cell) -> int:
    if isinstance(cell, bytes):
        return len(cell)
    size = 0
    values, totals = entries_of(cell)
    for value in values:
        size += len(value)
    for total in totals:
        size += len(total)
    return size


def bytes_in(cells: dict[bytes, Cell]) -> int:
    """Return about how long some cells are when they are packed."""
    size = 0
    for name, cell in cells.items():
        size += len(name) + size_of(cell) + FRAMING_BYTES
    return size


def hash_of(name: bytes, cell: Cell) -> int:
    """Return the hash of a cell. The sum of these hashes does not depend on the order of the cells."""
    return xxh64_intdigest(name + (cell if isinstance(cell, bytes) else _encode(cell)))
