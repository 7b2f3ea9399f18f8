"""The layout of large collections in the tables before format 8: one row for each section of cells. Pure.

Such a collection stays in memory as a whole. `paged_rows` has the current layout. This layout is also used to send
copies of large collections to long-running scripts.

    partition, key                                  the identity, and for each section: where it begins,
                                                    how many cells it has, its number
    partition + SECTIONS_PARTITION, number + key    the cells of one section

Rule: A changed section gets a new row. The new rows are written first, then the key's own row, which refers to them.
Only then are the rows deleted that it no longer refers to. So after a crash at any point, the tables have one complete
state of the collection.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements.sections import Section
from respkv.datatypes.kinds.table import new_part
from respkv.storage.freeze import SECTIONS_PARTITION, Row
from respkv.versions.records import context_end, is_collection

_NUMBER: Final = struct.Struct(">I")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(
    tuple[dict[int, list[tuple[bytes, int, bytes]]], list[tuple[int, bytes, bytes]]]
).decode


def section_of(key: bytes) -> tuple[int, bytes]:
    """Return (number, key of the collection), given the key of a section's row."""
    return int.from_bytes(key[: _NUMBER.size], "big"), key[_NUMBER.size :]


def section_key(number: int, key: bytes) -> bytes:
    return _NUMBER.pack(number) + key


def refers_to_rows(record: bytes) -> bool:
    """Return whether the cells of a record from the tables are in rows of their own."""
    # A record without a type may have receipts. If it has no cells at all, its elements take three bytes.
    if not is_collection(record) or len(record) <= context_end(record) + 3:
        return False
    if record[context_end(record)] != 0x92 or record[context_end(record) + 1] == 0x80:
        return False
    # ({type: [(place, count, number), ...], ...}, gone), while the cells of small collections are a map.
    marker = record[context_end(record) + 3]
    return marker & 0xF0 == 0x90 or marker in {0xDC, 0xDD}


def write_sections(partition: int, key: bytes, collection: Collection, numbers: set[int]) -> Iterator[Row]:
    """Yield the writes and deletions that bring the tables to the current state of a collection.

    `numbers` has the numbers of its section rows, and is updated in place.
    """
    number = max(numbers, default=0)
    changed: list[Section] = []
    listed: dict[int, list[tuple[bytes, int, bytes]]] = {}
    used: set[int] = set()
    for kind, part in collection.parts.items():
        listed[kind] = []
        for start, section in part.cells.sections():
            section.is_shared = True
            if section.row not in numbers:
                number += 1
                section.row = number
                changed.append(section)
            used.add(section.row)
            listed[kind].append((start, section.count, _NUMBER.pack(section.row)))
    record = collection.identity() + _encode((listed, collection.removed_early()))
    dropped = numbers - used
    numbers |= used
    for section in changed:
        yield partition + SECTIONS_PARTITION, section_key(section.row, key), section.pack()
    yield partition, key, record
    numbers -= dropped
    yield from delete_sections(partition, key, dropped)


def delete_sections(partition: int, key: bytes, numbers: set[int]) -> Iterator[Row]:
    for number in sorted(numbers):
        yield partition + SECTIONS_PARTITION, section_key(number, key), None


def outline_of(collection: Collection) -> tuple[bytes, list[Section]]:
    """Return a record that refers to the sections of a collection, and the sections. They are numbered from 1."""
    found: list[Section] = []
    listed: dict[int, list[tuple[bytes, int, bytes]]] = {}
    for kind, part in collection.parts.items():
        listed[kind] = []
        for start, section in part.cells.sections():
            found.append(section)
            listed[kind].append((start, section.count, _NUMBER.pack(len(found))))
    return collection.identity() + _encode((listed, collection.removed_early())), found


def sections_count(record: bytes) -> int:
    """Return how many section rows a record refers to."""
    return sum([len(listed) for listed in _decode(record[context_end(record) :])[0].values()])


def section_numbers(record: bytes) -> list[int]:
    """Return the numbers of the section rows that a record refers to."""
    parts = _decode(record[context_end(record) :])[0]
    return [int.from_bytes(number, "big") for listed in parts.values() for _, _, number in listed]


def read_sections(record: bytes, rows: Mapping[int, bytes], *, ranks: bool = True) -> Collection | None:
    """Return the collection that a record refers to, or None if some of its rows are missing.

    Without `ranks`, the caller has to build the order of each part before changing it.
    """
    end = context_end(record)
    parts, gone = _decode(record[end:])
    collection = open_record(record[:end] + _encode(({}, gone)))
    for kind, listed in parts.items():
        sections: list[tuple[bytes, Section]] = []
        for start, count, packed_number in listed:
            number = _NUMBER.unpack(packed_number)[0]
            if number not in rows:
                return None
            sections.append((start, Section(packed=rows[number], count=count, row=number)))
        part = collection.parts[kind] = new_part(kind)
        part.cells.fill(sections)
    collection.link_parts()
    for part in collection.parts.values() if ranks else ():
        part.build_order()
    return collection
