"""Hashes. The name of a cell is the field. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import (
    LISTPACK_ELEMENT_BYTES_MAX,
    ExpiryCommands,
    have_short_names,
)
from respkv.datatypes.kinds.expirable import ExpirableKind, ExpirablePieces, Payloads, Timed, decoded
from respkv.datatypes.rdb.dialects import DRAGONFLY_HASH
from respkv.datatypes.rdb.encoding import FileReader, Reader
from respkv.datatypes.rdb.layouts import read_template_names
from respkv.datatypes.rdb.listpacks import listpack_elements, ziplist_elements, zipmap_elements
from respkv.datatypes.rdb.values import named, paired
from respkv.datatypes.types.deadlines import Expirable
from respkv.datatypes.types.unexpired import Unexpired
from respkv.versions.records import HASH

LISTPACK_FIELDS_MAX: Final = 512
_PAYLOADS: Final = Payloads(plain=4, expiring=24, has_values=True)
"""Redis reads the second type since 7.4. Valkey does not."""


class HashKind(ExpirableKind):
    """Hashes."""

    def __init__(self) -> None:
        expiry = ExpiryCommands(write=b"HSETEX", read=b"HPEXPIRETIME", keyword=b"FIELDS")
        super().__init__(
            code=HASH,
            name="hash",
            numbers=DECIMALS,
            readers={
                4: _strings,
                9: _zipmap,
                13: _ziplist,
                16: _listpack,
                22: _expiring_strings_of_valkey,
                24: _PAYLOADS.read_expiring,
                25: _expiring_listpack,
                29: _template_listpack,
                31: _template_strings,
                DRAGONFLY_HASH: _PAYLOADS.read_of_dragonfly,
            },
            pieces=ExpirablePieces(_PAYLOADS, measure=b"HLEN", scan=b"HSCAN", write=b"HSET", expiry=expiry),
        )

    def new_part(self, cells: Cells) -> Part:
        return Expirable(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return True

    def encoding(self, part: Part) -> bytes:
        # `stored_count` includes the expired fields, which iterating would have to skip.
        is_few = part.cells.stored_count() <= LISTPACK_FIELDS_MAX
        if not is_few or not have_short_names(part.cells, count_max=LISTPACK_FIELDS_MAX):
            return b"hashtable"
        if any(len(part.get(name) or b"") > LISTPACK_ELEMENT_BYTES_MAX for name in part.cells):
            return b"hashtable"
        return b"listpackex" if isinstance(part, Unexpired) else b"listpack"

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        """Type 31 is that of Dragonfly here, because a hash with a template is always loaded whole."""
        return _in_steps(number, reader) if number in {4, 22, 24, 31} else None


def _strings(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.strings(2 * reader.length()))


def _zipmap(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(zipmap_elements))


def _ziplist(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(ziplist_elements))


def _listpack(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(listpack_elements))


def _template_listpack(reader: Reader) -> dict[bytes, bytes]:
    """Read the field names, and a listpack with the id of their template and the values."""
    names = read_template_names(reader)
    return named(list(zip(names, reader.elements(listpack_elements)[1:], strict=True)))


def _template_strings(reader: Reader) -> dict[bytes, bytes]:
    names = read_template_names(reader)
    return named(list(zip(names, reader.strings(len(names)), strict=True)))


def _expiring_listpack(reader: Reader) -> dict[bytes, bytes]:
    """Read a listpack that has an expiry after each value, or 0."""
    reader.skip(8)  # The earliest expiry.
    words = reader.elements(listpack_elements)
    times = [int(word) or None for word in words[2::3]]
    return decoded(list(zip(words[::3], words[1::3], times, strict=True)))


def _expiring_strings_of_valkey(reader: Reader) -> dict[bytes, bytes]:
    return decoded(list(_expiring_fields_of_valkey(reader)))


def _expiring_fields_of_valkey(reader: Reader) -> Iterator[Timed]:
    """Read a hash that has an expiry after each value, or -1."""
    for _ in range(reader.length()):
        name, value, at_ms = reader.string(), reader.string(), int.from_bytes(reader.take(8), "little", signed=True)
        yield name, value, None if at_ms == -1 else at_ms


def _in_steps(number: int, reader: Reader) -> Iterator[tuple[bytes, ...]]:
    if number == 4:
        for _ in range(reader.length()):
            yield reader.string(), reader.string()
        return
    if number == 22:
        fields = _expiring_fields_of_valkey(reader)
    else:
        fields = _PAYLOADS.read_timed(reader) if number == 24 else _PAYLOADS.read_timed_of_dragonfly(reader)
    for name, value, at_ms in fields:
        yield _PAYLOADS.as_piece(name, value, at_ms)


HASH_KIND: Final = HashKind()
