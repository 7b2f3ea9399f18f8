"""Bitmaps and HyperLogLogs: strings whose concurrent values are read as their union. Pure.

SETBIT, PFADD and PFMERGE write such strings, so that concurrent writes of several leaders all survive. From format 5
on, the part of a string has up to three kinds of cells:

    name                                value
    `BASE`                              the *base*: what SET has written, or a counter
    `REGISTERS`                         a whole HyperLogLog, packed as in Redis
    `PIECE`, then a number (4 bytes)    a *piece*: up to `BITMAP_PIECE_BYTES` bytes of a bitmap, which start at the
                                        offset number * `BITMAP_PIECE_BYTES`

Copies merge in the same way as copies of a hash. Only reading differs:

Rule 1: A bitmap is the OR of its base and of all values of its pieces. Bytes that none of them covers are zero, and the
bitmap ends with the last byte that any of them covers.
Rule 2: Each register of a HyperLogLog is the maximum over all its values, and over the base if that is a HyperLogLog
too. A HyperLogLog hides the pieces and any other base.
Rule 3: A write replaces the values that it has read with one value that includes them all.
Rule 4: While there is a base, pieces hold only the bits that SETBIT has set. So the value of a concurrent SET is not
mixed with the value that it replaces.
"""

from __future__ import annotations

from typing import Final

from respkv.datatypes.elements.cells import Cell, entries_of
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.types import hyperloglog
from respkv.pulse import PULSE
from respkv.versions.records import VERSION_BYTES

BASE: Final = b""
REGISTERS: Final = b"h"
PIECE: Final = b"p"
"""The pieces are the last cells of a string, in the order of their numbers."""
BITMAP_PIECE_BYTES: Final = 4096
PIECES_MAX: Final = (512 << 20) // BITMAP_PIECE_BYTES
PIECES_ON_BASE_MAX: Final = 64
"""With more pieces than this, the base is split into pieces too. Otherwise a bitmap could take twice its length."""
PACKED_BYTES_MAX: Final = 32 << 10
"""A longer string stays open while it is in use, because packing would copy all of it for each SETBIT."""
_PIECE_NAME_BYTES: Final = 5


class StringView:
    """A string of any form, to read parts of it without copying the rest. It is valid until the key changes."""

    __slots__ = ("_base", "_base_at", "_cells", "is_union", "length")

    def __init__(self, base: bytes, base_at: int = 0, cells: Cells | None = None) -> None:
        """The base value is `base[base_at:]`. Pass `cells` only if they include pieces of a bitmap."""
        self._base = base
        self._base_at = base_at
        self._cells = cells
        self.is_union = cells is not None
        """Whether it is a bitmap or a HyperLogLog with cells of its own."""
        self.length = len(base) - base_at
        if cells is not None:
            last = cells.last()
            self.length = max(self.length, _start_of(last) + len(_united_bits(cells[last])))

    def whole(self) -> bytes:
        return self.read(0, self.length)

    def read(self, start: int, end: int) -> bytes:
        """Return the bytes from `start` up to `end`, as far as they exist. Neither is negative."""
        end = min(end, self.length)
        PULSE.announce_bytes(max(end - start, 0))
        base, cells = self._base[self._base_at + start : self._base_at + end], self._cells
        if cells is None or start >= end:
            return base
        chunks: list[bytes] = []
        done = start
        for names, section in cells.walk(left=True, start=_name_at(start), end=_name_at(end - 1) + b"\0"):
            for name in names:
                begin = _start_of(name)
                first = max(begin, start)
                bits = _united_bits(section[name])[first - begin : end - begin]
                if first > done:
                    chunks.append(base[done - start : first - start].ljust(first - done, b"\0"))
                done = first + len(bits)
                chunks.append(_or(bits, base[first - start : done - start]))
        chunks.append(base[done - start :].ljust(end - done, b"\0"))
        return b"".join(chunks)

    def pieces_in(self, start: int, end: int) -> tuple[int, int]:
        """Return the approximate size and the number of the pieces that `read` needs for this range."""
        cells, end = self._cells, min(end, self.length)
        if cells is None or start >= end:
            return 0, 0
        first, stop = cells.rank(_name_at(start)), cells.rank(_name_at(end - 1) + b"\0")
        return cells.bytes_in_ranks(first, stop), stop - first

    def bit(self, offset: int) -> int:
        """Return one bit. Bits past the end are 0."""
        place, cells = offset >> 3, self._cells
        byte = _byte_at(self._base, self._base_at + place)
        if cells is not None:
            for value in entries_of(cells.get(_name_at(place)))[0]:
                byte |= _byte_at(value, VERSION_BYTES + place % BITMAP_PIECE_BYTES)
        return byte >> (7 - (offset & 7)) & 1

    def pieces(self) -> dict[bytes, bytes]:
        """Return the whole string as pieces, without a base. Trailing zeros are omitted, except in the last piece."""
        starts = set(range(0, len(self._base) - self._base_at, BITMAP_PIECE_BYTES))
        if self._cells is not None:
            starts.update([_start_of(name) for name in self._cells if name >= PIECE])
        found: dict[bytes, bytes] = {}
        for start in sorted(starts):
            bits = self.read(start, start + BITMAP_PIECE_BYTES)
            if start + BITMAP_PIECE_BYTES < self.length:
                bits = bits.rstrip(b"\0")
            if bits:
                found[_name_at(start)] = bits
        return found


# --- reading


def is_union(cells: Cells) -> bool:
    """Return whether a string has cells other than its base."""
    count = len(cells)
    return count > 1 or (count == 1 and BASE not in cells)


def has_only_pieces(cells: Cells) -> bool:
    return BASE not in cells and REGISTERS not in cells


def view_of(part: Part) -> StringView:
    """Return the string that clients see, given its part, which is not empty."""
    cells = part.cells
    base, registers = cells.get(BASE), cells.get(REGISTERS)
    if registers is not None:
        view = StringView(_united_registers(registers, base))
        view.is_union = True
        return view
    pieces = cells if is_union(cells) else None
    if isinstance(base, bytes):
        return StringView(base, VERSION_BYTES, pieces)
    return StringView(part.get(BASE) or b"", 0, pieces)


def string_of(part: Part) -> bytes | None:
    """Return the whole value of a string, or None if its part is empty."""
    return view_of(part).whole() if is_union(part.cells) else part.get(BASE)


def _united_registers(cell: Cell, base: Cell | None) -> bytes:
    """Return the union of the HyperLogLogs in a cell and in a base. Damaged ones are left out."""
    values = [value[VERSION_BYTES:] for value in entries_of(cell)[0] + entries_of(base)[0]]
    if len(values) == 1:
        return values[0]
    registers, dense = hyperloglog.EMPTY, False
    for value in values:
        found = hyperloglog.unpacked(value) if hyperloglog.is_packed(value) else None
        if found is not None:
            registers, dense = hyperloglog.united(registers, found), dense or hyperloglog.is_dense(value)
    return hyperloglog.packed(registers, dense=dense)


def _united_bits(cell: Cell | None) -> bytes:
    """Return the OR of the values of a piece."""
    bits = b""
    for value in entries_of(cell)[0]:
        bits = _or(bits, value[VERSION_BYTES:])
    return bits


def _or(one: bytes, other: bytes) -> bytes:
    if not one or not other:
        return one or other
    number = int.from_bytes(one, "little") | int.from_bytes(other, "little")
    return number.to_bytes(max(len(one), len(other)), "little")


def _byte_at(value: bytes, place: int) -> int:
    return value[place] if place < len(value) else 0


def _name_at(place: int) -> bytes:
    """Return the name of the piece that holds the byte at this offset."""
    return PIECE + (place // BITMAP_PIECE_BYTES).to_bytes(4, "big")


def end_of(name: bytes, bits: bytes) -> int:
    """Return the length of a string that ends with this piece."""
    return _start_of(name) + len(bits)


def _start_of(name: bytes) -> int:
    return int.from_bytes(name[1:], "big") * BITMAP_PIECE_BYTES


# --- changes by the leader


def set_bit(part: Part, offset: int, bit: int, *, keeps_base: bool) -> None:
    """Set or clear a bit, extending the string if needed. Without `keeps_base`, a base is first split into pieces."""
    cells, place, mask = part.cells, offset >> 3, 128 >> (offset & 7)
    base = cells.get(BASE)
    if base is not None and keeps_base:
        # Pieces are ORed with the base, so they cannot clear one of its bits.
        keeps_base = (
            isinstance(base, bytes)
            and len(cells) <= PIECES_ON_BASE_MAX
            and (bit == 1 or not _byte_at(base, VERSION_BYTES + place) & mask)
        )
    if (base is not None and not keeps_base) or REGISTERS in cells:
        _replace_cells(part, view_of(part).pieces())
    name, at = _name_at(place), place % BITMAP_PIECE_BYTES
    bits = _united_bits(cells.get(name)).ljust(at + 1, b"\0")
    byte = bits[at] | mask if bit else bits[at] & ~mask
    part.put(name, b"%b%b%b" % (bits[:at], byte.to_bytes(1, "big"), bits[at + 1 :]))


def set_registers(part: Part, value: bytes) -> None:
    """Replace a string by a packed HyperLogLog."""
    _replace_cells(part, {REGISTERS: value})


def copy_union(part: Part, source: Part) -> None:
    """Replace a string by a bitmap or a HyperLogLog, given its part."""
    view = view_of(source)
    _replace_cells(part, {REGISTERS: view.whole()} if REGISTERS in source.cells else view.pieces())


def _replace_cells(part: Part, values: dict[bytes, bytes]) -> None:
    for name in [name for name in part.cells if name not in values]:
        part.remove(name)
    for name, value in values.items():
        part.put(name, value)


# --- cells from other nodes


def are_of_string(cells: dict[bytes, Cell]) -> bool:
    """Return whether these cells are valid for a string. The caller has checked their versions and totals."""
    for name, cell in cells.items():  # noqa: SIM110 - a generator would take longer than the check
        if name != BASE and not _is_of_union(name, cell):
            return False
    return True


def _is_of_union(name: bytes, cell: Cell) -> bool:
    values, totals = entries_of(cell)
    if totals:
        return False
    if name == REGISTERS:
        return all(hyperloglog.is_packed(value[VERSION_BYTES:]) for value in values)
    return (
        len(name) == _PIECE_NAME_BYTES
        and name.startswith(PIECE)
        and _start_of(name) < PIECES_MAX * BITMAP_PIECE_BYTES
        and all(0 < len(value) - VERSION_BYTES <= BITMAP_PIECE_BYTES for value in values)
    )
