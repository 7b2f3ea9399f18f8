"""Hashes. The name of a cell is the field. Pure.

If any field has a deadline, commands get `Fields` in place of the part. For writes, `keyspace.hashes` does this.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.kinds.base import LISTPACK_ELEMENT_BYTES_MAX, Kind, Pieces, by_section, have_short_names
from respkv.datatypes.rdb.encoding import FileReader, Reader, length, string
from respkv.datatypes.rdb.listpacks import listpack_elements, ziplist_elements, zipmap_elements
from respkv.datatypes.rdb.values import ExpiringFields, counted_head, named, paired, with_expiries
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX, Deadlines, Hash, deadlines_of, has_deadlines
from respkv.datatypes.types.fields import Fields
from respkv.errors import MalformedDumpError
from respkv.versions.records import FOREVER, HASH

LISTPACK_FIELDS_MAX: Final = 512
_DEADLINE_COST: Final = 3
_EXPIRING_HASH: Final = b"\x18"
"""The RDB type that respkv writes for a hash whose fields expire. Redis reads it since 7.4; Valkey does not."""


class HashKind(Kind[Part, dict[bytes, bytes]]):
    """Hashes. A payload decodes to a dict of fields and values, or to `ExpiringFields` if some fields expire."""

    def __init__(self) -> None:
        super().__init__(
            code=HASH,
            name="hash",
            is_ordered=False,
            numbers=DECIMALS,
            feature=None,
            is_patched_whole=False,
            readers={
                4: _strings,
                9: _zipmap,
                13: _ziplist,
                16: _listpack,
                22: _expiring_strings_of_valkey,
                24: _expiring_strings,
                25: _expiring_listpack,
            },
            pieces=HashPieces(measure=b"HLEN", scan=b"HSCAN", write=b"HSET", words_count=2),
        )

    def new_part(self, cells: Cells) -> Part:
        return Hash(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return True

    def for_reading(self, parts: Parts, now_ms: int) -> Part | None:
        if not has_deadlines(parts):
            return self.part_in(parts)
        fields = Fields(parts, now_ms)
        return fields if len(fields) else None

    def encoding(self, part: Part) -> bytes:
        # `count` includes the expired fields, which iterating would have to skip.
        if part.cells.count > LISTPACK_FIELDS_MAX or not have_short_names(part.cells, count_max=LISTPACK_FIELDS_MAX):
            return b"hashtable"
        if any(len(part.get(name) or b"") > LISTPACK_ELEMENT_BYTES_MAX for name in part.cells):
            return b"hashtable"
        return b"listpackex" if isinstance(part, Fields) else b"listpack"

    def dump(self, part: Part, seen: CausalContext) -> bytes:
        return _dump(part.values(), part.expiries() if isinstance(part, Fields) else {})

    def dump_in_steps(self, parts: Parts, now_ms: int) -> Iterator[bytes]:
        part, deadlines = self.part_in(parts), deadlines_of(parts)
        expired_count, first_ms = (0, FOREVER) if deadlines is None else _count_expired(deadlines, now_ms)
        if expired_count == len(part):
            return
        yield _head(len(part) - expired_count, first_ms)
        for cells in by_section(part.cells):
            packed: list[bytes] = []
            for name in cells:
                at_ms = FOREVER if deadlines is None else deadlines.time_of(name)
                if at_ms > now_ms:
                    packed.append(_packed_field(name, part.get(name) or b"", at_ms=at_ms, first_ms=first_ms))
            yield b"".join(packed)

    def read_in_steps(self, number: int, reader: FileReader) -> Iterator[tuple[bytes, ...]] | None:
        return _in_steps(number, reader) if number in {4, 22, 24} else None

    def restore(self, value: dict[bytes, bytes], part: Part) -> None:
        """Write the fields. If `value` is `ExpiringFields`, `part` must be `Fields`."""
        part.put_all(value.items())
        if isinstance(value, ExpiringFields):
            assert isinstance(part, Fields)
            for name, at_ms in value.expiries.items():
                part.set_expiry(name, at_ms)

    def restore_cost(self, value: dict[bytes, bytes]) -> int:
        return len(value) + (_DEADLINE_COST * len(value.expiries) if isinstance(value, ExpiringFields) else 0)

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        if has_deadlines(source):
            Fields(target, now_ms).copy_from(Fields(source, now_ms))
        else:
            self.part_in(target).put_all(self.part_in(source).elements())


class HashPieces(Pieces[dict[bytes, bytes]]):
    """An element is a field and its value. A field that expires has a third word: its expiry in unix ms."""

    def divide(self, value: dict[bytes, bytes]) -> Iterable[tuple[bytes, ...]]:
        expiries: dict[bytes, int] = value.expiries if isinstance(value, ExpiringFields) else {}
        for name, text in value.items():
            if name in expiries:
                yield name, text, b"%d" % expiries[name]
            else:
                yield name, text

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        fields = {element[0]: element[1:] for element in elements}
        expiries = {name: int(rest[1]) for name, rest in fields.items() if len(rest) > 1}
        return _dump({name: rest[0] for name, rest in fields.items()}, expiries) if fields else None


def _dump(values: dict[bytes, bytes], expiries: dict[bytes, int]) -> bytes:
    if not expiries:
        return _head(len(values), FOREVER) + b"".join([string(name) + string(value) for name, value in values.items()])
    first_ms = min(expiries.values())
    packed = [
        _packed_field(name, value, at_ms=expiries.get(name, FOREVER), first_ms=first_ms)
        for name, value in values.items()
    ]
    return _head(len(values), first_ms) + b"".join(packed)


def _head(count: int, first_ms: int) -> bytes:
    """Return the start of a payload. `first_ms` is the earliest expiry of a field, or FOREVER."""
    if first_ms == FOREVER:
        return counted_head(4, count)
    return _EXPIRING_HASH + first_ms.to_bytes(8, "little") + length(count)


def _packed_field(name: bytes, value: bytes, *, at_ms: int, first_ms: int) -> bytes:
    packed = string(name) + string(value)
    return packed if first_ms == FOREVER else length(0 if at_ms == FOREVER else at_ms - first_ms + 1) + packed


def _count_expired(deadlines: Deadlines, now_ms: int) -> tuple[int, int]:
    """Return how many fields have expired, and when the first of the others expires."""
    expired_count, first_ms = 0, FOREVER
    for cells in by_section(deadlines.cells):
        for name in cells:
            at_ms = deadlines.time_of(name)
            if at_ms <= now_ms:
                expired_count += 1
            else:
                first_ms = min(first_ms, at_ms)
    return expired_count, first_ms


def _strings(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.strings(2 * reader.length()))


def _zipmap(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(zipmap_elements))


def _ziplist(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(ziplist_elements))


def _listpack(reader: Reader) -> dict[bytes, bytes]:
    return paired(reader.elements(listpack_elements))


def _expiring_strings(reader: Reader) -> dict[bytes, bytes]:
    return _expiring(list(_expiring_fields(reader)))


def _expiring_fields(reader: Reader) -> Iterator[tuple[bytes, bytes, int | None]]:
    """Read the earliest expiry, and then each field preceded by its own expiry.

    A field's expiry is 0 for none, and otherwise its distance from the earliest expiry plus 1.
    """
    first_ms = int.from_bytes(reader.take(8), "little")
    for _ in range(reader.length()):
        later = reader.length()
        yield reader.string(), reader.string(), first_ms + later - 1 if later else None


def _expiring_listpack(reader: Reader) -> dict[bytes, bytes]:
    """Read a listpack that has an expiry after each value, or 0."""
    reader.skip(8)  # The earliest expiry.
    words = reader.elements(listpack_elements)
    times = [int(word) or None for word in words[2::3]]
    return _expiring(list(zip(words[::3], words[1::3], times, strict=True)))


def _expiring_strings_of_valkey(reader: Reader) -> dict[bytes, bytes]:
    return _expiring(list(_expiring_fields_of_valkey(reader)))


def _expiring_fields_of_valkey(reader: Reader) -> Iterator[tuple[bytes, bytes, int | None]]:
    """Read a hash that has an expiry after each value, or -1."""
    for _ in range(reader.length()):
        name, value, at_ms = reader.string(), reader.string(), int.from_bytes(reader.take(8), "little", signed=True)
        yield name, value, None if at_ms == -1 else at_ms


def _in_steps(number: int, reader: Reader) -> Iterator[tuple[bytes, ...]]:
    if number == 4:
        for _ in range(reader.length()):
            yield reader.string(), reader.string()
        return
    for name, value, at_ms in _expiring_fields(reader) if number == 24 else _expiring_fields_of_valkey(reader):
        if at_ms is None:
            yield name, value
        elif at_ms < 0:
            raise MalformedDumpError
        else:
            yield name, value, b"%d" % min(at_ms, DEADLINE_MS_MAX)


def _expiring(fields: list[tuple[bytes, bytes, int | None]]) -> dict[bytes, bytes]:
    """Return a hash with expiries. Valkey allows later times than Redis and respkv, so those are clamped."""
    expiries = {name: min(at_ms, DEADLINE_MS_MAX) for name, _, at_ms in fields if at_ms is not None}
    if min(expiries.values(), default=0) < 0:
        raise MalformedDumpError
    return with_expiries(named([(name, value) for name, value, _ in fields]), expiries)


HASH_KIND: Final = HashKind()
