"""Turns the rows of a cut into the records of an RDB file: what clients would have seen at that moment. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from respkv.databases import linearizable_prefix, prefix_for, prefix_of, shown
from respkv.datatypes.collection import open_record
from respkv.datatypes.kinds.strings import dump_string
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb import files
from respkv.datatypes.types.unions import has_only_pieces
from respkv.moments.cut import ConsistentCut
from respkv.moments.rows import Block
from respkv.storage.row_keys import KEY_AT
from respkv.versions import records

MARKED_BYTES_MIN: Final = 1 << 20
"""A bitmap of at least this length is marked, so that it is restored in pieces. A shorter one needs only one
command."""


class Entries:
    """The keys of one block."""

    def __init__(self, partition: int, database: int) -> None:
        self.partition = partition
        self.database = database
        self.records: list[bytes] = []
        """One RDB record for each key."""
        self.with_siblings: list[bytes] = []
        """The keys that have concurrent values (siblings), of which only the newest was exported."""


def entries_of(cut: ConsistentCut) -> Iterator[Entries]:
    """Yield the keys of all databases, one database after the other."""
    ring = cut.ring
    for partition, block in cut.blocks():
        database = ring.layout.database(partition)
        is_linearizable = database in ring.linearizable
        prefix = linearizable_prefix(database) if is_linearizable else prefix_for(database, is_spread=ring.is_spread)
        entries = Entries(partition, database)
        _add_block(entries, block, prefix=prefix, now_ms=cut.wall_ms)
        if entries.records:
            yield entries


def _add_block(entries: Entries, block: Block, *, prefix: bytes, now_ms: int) -> None:
    names = block[0]
    for index, record in enumerate(block[1]):
        stored = names[index][KEY_AT:]
        if not records.is_visible(record, now_ms) or prefix_of(stored) != prefix:
            continue
        key, body = shown(stored), _dumped(record, now_ms)
        if not body:
            continue
        packed = files.packed_body(key, records.expiry_of(record, now_ms) or 0, body)
        is_marked = len(body) >= MARKED_BYTES_MIN and _is_bitmap(record)
        entries.records.append(files.packed_bitmap_mark() + packed if is_marked else packed)
        if record[records.FORM_AT] == records.SIBLINGS and _values_count(record, now_ms) > 1:
            entries.with_siblings.append(key)


def _is_bitmap(record: bytes) -> bool:
    if not records.is_collection_of(record, records.STRING):
        return False
    return has_only_pieces(open_record(record).parts[records.STRING].cells)


def _values_count(record: bytes, now_ms: int) -> int:
    return sum([records.is_visible(sibling, now_ms) for sibling in records.siblings_in(record)])


def _dumped(record: bytes, now_ms: int) -> bytes:
    """Return what DUMP returns of a visible record, without the footer. It is empty if all fields have expired."""
    if not records.is_collection(record):
        return dump_string(records.value_of(record, now_ms) or b"")
    kind, collection = KINDS.visible[records.kind_of(record)], open_record(record)
    part = kind.for_reading(collection, now_ms)
    return b"" if part is None else kind.dump(part, collection.context)
