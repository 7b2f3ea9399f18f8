"""The cells of one type, which are divided into *sections* once there are many or they are large. Pure.

A section holds a contiguous range of *places*, which are sort keys. In an ordered type, such as a list or a stream, the
place of a cell is its name. In other types it is the hash of the name. Each section is packed, written to disk, read
and copied on its own, so changing a collection with a million cells costs no more than changing a small one.
`directory` finds the sections.
"""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

import msgspec
from librt.strings import read_u32_be
from xxhash import xxh64_digest, xxh64_intdigest

from respkv.datatypes.elements.cells import Cell, anchors_in, are_single_entries, entries_of, versions_in
from respkv.datatypes.elements.directory import Directory, follow_split
from respkv.datatypes.elements.packed_units import (
    MISSING,
    PACKED_USES_MAX,
    UNKNOWN,
    Piece,
    cell_at,
    find_cell,
    joined_maps,
    with_cell,
)
from respkv.datatypes.elements.units import CONTAINER_BYTES, DIGESTS, LAST_STAMP, NO_PLACES, Unit
from respkv.pulse import PULSE
from respkv.versions.records import VERSION_BYTES, stamp_at

CELLS_MAX = 256
"""A section with more cells is split. All sections are joined when at most a quarter as many cells are left.

It is not `Final`, because the simulator changes it in compiled files, too.
"""
BYTES_MAX = 1 << 20
"""A collection with more bytes than this is repaired in chunks."""
UNDIVIDED_BYTES_MAX = 4 * BYTES_MAX
"""A part with at most `CELLS_MAX` cells stays in a single section up to this size."""
SECTION_BYTES_MAX = 8 << 10
"""In a divided part, a larger section is split unless it has a single cell.

Sections are small because changing one that is only on disk reads and rewrites all of it.
"""
FRAMING_BYTES: Final = 4
"""The approximate MessagePack overhead of a name and its cell."""
CELL_BYTES: Final = 110
"""The memory overhead of an open cell, in addition to its packed bytes."""
FOLLOWED_CHANGES_MAX: Final = 32
"""A section's digest is updated incrementally for this many changes.

After more changes, the next freeze (write to disk) recomputes it from all cells.
"""
OPEN_SECTIONS_MAX: Final = 16
"""A bulk load in the order of places keeps only its last sections open. Packed ones take a fraction of the memory."""
_digest: Final = xxh64_digest
_int_digest: Final = xxh64_intdigest
"""The hash functions are bound to `Final` names, which compiled code reads without a dictionary lookup."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[bytes, bytes | list[list[bytes]]]).decode


class Section(Unit):
    """A range of a collection's cells. It is open (decoded in `cells`), packed in memory, or only on disk."""

    __slots__ = ("cells", "changes_count", "names", "packed", "packed_uses_count", "tally")

    def __init__(
        self, cells: dict[bytes, Cell] | None = None, *, packed: bytes = b"", count: int = 0, row: int = 0
    ) -> None:
        super().__init__()
        self.row = row
        self.cells = cells
        self.packed = packed
        self.packed_bytes = len(packed) if cells is None else bytes_in(cells)
        self.count = count if cells is None else len(cells)
        self.names = NO_PLACES
        """The sorted names, cached by `order`. Only ordered types need them."""
        self.packed_uses_count = 0
        self.changes_count = 0
        self.tally: dict[bytes, int] | None = None
        """Counts that a type has derived from the open cells. They are dropped when these change or are packed."""

    def open(self) -> dict[bytes, Cell]:
        """Return the cells for reading. They are decoded if necessary, and stay open."""
        self.is_used = True
        cells = self.cells
        if cells is None:
            PULSE.step(self.count)
            cells = self.cells = _decode(self.packed or self.read())
            self.packed = b""
            self.note_opened()
        return cells

    def get(self, name: bytes) -> Cell | None:
        if self.cells is None:
            at = self._find(name)
            if at != UNKNOWN:
                return None if at == MISSING else cell_at(self.packed, at)
        return self.open().get(name)

    def change(self, name: bytes, *, old: Cell | None, cell: Cell | None) -> None:
        """Replace the cell `old` from `get` with `cell`. None means absent. The caller must call `Directory.grow`."""
        self.tally = None
        if self.digest:
            self._update_summary(name, old=old, cell=cell)
        if self.cells is None:
            at = MISSING if old is None else self._find(name)
            if at != UNKNOWN:
                count = self.count + int(old is None) - int(cell is None)
                self.packed = with_cell(self.packed, at, name, cell, count=count)
                return
        if cell is None:
            del self.open()[name]
        else:
            self.open()[name] = cell

    def _find(self, name: bytes) -> int:
        """Search a packed section with `find_cell`. Returns UNKNOWN if the section should be opened instead."""
        self.packed_uses_count += 1
        if self.packed_uses_count > PACKED_USES_MAX or self.packed_bytes > SECTION_BYTES_MAX:
            return UNKNOWN
        self.is_used = True
        if not len(self.packed):
            self.packed = self.read()
            self.note_opened()
        return find_cell(self.packed, name)

    def _update_summary(self, name: bytes, *, old: Cell | None, cell: Cell | None) -> None:
        """Update the digest and the stamps for one change, or clear the digest if that needs the other cells."""
        self.changes_count += 1
        digest, self.digest = self.digest, 0
        if self.changes_count > FOLLOWED_CHANGES_MAX or isinstance(old, list) or isinstance(cell, list):
            return
        if cell is not None:
            stamp = stamp_at(cell, 0)
            self.oldest, self.newest = min(self.oldest, stamp), max(self.newest, stamp)
            digest += hash_of(name, cell)
        if old is not None:
            if not self.oldest < stamp_at(old, 0) < self.newest:
                return
            digest -= hash_of(name, old)
        self.digest = digest % DIGESTS

    def view(self) -> dict[bytes, Cell]:
        """Return the cells without keeping them open."""
        PULSE.step(self.count)
        return _decode(self.packed or self.read()) if self.cells is None else self.cells

    def may_have_value(self, value: bytes) -> bool:
        """Return False if no cell has this value. The section is not opened, and one that is on disk is not cached."""
        if self.cells is not None:
            return True
        packed, size = self.pack(), VERSION_BYTES + len(value)
        if value not in packed:
            return False
        PULSE.step(self.count)
        for cell in _decode(packed).values():
            if not isinstance(cell, bytes) or (len(cell) == size and cell.endswith(value)):
                return True
        return False

    def pack(self) -> bytes:
        PULSE.announce_bytes(self.packed_bytes)
        return (self.packed or self.read()) if self.cells is None else _encode(self.cells)

    def unpack(self, packed: bytes) -> None:
        self.cells, self.packed, self.tally = None, packed, None

    def close(self) -> None:
        if self.cells is not None:
            self.packed = self.pack()
            self.cells, self.names, self.packed_uses_count, self.tally = None, NO_PLACES, 0, None
            self.recount()

    def leave(self) -> None:
        self.cells, self.packed, self.names, self.packed_uses_count, self.tally = None, b"", NO_PLACES, 0, None

    def order(self) -> list[bytes]:
        cells = self.open()
        if not self.names:
            self.names = sorted(cells)
        return self.names

    def summarize(self) -> None:
        if self.digest:
            return
        # Sum the two 32-bit halves of the hashes separately, so that the sums stay small integers.
        high = low = newest = 0
        oldest = LAST_STAMP
        for name, cell in self.view().items():
            hashed = _digest(_hashed_text(name, cell))
            high += int(read_u32_be(hashed, 0))
            low += int(read_u32_be(hashed, 4))
            if isinstance(cell, bytes):
                stamp = stamp_at(cell, 0)
                oldest, newest = min(oldest, stamp), max(newest, stamp)
                continue
            for version in versions_in(cell) + anchors_in(cell):
                oldest, newest = min(oldest, stamp_at(version, 0)), max(newest, stamp_at(version, 0))
        self.digest, self.oldest, self.newest = ((high << 32) + low) % DIGESTS, oldest, newest

    def copy(self) -> Section:
        copied = Section(count=self.count)
        if self.cells is None:
            copied.packed, copied.packed_uses_count = self.pack(), self.packed_uses_count
        else:
            copied.cells = self.cells.copy()
        copied.packed_bytes = self.packed_bytes
        copied.digest, copied.oldest, copied.newest = self.digest, self.oldest, self.newest
        if self.names:
            copied.names = self.names.copy()
        return copied

    def memory_bytes(self) -> int:
        if self.cells is not None:
            return CONTAINER_BYTES + self.packed_bytes + CELL_BYTES * self.count
        return CONTAINER_BYTES + len(self.packed) if self.packed else 0


def _measured_section(cells: dict[bytes, Cell], size: int) -> Section:
    """Return an open section of cells whose `bytes_in` is known."""
    section = Section(count=len(cells))
    section.cells, section.packed_bytes = cells, size
    return section


def as_section(unit: Unit) -> Section:
    assert isinstance(unit, Section)
    return unit


class Cells(Directory):
    """A mapping from names to cells, stored in one or more sections."""

    __slots__ = ("_is_ordered",)

    def __init__(
        self, cells: dict[bytes, Cell] | None = None, *, is_ordered: bool = False, is_divisible: bool = True
    ) -> None:
        """`is_ordered` says that the order of the names matters, as in lists and streams.

        Without `is_divisible` the cells stay in one section however many there are, and must only be read.
        """
        section = Section({} if cells is None else cells)
        super().__init__(section)
        self._is_ordered = is_ordered
        if is_divisible and self._must_split(size=section.packed_bytes, count=section.count):
            self._split(section)

    def unit_class(self) -> Callable[[], Unit]:
        return Section

    # --- single cells

    def __len__(self) -> int:
        return self.count

    def stored_count(self) -> int:
        """Return the number of cells, including those that a view hides."""
        return self.count

    def __contains__(self, name: object) -> bool:
        assert isinstance(name, bytes)
        return as_section(self.unit_at(self._place(name))).get(name) is not None

    def __getitem__(self, name: bytes) -> Cell:
        return as_section(self.unit_at(self._place(name))).open()[name]

    def get(self, name: bytes) -> Cell | None:
        return as_section(self.unit_at(self._place(name))).get(name)

    def _place(self, name: bytes) -> bytes:
        return name if self._is_ordered or self.only is not None else _digest(name)

    def put(self, name: bytes, cell: Cell) -> Cell | None:
        """Add or replace a cell. Returns the old one, or None if it is new."""
        section = as_section(self.own(self._place(name)))
        old = section.get(name)
        more_bytes = size_of(cell) + (len(name) + FRAMING_BYTES if old is None else -size_of(old))
        added_count = 1 if old is None else 0
        must_split = self._must_split(size=section.packed_bytes + more_bytes, count=section.count + added_count)
        if old is None:
            if must_split and self._extend(section, name, cell):
                return None
            names = section.names
            if names:
                if name > names[-1]:
                    names.append(name)
                elif name < names[0]:
                    names.insert(0, name)
                else:
                    insort(names, name)
        section.change(name, old=old, cell=cell)
        self.grow(section, added_count, more_bytes)
        if must_split:
            self._split(section)
        return old

    def _must_split(self, *, size: int, count: int) -> bool:
        """Return whether a section with this many bytes and cells is too large."""
        bytes_max = SECTION_BYTES_MAX if self.only is None else UNDIVIDED_BYTES_MAX
        return count > CELLS_MAX or (size > bytes_max and count > 1)

    def remove(self, name: bytes) -> Cell | None:
        cell = as_section(self.unit_at(self._place(name))).get(name)
        if cell is not None:
            self._remove_found(name, cell)
        return cell

    def remove_written(self, name: bytes, version: bytes) -> bytes | None:
        """Remove a cell only if it is the single entry of this version, and return it."""
        cell = as_section(self.unit_at(self._place(name))).get(name)
        if not isinstance(cell, bytes) or not cell.startswith(version):
            return None
        self._remove_found(name, cell)
        return cell

    def _remove_found(self, name: bytes, cell: Cell) -> None:
        section = as_section(self.own_found())
        section.change(name, old=cell, cell=None)
        self.grow(section, -1, -len(name) - size_of(cell) - FRAMING_BYTES)
        names = section.names
        if names:
            if names[-1] == name:
                names.pop()
            else:
                del names[0 if names[0] == name else bisect_left(names, name)]
        if self.only is None:
            self._shrink(is_empty=not section.count)

    def _shrink(self, *, is_empty: bool) -> None:
        """After a removal, delete the changed section if it is empty, and join all sections if few cells are left."""
        if is_empty:
            self.delete()
        if self.count <= CELLS_MAX // 4 and self.size_bytes <= UNDIVIDED_BYTES_MAX // 4:
            self.join()

    def remove_section(self, name: bytes) -> dict[bytes, Cell]:
        """Remove the whole section that holds `name`, and return its cells. The cells must be divided."""
        cells = as_section(self.own(self._place(name))).open()
        self._shrink(is_empty=True)
        return cells

    def remove_listed(self, gone: list[tuple[int, bytes, bytes]], at: int) -> int:
        """Apply the removals of a delta from `at` on, as long as each names a whole cell of the same section.

        Returns the index of the first removal that it has not applied.
        """
        first_kind, name, _ = gone[at]
        if name not in self:
            return at
        section = as_section(self.own(self._place(name)))
        cells, size = section.open(), 0
        while at < len(gone):
            kind, name, version = gone[at]
            cell = cells.get(name)
            if kind != first_kind or not isinstance(cell, bytes) or not cell.startswith(version):
                break
            del cells[name]
            size += len(name) + len(cell) + FRAMING_BYTES
            at += 1
        self._end_removals(section, size)
        return at

    def remove_ranks(self, ranks: list[int], at: int) -> dict[bytes, Cell]:
        """Remove and return the cells with the sorted ranks `ranks[at:]`, as far as they lie in one section.

        Ranks count in iteration order, and still include the `at` cells that earlier calls have removed.
        """
        before, unit = self.units_in_ranks(ranks[at] - at, ranks[at] - at + 1)[0]
        names, first = list(as_section(unit).open()), before + at
        section = as_section(self.own(self._place(names[0])))
        cells, size = section.open(), 0
        removed: dict[bytes, Cell] = {}
        while at < len(ranks) and ranks[at] - first < len(names):
            name = names[ranks[at] - first]
            cell = removed[name] = cells.pop(name)
            size += len(name) + size_of(cell) + FRAMING_BYTES
            at += 1
        self._end_removals(section, size)
        return removed

    def _end_removals(self, section: Section, size: int) -> None:
        """Update the counts after cells of `size` bytes were deleted directly from the owned section's dictionary."""
        section.names, section.digest, section.tally = NO_PLACES, 0, None
        self.grow(section, len(section.open()) - section.count, -size)
        if self.only is None:
            self._shrink(is_empty=not section.count)

    # --- sections

    def _extend(self, section: Section, name: bytes, cell: Cell) -> bool:
        """Start a new section for an element added at either end. Returns False if the caller has to split instead."""
        if not self._is_ordered or (section.packed_bytes > SECTION_BYTES_MAX and section.count > 1):
            return False
        if self.owns_last() and name > section.order()[-1]:
            self.divide([name], [section, Section({name: cell})])
        elif self.owns_first() and name < section.order()[0]:
            self.divide([section.order()[0]], [Section({name: cell}), section])
        else:
            return False
        return True

    def _split(self, section: Section) -> None:
        bounds, pieces = self.pieces_of(section)
        self.divide(bounds, pieces)

    def pieces_of(self, section: Section) -> tuple[list[bytes], list[Unit]]:
        """Return the bounds and the equal sections that replace a full one. Each is half full, or somewhat more."""
        PULSE.announce(section.count)
        cells = section.open()
        names = sorted(cells) if self._is_ordered else sorted(cells, key=_digest)
        parts_count = max(2 * section.packed_bytes // SECTION_BYTES_MAX, 2 * section.count // CELLS_MAX, 2)
        count_max, bytes_max = -(-section.count // parts_count), section.packed_bytes // parts_count
        pieces: list[Unit] = []
        bounds: list[bytes] = []
        part: dict[bytes, Cell] = {}
        size = 0
        for name in names:
            cell = cells[name]
            length = len(name) + (len(cell) if isinstance(cell, bytes) else size_of(cell)) + FRAMING_BYTES
            if size and (len(part) >= count_max or size > bytes_max or size + length > SECTION_BYTES_MAX):
                pieces.append(_measured_section(part, size))
                bounds.append(name if self._is_ordered else _digest(name))
                part, size = {}, 0
            part[name] = cell
            size += length
        pieces.append(_measured_section(part, size))
        return bounds, pieces

    def load(self, chunks: Iterable[dict[bytes, Cell]]) -> None:
        """Fill an empty mapping with cells that have one entry each and distinct names. The chunks are not kept.

        The sections and pages are those that `put` would make, because they decide the order of the cells in records
        and replies. But they are listed and counted only once, and a run of cells for one section needs no search.
        """
        section = Section({})
        units: list[Unit] = [section]
        bounds: list[bytes] = []
        page_starts: list[bytes] = []
        cells, is_ordered, bytes_max = section.open(), self._is_ordered, UNDIVIDED_BYTES_MAX
        at = size = 0
        low = high = b""
        is_found = True
        for chunk in chunks:
            for name, entry in chunk.items():
                place: bytes = name if is_ordered else _digest(name)
                if not is_found or place < low or (high and place >= high):
                    section.count, section.packed_bytes = len(cells), size
                    PULSE.step()
                    at = bisect_right(bounds, place)
                    section = as_section(units[at])
                    cells, size, is_found = section.open(), section.packed_bytes, True
                    low, high = bounds[at - 1] if at else b"", bounds[at] if at < len(bounds) else b""
                cell: bytes = entry
                cells[name] = cell
                size += len(name) + len(cell) + FRAMING_BYTES
                if len(cells) > CELLS_MAX or (size > bytes_max and len(cells) > 1):
                    section.count, section.packed_bytes = len(cells), size
                    is_first = not bounds
                    self._split_loaded(bounds, units, at, name)
                    follow_split(page_starts, bounds=bounds, place=bounds[at], is_first=is_first)
                    # The next cell finds its section anew. Until then, the counts go to a section that is not used.
                    section, bytes_max, is_found = Section(), SECTION_BYTES_MAX, False
        section.count, section.packed_bytes = len(cells), size
        self.fill_pages(bounds, units, page_starts=page_starts)

    def _split_loaded(self, bounds: list[bytes], units: list[Unit], at: int, name: bytes) -> None:
        """Divide the section `units[at]`, which the cell `name` has overfilled, as `_extend` or `_split` would."""
        section, count = as_section(units[at]), len(units)
        cells = section.open()
        PULSE.step(len(cells))
        size = section.packed_bytes - len(name) - size_of(cells[name]) - FRAMING_BYTES
        may_extend = self._is_ordered and (size <= SECTION_BYTES_MAX or len(cells) == 2)
        pieces: list[Unit]
        if may_extend and at == count - 1 and name == max(cells):
            added = Section({name: cells.pop(name)})
            starts, pieces = [name], [_measured_section(cells, size), added]
        elif may_extend and at == 0 and name == min(cells):
            added = Section({name: cells.pop(name)})
            starts, pieces = [min(cells)], [added, _measured_section(cells, size)]
        else:
            starts, pieces = self.pieces_of(section)
        bounds[at:at] = starts
        units[at : at + 1] = pieces
        if at >= count - OPEN_SECTIONS_MAX:
            for index in range(max(count - OPEN_SECTIONS_MAX, 0), len(units) - OPEN_SECTIONS_MAX):
                as_section(units[index]).close()

    def join(self) -> None:
        """Put all cells into one section."""
        self.fill_with([], [Section(dict(self.items()))])

    def sections(self) -> list[tuple[bytes, Section]]:
        """Return (place at which it begins, section) for each section."""
        return [(low, as_section(unit)) for low, _, unit in self.spans()]

    def fill(self, sections: list[tuple[bytes, Section]]) -> None:
        """Replace the contents with these (start place, section) pairs, which are sorted by place."""
        self.fill_with([start for start, _ in sections[1:]], [section for _, section in sections])

    def together(self) -> dict[bytes, Cell]:
        """Return all cells as one dictionary, which must not be modified."""
        return dict(self.items()) if self.only is None else as_section(self.only).view()

    def pack_in_pieces(self) -> list[Piece]:
        """Return pieces that join to the MessagePack of `together`. No section is decoded."""
        if self.only is not None:
            return [self.only.pack()]
        return joined_maps([unit.pack() for _, _, unit in self.spans()], count=self.count)

    def has_only_single_entries(self) -> bool:
        """Return whether no cell has totals or concurrent values. This reads all sections."""
        return all(are_single_entries(as_section(unit).view()) for _, _, unit in self.spans())

    def close_unused(self) -> Iterator[int]:
        """Pack the open sections that were not used since the last call.

        Yields the number of packed cells for each open section, so that the caller can pause.
        """
        for unit in self.units_in_memory():
            section = as_section(unit)
            if section.cells is None:
                continue
            if section.is_used:
                section.is_used = False
                yield 0
            else:
                section.close()
                yield section.count

    def packed_bytes(self) -> int:
        return self.size_bytes

    # --- many cells

    def __iter__(self) -> Iterator[bytes]:
        for _, _, unit in self.spans():
            yield from as_section(unit).view()

    def items(self) -> Iterator[tuple[bytes, Cell]]:
        for _, _, unit in self.spans():
            yield from as_section(unit).view().items()

    def choose(self, rng: random.Random) -> bytes:
        """Return a random name, all equally likely. There must be at least one."""
        rank = int(rng.random() * self.count)
        before, unit = self.units_in_ranks(rank, rank + 1)[0]
        cells, place = as_section(unit).open(), rank - before
        if place > unit.count // 2:
            return next(islice(reversed(cells), unit.count - 1 - place, None))
        return next(islice(cells, place, None))

    def names_from(self, place: bytes) -> Iterator[Iterable[bytes]]:
        """Yield the names of each section in the order of their places, beginning with the section of `place`."""
        for _, _, unit in self.spans(place):
            yield as_section(unit).view()

    def first(self) -> bytes:
        """Return the lowest name. Only for ordered types."""
        return as_section(self.edge(is_last=False)).order()[0]

    def last(self) -> bytes:
        return as_section(self.edge(is_last=True)).order()[-1]

    def walk(
        self, *, left: bool, start: bytes = b"", end: bytes = b""
    ) -> Iterator[tuple[list[bytes], dict[bytes, Cell]]]:
        """Yield (sorted names, cells) for each section of an ordered type, from the left or from the right.

        Only the names in [start, end) are listed. An empty `end` means no upper limit.
        """
        while True:
            low, high, unit = self.span_at(start) if left else self.span_at(end, is_before=True)
            section = as_section(unit)
            names = section.order()
            names = names[bisect_left(names, start) : bisect_left(names, end) if end else len(names)]
            yield (names if left else names[::-1]), section.open()
            if (not high or b"" < end <= high) if left else low <= start:
                return
            start, end = (high, end) if left else (start, low)

    def from_end(self, *, left: bool) -> Iterator[Section]:
        """Yield the sections of an ordered type from the left or from the right, without reading them."""
        place = b""
        while True:
            low, high, unit = self.span_at(place, is_before=not left)
            yield as_section(unit)
            place = high if left else low
            if not place:
                return

    def rank(self, name: bytes) -> int:
        """Return how many names sort before `name`. Only for ordered types."""
        return self.count_before(name) + bisect_left(as_section(self.unit_at(name)).order(), name)

    def ranges(self, start: int, stop: int) -> list[tuple[list[bytes], dict[bytes, Cell]]]:
        """Return (sorted names, cells) for each section, limited to the ranks [start, stop) of an ordered type."""
        found: list[tuple[list[bytes], dict[bytes, Cell]]] = []
        for before, unit in self.units_in_ranks(start, stop):
            section = as_section(unit)
            found.append((section.order()[max(start - before, 0) : stop - before], section.open()))
        return found


def size_of(cell: Cell) -> int:
    PULSE.step()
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
    """Return the approximate packed size of some cells."""
    size = 0
    for name, cell in cells.items():
        size += len(name) + size_of(cell) + FRAMING_BYTES
    return size


def hash_of(name: bytes, cell: Cell) -> int:
    """Return the hash of a cell. The sum of these hashes does not depend on the order of the cells."""
    return _int_digest(_hashed_text(name, cell))


def _hashed_text(name: bytes, cell: Cell) -> bytes:
    return name + (cell if isinstance(cell, bytes) else _encode(cell))
