"""Turns the rows of a cut into the records of an RDB file: what clients would have seen at that moment. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import chain
from typing import BinaryIO, Final

from respkv.backup.cut import ConsistentCut
from respkv.backup.large_rows import LargeRows, large_among
from respkv.backup.rows import Block
from respkv.config.change_streams import streams_in
from respkv.databases import linearizable_prefix, prefix_for, prefix_of, shown
from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.kinds.strings import dump_string
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.rdb import files
from respkv.datatypes.types.unions import has_only_pieces, view_of
from respkv.storage.row_keys import KEY_AT
from respkv.versions import records

MARKED_BYTES_MIN: Final = 1 << 20
"""A bitmap of at least this length is marked, so that it is restored in pieces. A shorter one needs only one
command."""


class Entries:
    """The ordinary keys of one block, or one large key."""

    def __init__(self, partition: int, database: int) -> None:
        self.partition = partition
        self.database = database
        self.count = 0
        self.records: Iterable[bytes] = ()
        """The RDB records of the keys, in pieces. Those of a large key are made while they are read, and only once."""
        self.with_siblings: list[bytes] = []
        """The keys that have concurrent values (siblings), of which only the newest was exported."""
        self.with_hidden_types: list[bytes] = []
        """The keys that concurrent writes gave several types, of which only the visible one was exported."""
        self.change_streams: list[bytes] = []
        """The change streams, which are not exported (see `copying.change_streams`)."""


def entries_of(cut: ConsistentCut, scratch: BinaryIO | None = None) -> Iterator[Entries]:
    """Yield the keys of all databases, one database after the other. Without a scratch file, memory is used."""
    ring, large = cut.ring, cut.large_rows(BytesIO() if scratch is None else scratch)
    streams = streams_in(cut.config.settings)
    for partition, block in cut.blocks(large):
        database = ring.layout.database(partition)
        is_linearizable = database in ring.linearizable
        group = ring.group_of(partition) if ring.shards else database
        prefix = (
            linearizable_prefix(group) if is_linearizable else prefix_for(database, is_distributed=ring.is_distributed)
        )
        entries = Entries(partition, database)
        left = _add_block(entries, block, prefix=prefix, streams=streams, now_ms=cut.wall_ms)
        if entries.count or entries.with_hidden_types or entries.change_streams:
            yield entries
        for key, record in left:
            entries = Entries(partition, database)
            _add_large(entries, key, record, large, now_ms=cut.wall_ms)
            if entries.count or entries.with_hidden_types:
                yield entries


def _add_block(
    entries: Entries, block: Block, *, prefix: bytes, streams: set[tuple[int, bytes]], now_ms: int
) -> list[tuple[bytes, bytes]]:
    """Add the ordinary keys. Returns the keys and the records of those that have to be dumped in steps."""
    names, large_indexes = block[0], set(large_among(block[1]))
    found: list[bytes] = []
    left: list[tuple[bytes, bytes]] = []
    for index, record in enumerate(block[1]):
        stored = names[index][KEY_AT:]
        if not records.is_visible(record, now_ms) or prefix_of(stored) != prefix:
            continue
        key = shown(stored)
        if streams and (entries.database, key) in streams and records.kind_of(record) == records.STREAM:
            entries.change_streams.append(key)
            continue
        body = None if index in large_indexes else _dumped(entries, key, record, now_ms=now_ms)
        if body is None:
            left.append((key, record))
        elif body:
            found.append(files.packed_body(key, records.expiry_of(record, now_ms) or 0, body))
            if record[records.FORM_AT] == records.SIBLINGS and _values_count(record, now_ms) > 1:
                entries.with_siblings.append(key)
    entries.records, entries.count = [b"".join(found)], len(found)
    return left


def _add_large(entries: Entries, key: bytes, record: bytes, large: LargeRows, *, now_ms: int) -> None:
    collection = large.open(record)
    _note_hidden_types(entries, key, collection, now_ms=now_ms)
    pieces = KINDS.visible[records.kind_of(record)].dump_in_steps(collection, now_ms)
    if first := next(pieces, b""):
        mark = files.packed_bitmap_mark() if _is_marked(collection) else b""
        head = files.packed_body(key, records.expiry_of(record, now_ms) or 0, first)
        entries.records, entries.count = chain([mark + head], pieces), 1


def _note_hidden_types(entries: Entries, key: bytes, collection: Collection, *, now_ms: int) -> None:
    if collection.parts_count() < 2:
        return
    kinds = [kind for code, kind in KINDS.visible.items() if code in collection.parts and collection.parts[code].cells]
    if any(kind.for_reading(collection, now_ms) is not None for kind in kinds[1:]):
        entries.with_hidden_types.append(key)


def _is_marked(collection: Collection) -> bool:
    """Return whether it is a long bitmap."""
    if collection.kind() != records.STRING:
        return False
    part = collection.parts[records.STRING]
    return has_only_pieces(part.cells) and view_of(part).length >= MARKED_BYTES_MIN


def _values_count(record: bytes, now_ms: int) -> int:
    return sum([records.is_visible(sibling, now_ms) for sibling in records.siblings_in(record)])


def _dumped(entries: Entries, key: bytes, record: bytes, *, now_ms: int) -> bytes | None:
    """Return what DUMP returns of a visible record, without the footer. Note in `entries` if that leaves out a type.

    It is empty if all fields have expired, and None for a long bitmap or filter.
    """
    if not records.is_collection(record):
        return dump_string(records.value_of(record, now_ms) or b"")
    kind, collection = KINDS.visible[records.kind_of(record)], open_record(record)
    if kind.bits_bytes(collection) >= MARKED_BYTES_MIN:
        return None
    _note_hidden_types(entries, key, collection, now_ms=now_ms)
    part = kind.for_reading(collection, now_ms)
    return b"" if part is None else kind.dump(part, collection.context)
