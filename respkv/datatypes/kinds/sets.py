"""Sets. The name of a cell is the member, and it has no value. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.parts import Part, Parts, PlainPart
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind, Pieces, by_section, have_short_names
from respkv.datatypes.rdb.encoding import FileReader, Reader, string
from respkv.datatypes.rdb.listpacks import intset_elements, listpack_elements
from respkv.datatypes.rdb.values import counted_head, counted_payload, read_strings
from respkv.errors import MalformedDumpError, NotAnIntegerError
from respkv.resp.numbers import parse_integer
from respkv.versions.records import SET, VERSION_BYTES

LISTPACK_MEMBERS_MAX: Final = 128
INTSET_MEMBERS_MAX: Final = 512
_WRITTEN: Final = 2
"""The RDB type that respkv writes."""


class SetKind(Kind[PlainPart, dict[bytes, bytes]]):
    """Sets. A payload decodes to a dict of the members, each with an empty value."""

    def __init__(self) -> None:
        super().__init__(
            code=SET,
            name="set",
            is_ordered=False,
            numbers=None,
            feature=None,
            is_patched_whole=False,
            readers={2: _strings, 11: _intset, 20: _listpack},
            pieces=SetPieces(measure=b"SCARD", scan=b"SSCAN", write=b"SADD", words_count=1),
        )

    def new_part(self, cells: Cells) -> PlainPart:
        return PlainPart(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        for cell in cells.values():
            if isinstance(cell, bytes):
                if len(cell) != VERSION_BYTES:
                    return False
            elif any(len(entry) != VERSION_BYTES for entry in cell[0]):
                return False
        return True

    def encoding(self, part: Part) -> bytes:
        if is_intset(part.cells):
            return b"intset"
        return b"listpack" if have_short_names(part.cells, count_max=LISTPACK_MEMBERS_MAX) else b"hashtable"

    def dump(self, part: Part, seen: CausalContext) -> bytes:
        return _dump(list(part.cells))

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        part = self.part_in(parts)
        yield counted_head(_WRITTEN, len(part))
        for cells in by_section(part.cells):
            yield b"".join([string(member) for member in cells])

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        return _in_steps(reader) if number == _WRITTEN else None

    def restore(self, value: dict[bytes, bytes], part: Part) -> None:
        part.put_all(value.items())

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        self.part_in(target).put_all(self.part_in(source).elements())


class SetPieces(Pieces[dict[bytes, bytes]]):
    """An element is a member."""

    def divide(self, value: dict[bytes, bytes]) -> Iterable[tuple[bytes, ...]]:
        return zip(value)

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        members = {element[0]: None for element in elements}
        return _dump(list(members)) if members else None


def is_intset(members: Cells | list[bytes]) -> bool:
    """Return whether Redis would keep these members as sorted integers."""
    if len(members) > INTSET_MEMBERS_MAX:
        return False
    try:
        for member in list(members):
            parse_integer(member)
    except NotAnIntegerError:
        return False
    return True


def _dump(members: list[bytes]) -> bytes:
    return counted_payload(_WRITTEN, [string(member) for member in members])


def _strings(reader: Reader) -> dict[bytes, bytes]:
    return _set(read_strings(reader))


def _in_steps(reader: Reader) -> Iterator[tuple[bytes, ...]]:
    for _ in range(reader.length()):
        yield (reader.string(),)


def _intset(reader: Reader) -> dict[bytes, bytes]:
    return _set(reader.elements(intset_elements))


def _listpack(reader: Reader) -> dict[bytes, bytes]:
    return _set(reader.elements(listpack_elements))


def _set(members: list[bytes]) -> dict[bytes, bytes]:
    found = dict.fromkeys(members, b"")
    if len(found) != len(members):
        raise MalformedDumpError
    return found


SET_KIND: Final = SetKind()
