"""Finds and changes single elements in the MessagePack of a section or a block. Pure.

Unpacking a unit, packing it again and freeing its objects takes about ten times as long, and three times the memory.
Most units that are read from disk are used only once before they are evicted again.

Rule: The result has exactly the bytes that packing the changed dictionary or list would give.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from librt.strings import read_u16_be, read_u32_be, read_u64_be

Piece = Any
"""Bytes or a view of bytes, for `bytes.join`."""
PACKED_USES_MAX: Final = 8
"""A packed unit that is accessed more often than this is unpacked."""
MISSING: Final = -1
UNKNOWN: Final = 0
"""Results of the searches that are not offsets. After `UNKNOWN`, the caller has to unpack the unit."""

_BIN_8: Final = 0xC4
_BIN_16: Final = 0xC5
_MAP_16: Final = 0xDE
_MAP_32: Final = 0xDF
_ARRAY_16: Final = 0xDC
_FIXED_MAP: Final = 0x80
_FIXED_ARRAY: Final = 0x90
_FIXED_COUNT_MAX: Final = 15
_encode: Final = msgspec.msgpack.Encoder().encode


def _first_at(packed: bytes) -> int:
    return 1 if packed[0] < _ARRAY_16 else 3


def _content_at(packed: bytes, at: int) -> int:
    return at + (2 if packed[at] == _BIN_8 else 3)


def _end_of(packed: bytes, at: int) -> int:
    """Return where the string at an offset ends, or UNKNOWN if it is a list or longer than 64 KB."""
    marker = packed[at]
    if marker == _BIN_8:
        return at + 2 + packed[at + 1]
    return at + 3 + int(read_u16_be(packed, at + 1)) if marker == _BIN_16 else UNKNOWN


def _spliced(packed: bytes, start: int, end: int, inserted: bytes, *, count: int, is_map: bool) -> bytes:
    if count <= _FIXED_COUNT_MAX:
        header = b"%c" % ((_FIXED_MAP if is_map else _FIXED_ARRAY) + count)
    else:
        header = bytes((_MAP_16 if is_map else _ARRAY_16, count >> 8, count & 0xFF))
    return b"".join([header, packed[_first_at(packed) : start], inserted, packed[end:]])


# --- sections


def find_cell(packed: bytes, name: bytes) -> int:
    """Return the offset of a name whose cell is a single entry, or else MISSING or UNKNOWN."""
    found = packed.find(_encode(name))
    if found < 0:
        return MISSING
    # A value may contain the same bytes, so walk the cells up to the match.
    at = _first_at(packed)
    while at <= found:
        end = _end_of(packed, at)
        end = UNKNOWN if end == UNKNOWN else _end_of(packed, end)
        if end == UNKNOWN:
            break
        if at == found:
            return at
        at = end
    return UNKNOWN


def cell_at(packed: bytes, at: int) -> bytes:
    """Return the cell that `find_cell` has found."""
    at = _end_of(packed, at)
    return packed[_content_at(packed, at) : _end_of(packed, at)]


def with_cell(packed: bytes, at: int, name: bytes, cell: object, *, count: int) -> bytes:
    """Add, replace or remove (None) a cell. `at` is from `find_cell`, and `count` is the new number of cells."""
    start, end = (len(packed), len(packed)) if at == MISSING else (at, _end_of(packed, _end_of(packed, at)))
    return _spliced(
        packed, start, end, b"" if cell is None else _encode(name) + _encode(cell), count=count, is_map=True
    )


# --- blocks


def find_member(packed: bytes, member: bytes) -> int:
    """Return the offset of a member or of its insertion point, or UNKNOWN. All members have at least 8 bytes."""
    at, prefix = _first_at(packed), read_u64_be(member, 0)
    while at < len(packed):
        end = _end_of(packed, at)
        if end == UNKNOWN:
            return UNKNOWN
        start = _content_at(packed, at)
        if read_u64_be(packed, start) >= prefix and packed[start:end] >= member:
            break
        at = end
    return at


def with_member(packed: bytes, at: int, member: bytes, *, count: int) -> bytes:
    """Insert a member. `at` is from `find_member`, and `count` is the new number of members."""
    return _spliced(packed, at, at, _encode(member), count=count, is_map=False)


def without_member(packed: bytes, at: int, member: bytes, *, count: int) -> bytes:
    end = _end_of(packed, at)
    assert packed[_content_at(packed, at) : end] == member
    return _spliced(packed, at, end, b"", count=count, is_map=False)


# --- maps of any size


def map_header(count: int) -> bytes:
    if count <= _FIXED_COUNT_MAX:
        return b"%c" % (_FIXED_MAP + count)
    return b"\xde" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdf" + count.to_bytes(4, "big")


def map_start(packed: bytes) -> tuple[int, int]:
    """Return the number of items of a map, and the offset of the first one. Anything but a map has no items."""
    marker = packed[0]
    if marker == _MAP_16:
        return int(read_u16_be(packed, 1)), 3
    if marker == _MAP_32:
        return int(read_u32_be(packed, 1)), 5
    return (marker - _FIXED_MAP if _FIXED_MAP <= marker < _FIXED_ARRAY else 0), 1


def joined_maps(maps: list[bytes], *, count: int) -> list[Piece]:
    """Return pieces that join to one MessagePack map with the `count` items of these maps. Nothing is copied."""
    pieces: list[Piece] = [map_header(count)]
    for packed in maps:
        _, start = map_start(packed)
        pieces.append(memoryview(packed)[start:])
    return pieces
