"""Copy what can still be read of damaged tables into new ones.

A damaged block makes a run of adjacent rows unreadable. So its partition is read from both ends up to the damage.

Rule 1: A large collection is copied whole or not at all. A root that lacks one of its units (pages, sections and
blocks) would crash the node again.
Rule 2: Units are looked up by the numbers in their roots and pages. A scan would fail in the whole range of keys that
a damaged block spans, which can be all units of older files. A look-up fails only for the rows of that block.
Rule 3: Units that no root lists, such as scratch rows, are not copied. So the new tables need no entries of
`dropped_rows`, only its counter.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from respkv.datatypes.elements.units import rows_in_page
from respkv.errors import DamageError
from respkv.storage.disk.tables import NEWEST_ROW, Tables
from respkv.storage.dropped_rows import COUNTER_KEY
from respkv.storage.freeze import (
    BATCH_BYTES,
    BATCH_ROWS,
    DROPPED_PARTITION,
    META_PARTITION,
    UNITS_PARTITION,
    has_records,
)
from respkv.storage.paged_rows import is_root, page_rows, root_number
from respkv.storage.row_keys import number_key, row_key

RawRow = tuple[bytes, bytes]
"""A key in RocksDB, and its content."""


@dataclass(slots=True)
class Salvage:
    """What was copied, and what was lost."""

    rows_count: int = 0
    damaged_partitions: set[int] = field(default_factory=set)
    lost_collections_count: int = 0
    """How many roots were left out because they lack a unit. Their partitions count as damaged."""

    def describe(self) -> str:
        text = f"{self.rows_count} rows were saved, {len(self.damaged_partitions)} partitions lost some"
        lost = self.lost_collections_count
        return f"{text}, {lost} large collections were incomplete and are left out" if lost else text


def salvage(source: Tables, target: Tables) -> Salvage:
    """Copy all readable rows. This may take minutes, so only a starting node does it."""
    saved = Salvage()
    batch: list[RawRow] = []
    size = 0
    for row in _usable_rows(source, saved):
        batch.append(row)
        saved.rows_count += 1
        size += len(row[1])
        if len(batch) >= BATCH_ROWS or size >= BATCH_BYTES:
            _write(target, batch)
            batch, size = [], 0
    _write(target, batch)
    target.write_out()
    return saved


def _write(target: Tables, batch: list[RawRow]) -> None:
    while not target.write_raw(batch):
        target.write_out()


def _usable_rows(source: Tables, saved: Salvage) -> Iterator[RawRow]:
    counter_key, next_number = row_key(DROPPED_PARTITION, COUNTER_KEY), 0
    with suppress(DamageError):
        next_number = int.from_bytes(source.get_raw(counter_key) or b"", "big")
    for partition in range(META_PARTITION + 1):
        if partition in {DROPPED_PARTITION, UNITS_PARTITION}:
            continue
        for key, record in _readable_rows(source, partition, saved):
            if has_records(partition) and is_root(record):
                try:
                    # The units are read twice, because they need not fit into memory.
                    highest = max((number for number, _ in _units(source, record)), default=0)
                except DamageError, msgspec.DecodeError:
                    saved.damaged_partitions.add(partition)
                    saved.lost_collections_count += 1
                    continue
                next_number = max(next_number, highest + 1, root_number(record) + 1)
                for number, content in _units(source, record):
                    yield row_key(UNITS_PARTITION, number_key(number)), content
            # Leave out the row with the newest stamp. The next start then reads all rows, and finds the large
            # collections of formats before 8 that have lost sections.
            if key != NEWEST_ROW:
                yield key, record
    # Tables of an earlier format must not get this row.
    if next_number:
        yield counter_key, number_key(next_number)


def _readable_rows(source: Tables, partition: int, saved: Salvage) -> Iterator[RawRow]:
    for backwards in (False, True):
        try:
            yield from source.raw_rows(partition, backwards=backwards)
        except DamageError:
            saved.damaged_partitions.add(partition)
        else:
            return


def _units(source: Tables, root: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the content of each unit of a root. Raises DamageError if one is unreadable or missing."""
    for page in page_rows(root):
        listing = _unit(source, page)
        for number in rows_in_page(listing):
            yield number, _unit(source, number)
        yield page, listing


def _unit(source: Tables, number: int) -> bytes:
    content = source.get_row(UNITS_PARTITION, number_key(number))
    if content is None:
        raise DamageError(f"RocksDB lacks row {number} of a large collection")
    return content
