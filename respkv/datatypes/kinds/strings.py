"""Strings that are collections: counters, and the bitmaps and HyperLogLogs of `types.unions`. Pure.

Most strings are plain records, which have no part. So commands reach all strings through `keyspace.strings`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind
from respkv.datatypes.rdb.encoding import STEP_BYTES, FileReader, Reader, aligned, length, string
from respkv.datatypes.types.unions import (
    BASE,
    BITMAP_PIECE_BYTES,
    PACKED_BYTES_MAX,
    PIECE,
    StringView,
    are_of_string,
    copy_union,
    is_union,
    string_of,
    view_of,
)
from respkv.errors import NotAnIntegerError
from respkv.resp.numbers import parse_integer
from respkv.versions.records import STRING

EMBSTR_BYTES_MAX: Final = 44


class StringKind(Kind[Part, list[bytes]]):
    """Strings. A decoded payload is a list of one element, so that an empty string is not falsy."""

    def __init__(self) -> None:
        super().__init__(
            code=STRING,
            name="string",
            is_ordered=True,
            numbers=DECIMALS,
            feature=None,
            is_patched_whole=False,
            readers={0: _read},
            pieces=None,
        )

    @property
    def travels_as_cells(self) -> bool:
        """False, because a plain string has no cells.

        Written as cells, a string becomes a bitmap, which merges and reads differently. So a restore does that only
        for a string that is known to be a bitmap.
        """
        return False

    def cells_of(self, value: list[bytes]) -> Iterable[tuple[bytes, bytes]]:
        """Return the pieces of a bitmap."""
        return StringView(value[0]).pieces().items()

    def packed_bytes_max(self) -> int:
        return PACKED_BYTES_MAX

    def new_part(self, cells: Cells) -> Part:
        return Part(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return are_of_string(cells)

    def encoding(self, part: Part) -> bytes:
        return encoding_of(view_of(part))

    def dump(self, part: Part, seen: CausalContext) -> bytes:
        return dump_string(string_of(part) or b"")

    def bits_bytes(self, parts: Parts) -> int:
        part = self.part_in(parts)
        return view_of(part).length if is_union(part.cells) else 0

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        view = view_of(self.part_in(parts))
        yield b"\x00" + length(view.length)
        for start in range(0, view.length, STEP_BYTES):
            yield view.read(start, start + STEP_BYTES)

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        size, chunks = reader.chunks()
        return bitmap_cells(size, chunks)

    def restore(self, value: list[bytes], part: Part) -> None:
        part.put(BASE, value[0])

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        copy_union(self.part_in(target), self.part_in(source))


def encoding_of(view: StringView) -> bytes:
    if view.length > EMBSTR_BYTES_MAX or view.is_union:
        return b"raw"
    try:
        parse_integer(view.whole())
    except NotAnIntegerError:
        return b"embstr"
    return b"int"


def dump_string(value: bytes) -> bytes:
    return b"\x00" + string(value)


def bitmap_cells(size: int, chunks: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the cells that `StringView.pieces` would return, for a string of `size` bytes that is given in chunks."""
    for offset, chunk in aligned(chunks, BITMAP_PIECE_BYTES):
        for at in range(0, len(chunk), BITMAP_PIECE_BYTES):
            bits = chunk[at : at + BITMAP_PIECE_BYTES]
            if offset + at + BITMAP_PIECE_BYTES < size:
                bits = bits.rstrip(b"\0")
            if bits:
                yield PIECE + ((offset + at) // BITMAP_PIECE_BYTES).to_bytes(4, "big"), bits


def _read(reader: Reader) -> list[bytes]:
    return [reader.string()]


STRING_KIND: Final = StringKind()
