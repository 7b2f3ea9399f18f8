"""Lists. The name of a cell is the sort key (*place*) of its element (see `types.lists`). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell, value_of
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import Kind, Pieces
from respkv.datatypes.rdb.encoding import FileReader, Reader, string
from respkv.datatypes.rdb.listpacks import listpack_elements, ziplist_elements
from respkv.datatypes.rdb.values import counted_head, counted_payload, read_strings
from respkv.datatypes.types.lists import List
from respkv.versions.records import LIST

LISTPACK_BYTES_MAX: Final = 8192
ELEMENT_OVERHEAD_BYTES: Final = 2
"""The overhead of a short element in a listpack."""
_WRITTEN: Final = 1
"""The RDB type that respkv writes."""
_PLAIN_NODE: Final = 1
"""Marks a quicklist node that holds a single long element, rather than a listpack."""


class ListKind(Kind[List, list[bytes]]):
    """Lists. A payload decodes to the elements in order."""

    def __init__(self) -> None:
        super().__init__(
            code=LIST,
            name="list",
            is_ordered=True,
            numbers=None,
            feature=None,
            is_patched_whole=False,
            readers={1: read_strings, 10: _ziplist, 14: _ziplist_nodes, 18: _listpack_nodes},
            pieces=ListPieces(measure=b"LLEN", scan=b"LRANGE", write=b"RPUSH", words_count=1),
        )

    def new_part(self, cells: Cells) -> Part:
        return List(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return True

    def encoding(self, part: List) -> bytes:
        if len(part) * ELEMENT_OVERHEAD_BYTES > LISTPACK_BYTES_MAX:
            return b"quicklist"
        size = 0
        for names, _ in part.cells.walk(left=True):
            size += sum([len(part.get(name) or b"") + ELEMENT_OVERHEAD_BYTES for name in names])
            if size > LISTPACK_BYTES_MAX:
                return b"quicklist"
        return b"listpack"

    def dump(self, part: List, seen: CausalContext) -> bytes:
        return _dump(part.slice(0, len(part)))

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        part = self.part_in(parts)
        yield counted_head(_WRITTEN, len(part))
        for names, cells in part.cells.walk(left=True):
            yield b"".join([string(value_of(cells[name])) for name in names])

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        return _in_steps(number, reader) if number in {_WRITTEN, 14, 18} else None

    def restore(self, value: list[bytes], part: List) -> None:
        part.push_all(value, count=len(value))

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        self.part_in(target).copy_from(self.part_in(source))


class ListPieces(Pieces[list[bytes]]):
    """A list has no cursor, so it is read by index."""

    def divide(self, value: list[bytes]) -> Iterable[tuple[bytes, ...]]:
        return zip(value)

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        words = [element[0] for element in elements]
        return _dump(words) if words else None


def _dump(elements: list[bytes]) -> bytes:
    return counted_payload(_WRITTEN, [string(element) for element in elements])


def _ziplist(reader: Reader) -> list[bytes]:
    return reader.elements(ziplist_elements)


def _ziplist_nodes(reader: Reader) -> list[bytes]:
    return [element for _ in range(reader.length()) for element in _ziplist(reader)]


def _listpack_nodes(reader: Reader) -> list[bytes]:
    return [element for _ in range(reader.length()) for element in _listpack_node(reader)]


def _listpack_node(reader: Reader) -> list[bytes]:
    return [reader.string()] if reader.length() == _PLAIN_NODE else reader.elements(listpack_elements)


def _in_steps(number: int, reader: Reader) -> Iterator[tuple[bytes, ...]]:
    for _ in range(reader.length()):
        if number == _WRITTEN:
            yield (reader.string(),)
        else:
            for element in _ziplist(reader) if number == 14 else _listpack_node(reader):
                yield (element,)


LIST_KIND: Final = ListKind()
