"""Reads large collections for the checks: from a node's memory where it has them, and otherwise from its disk.

A large collection is stored in *units*, of which only some are in memory. The checks need all its elements, and must
not disturb the node by reading them.

Rule: Nothing here brings a unit into memory, notes its use, or counts as a read of the node. So a seed plays the same
events with and without a check.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from respkv.datatypes.collection import Collection, identity_of
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.sections import Section
from respkv.datatypes.elements.units import Page, Unit, rows_in_page
from respkv.simulation.disk import Disk
from respkv.storage.freeze import UNITS_PARTITION
from respkv.storage.paged_rows import page_rows
from respkv.storage.row_keys import number_key

Content = dict[bytes, Cell] | bytes | int
"""What memory has of a section: its open cells, its packed cells, or only the number of its row."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[bytes, bytes | list[list[bytes]]]).decode
_rows_in_page: Final = lru_cache(maxsize=1024)(rows_in_page)


def unit_row(disk: Disk, number: int) -> bytes:
    row = disk.row(UNITS_PARTITION, number_key(number))
    assert row is not None, f"RocksDB lacks row {number} of a large collection"
    return row


def rows_of(root: bytes, disk: Disk) -> list[int]:
    """Return the numbers of all rows to which a root refers."""
    return [number for page in page_rows(root) for number in (page, *rows_in_page(unit_row(disk, page)))]


def pages_of(directory: Directory) -> list[Page]:
    return directory._pages  # noqa: SLF001 - `share` would make the next change copy them


def units_of(directory: Directory) -> list[Unit]:
    """Return the pages of a directory, and the units of those that are in memory."""
    return [unit for page in pages_of(directory) for unit in (page, *page.units)]


def contents(cells: Directory, disk: Disk) -> list[Content]:
    """Return what memory has of each section. `feed_copy` calls it for each open collection after each turn."""
    if cells.only is not None:
        return [_content(cells.only)]
    found: list[Content] = []
    for page in pages_of(cells):
        found += map(_content, page.units) if page.units else _rows_in_page(unit_row(disk, page.row))
    return found


def _content(unit: Unit) -> Content:
    assert isinstance(unit, Section)
    return (unit.packed or unit.row) if unit.cells is None else unit.cells


def all_cells(cells: Directory, disk: Disk) -> dict[bytes, Cell]:
    found: dict[bytes, Cell] = {}
    for each in contents(cells, disk):
        content = unit_row(disk, each) if isinstance(each, int) else each
        found |= _decode(content) if isinstance(content, bytes) else content
    return found


def record_of(collection: Collection, disk: Disk) -> bytes:
    """Return the record of an open collection, without its timer, which follows from the elements."""
    cells = {kind: all_cells(part.cells, disk) for kind, part in collection.parts.items() if part.cells}
    gone = [(*place, version) for place, versions in sorted(collection.gone.items()) for version in versions]
    return identity_of(collection.context, collection.expiry, collection.kind()) + _encode((cells, gone))
