"""Large collections in runs and shares, from format 8 on. Their cells stay in files. Pure.

A *track* is the cells of one type, or the removals that a copy remembers for that type. The row of a large key is a
root of the base (see `storage.paged_rows`), or an *outline*, which lists the *ranges* of each track in a file:

    outline  the identity | `OUTLINE_MARK` | the number of a file (u16) | `Listing` in msgpack
    range    some cells of one track in msgpack, compressed like a block

File 0 is the file in which the outline was written: the scratch file, or a share. A cut numbers its shares from 1.

Rule: The identity in an outline does not say when fields or members expire, because that would need the order of all
deadlines. So a key can look visible although all its elements have expired. Only dumping it tells.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import BinaryIO, Final

import msgspec

from respkv.backup import range_merge
from respkv.backup.range_merge import Copy, RangeMerge, Slice, copy_of, slices_of, versions_of
from respkv.backup.rows import compressed, decompressed, merge_records
from respkv.datatypes.collection import Collection, identity_of, open_record, without_flushed
from respkv.datatypes.elements.causal_context import context_of
from respkv.datatypes.elements.cells import Cell
from respkv.datatypes.elements.receipts import RECEIPTS
from respkv.datatypes.elements.sections import Cells, Section, bytes_in
from respkv.datatypes.json.cells import CONTENTS
from respkv.datatypes.kinds.table import KINDS, first_kind
from respkv.errors import DamageError
from respkv.storage.paged_rows import ROOT_MARK, cells_bytes, open_root, whole_record
from respkv.storage.section_cache import ReadRow, SectionCache
from respkv.versions.records import (
    ABSENT,
    COLLECTION,
    COLLECTION_HEADER_BYTES,
    EXPIRY_AT,
    FORM_AT,
    INTERVALS_COUNT_AT,
    TOMBSTONE,
    VERSION_BYTES,
    context_end,
    floor_of,
    flushed_floor,
    has_collection_expiry,
    identity,
    is_collection,
)

WHOLE_BYTES_MAX = 1 << 20
"""A collection up to this length is an ordinary row. It is not `Final`, because tests change it."""
OPEN_BYTES_MAX: Final = 2 << 20
"""How much memory the ranges of one track may take while a collection is read."""
_READ_IN_ANY_ORDER: Final = (RECEIPTS, CONTENTS)
"""The tracks whose ranges stay in memory once they were read. Otherwise each look-up of a cell could read a range.
`RECEIPTS_MAX` limits receipts, and a JSON document is decoded as a whole anyway."""
OUTLINE_MARK: Final = 0xC0
"""The byte behind the identity. The elements of an ordinary record never begin with it."""
_HEAD: Final = struct.Struct(">BH")

Range = tuple[bytes, int, int, int, int]
"""The place at which it begins, the number of its cells, their packed bytes, and its offset and size in the file."""
Listing = dict[int, list[Range]]
"""The ranges of each track that has cells."""
ReadRange = Callable[[int, int, int], bytes]
"""Takes the number of a file, an offset and a size."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_listing: Final = msgspec.msgpack.Decoder(Listing).decode


def _mark_of(record: bytes) -> int:
    if len(record) <= COLLECTION_HEADER_BYTES or record[FORM_AT] != COLLECTION:
        return 0
    end = context_end(record)
    return record[end] if end < len(record) else 0


def is_large(record: bytes) -> bool:
    """Return whether a row is a root or an outline."""
    return _mark_of(record) in {OUTLINE_MARK, ROOT_MARK}


def large_among(records: list[bytes]) -> list[int]:
    """Return the indexes of the large rows."""
    return [index for index, record in enumerate(records) if _mark_of(record) in {OUTLINE_MARK, ROOT_MARK}]


def in_file(record: bytes, number: int) -> bytes:
    """Return a row of a share. In an outline, the number of the file becomes the one that the cut gave the share."""
    if _mark_of(record) != OUTLINE_MARK:
        return record
    end = context_end(record)
    return b"".join([record[:end], _HEAD.pack(OUTLINE_MARK, number), record[end + _HEAD.size :]])


def _outline(head: bytes, listing: Listing) -> bytes:
    return b"".join([head, _HEAD.pack(OUTLINE_MARK, 0), _encode(listing)])


def _listing_in(outline: bytes) -> tuple[int, Listing]:
    """Return the number of the file, and the ranges in it."""
    end = context_end(outline)
    try:
        return _HEAD.unpack_from(outline, end)[1], _decode_listing(outline[end + _HEAD.size :])
    except (msgspec.DecodeError, struct.error) as error:
        raise DamageError(f"the row of a large collection cannot be read: {error}") from None


def append(file: BinaryIO, data: bytes) -> tuple[int, int]:
    """Write at the end of a file. Returns the offset and the size."""
    return file.seek(0, 2), file.write(data)


def _write_ranges(file: BinaryIO, slices: Iterable[Slice]) -> Listing:
    """Join the slices of each track into ranges, and append these to a file."""
    listing: Listing = {}
    waiting: dict[int, tuple[bytes, dict[bytes, Cell], int]] = {}

    def write(track: int) -> None:
        start, cells, size = waiting.pop(track)
        listing.setdefault(track, []).append((start, len(cells), size, *append(file, compressed(_encode(cells)))))

    for each in slices:
        if each.cells:
            start, cells, size = waiting.get(each.track, (each.start, {}, 0))
            cells |= each.cells
            waiting[each.track] = start, cells, size + bytes_in(each.cells)
            if waiting[each.track][2] >= range_merge.RANGE_BYTES:
                write(each.track)
    for track in list(waiting):
        write(track)
    return listing


def _identity(head: Collection, listing: Listing) -> bytes:
    return identity_of(head.context, head.expiry, first_kind(listing))


def _covers(record: bytes, other: bytes) -> bool:
    """Return whether merging `other` would not change `record`, as far as the identities tell."""
    return (
        is_collection(record)
        and is_collection(other)
        and has_collection_expiry(other, record[EXPIRY_AT:INTERVALS_COUNT_AT])
        and context_of(other).is_within(context_of(record))
    )


def _no_row(_partition: int, _key: bytes) -> bytes | None:
    return None


def _no_range(_number: int, _offset: int, _size: int) -> bytes:
    raise DamageError("the row of a large collection refers to an unknown file")


class LargeRows:
    """Merges, copies and opens rows of any size. Its methods raise DamageError, and what reading and writing raise."""

    def __init__(
        self,
        scratch: BinaryIO,
        *,
        read_row: ReadRow = _no_row,
        read_range: ReadRange = _no_range,
        on_work: Callable[[], object] = lambda: None,
        keeps_whole: bool = False,
    ) -> None:
        """`read_row` reads the base, and `read_range` the shares. `on_work` is called for each read of `scratch`.

        With `keeps_whole`, no method returns an outline or a root.
        """
        self.scratch = scratch
        self._read_row = read_row
        self._read_range = read_range
        self._on_work = on_work
        self._keeps_whole = keeps_whole

    def is_long(self, size: int) -> bool:
        """Return whether a collection with this many bytes stays in a file."""
        return size > WHOLE_BYTES_MAX and not self._keeps_whole

    def from_root(self, root: bytes) -> bytes:
        """Return the row for a root of the base."""
        return root if self.is_long(cells_bytes(root)) else whole_record(root, self._read_row)

    def from_collection(self, collection: Collection) -> bytes:
        """Return the row for a collection in memory."""
        size = collection.packed_bytes() + sum([len(name) + VERSION_BYTES for _, name in collection.gone])
        if not self.is_long(size):
            return collection.pack()
        collection.forget_seen_removals()
        listing = _write_ranges(self.scratch, slices_of(copy_of(collection)))
        return _outline(_identity(collection, listing), listing)

    def merge(self, first: bytes, others: list[bytes]) -> bytes:
        """Do what `rows.merge_records` does. If one copy has seen all that the others have, no range is read."""
        records = [first, *others]
        is_long = self.is_long(sum(map(len, records))) and any(map(is_collection, records))
        if not is_long and not any(map(is_large, records)):
            return merge_records(first, others)
        latest = first
        for other in others:
            latest = latest if _covers(latest, other) else other
        if all(_covers(latest, other) for other in records):
            return latest
        merged = RangeMerge([self._copy_in(record) for record in records])
        listing = _write_ranges(self.scratch, merged.slices())
        outline = _outline(_identity(merged.head, listing), listing)
        is_long = self.is_long(sum([each[2] for ranges in listing.values() for each in ranges]))
        return outline if is_long else self.whole(outline)

    def without_flushed(self, record: bytes, flush_stamp: bytes) -> bytes:
        """Do what `collection.without_flushed` does."""
        if record < flush_stamp or not is_large(record):
            return without_flushed(record, flush_stamp)
        if not flush_stamp or floor_of(record) >= flushed_floor(flush_stamp):
            return record
        left = self.merge(record, [flushed_floor(flush_stamp) + bytes((TOMBSTONE, 0))])
        return left if left >= flush_stamp else ABSENT

    def copy_to(self, share: BinaryIO, record: bytes) -> bytes:
        """Append the ranges of a large row to a share, and return its outline there."""
        if _mark_of(record) == ROOT_MARK:
            copy = self._copy_in(record)
            listing = _write_ranges(share, slices_of(copy))
            return _outline(_identity(copy.head, listing), listing)
        number, listing = _listing_in(record)
        for ranges in listing.values():
            ranges[:] = [(*each[:3], *append(share, self._read(number, each))) for each in ranges]
        return _outline(identity(record), listing)

    def open(self, record: bytes) -> Collection:
        """Return the collection of any row, only for reading. It lacks `gone`, and loads its ranges lazily."""
        return _with_parts(self._copy_in(record))

    def whole(self, record: bytes) -> bytes:
        """Return the ordinary record of a large row, however long that is."""
        copy = self._copy_in(record)
        collection = _with_parts(copy)
        for track, cells in copy.tracks.items():
            if track < 0:
                collection.gone |= {(-track, name): versions_of(joined) for name, joined in cells.items()}
        return collection.pack()

    def _read(self, number: int, each: Range) -> bytes:
        offset, size = each[3:]
        if number:
            return self._read_range(number, offset, size)
        self._on_work()
        self.scratch.seek(offset)
        return self.scratch.read(size)

    def _copy_in(self, record: bytes) -> Copy:
        mark = _mark_of(record)
        if mark == ROOT_MARK:
            return copy_of(open_root(record, _cache(self._read_row, bytes_max=OPEN_BYTES_MAX)))
        if mark != OUTLINE_MARK:
            return copy_of(open_record(record))
        number, listing = _listing_in(record)
        head = open_record(identity(record) + _encode(({}, [])))
        return Copy(head, {track: self._cells_in(number, track, ranges) for track, ranges in listing.items()})

    def _cells_in(self, number: int, track: int, ranges: list[Range]) -> Cells:
        """Return cells with a section for each range."""
        if abs(track) not in KINDS.all or not ranges:
            raise DamageError("the row of a large collection lists an unknown or empty type")
        cache = _cache(
            lambda _, row: decompressed(self._read(number, ranges[int.from_bytes(row)])),
            bytes_max=0 if track in _READ_IN_ANY_ORDER else OPEN_BYTES_MAX,
        )
        sections = [(each[0], Section()) for each in ranges]
        for row, (_, section) in enumerate(sections):
            section.refer_to((row, ranges[row][1], ranges[row][2], 0, 0, 0), cache)
        cells = Cells(is_ordered=abs(track) in KINDS.ordered)
        cells.fill(sections)
        return cells


def _with_parts(copy: Copy) -> Collection:
    collection = copy.head
    collection.parts = {kind: KINDS.all[kind].new_part(cells) for kind, cells in copy.tracks.items() if kind > 0}
    collection.link_parts()
    return collection


def _cache(read: ReadRow, *, bytes_max: int) -> SectionCache:
    cache = SectionCache()
    cache.connect(read)
    cache.end_turn(bytes_max=bytes_max, is_behind=False)
    return cache
