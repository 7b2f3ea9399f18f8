"""The layout of large collections in the tables (RocksDB), from format 8 on. Pure.

A large collection is a copy-on-write tree of rows. The root lists pages. A page lists sections, which hold cells, or
blocks, which hold members in sorted order. Pages, sections and blocks are all called *units*.

    partition, key              the *root*: the identity, `ROOT_MARK`, its number, the length of all cells, and a
                                `Root`, which lists the pages
    UNITS_PARTITION, number     a page, which lists sections or blocks; a section; or a block of an order

A freeze writes the changed units under new numbers, then the root, and then deletes the rows that only the old root
had. After a crash the tables hold a prefix of all writes, so they always have one complete state of the collection.
`dropped_rows` removes what a crash has left over.

Rule 1: A row number is never reused, not even after a crash.
Rule 2: The old root in the tables determines which rows to delete. So code that finds a root when it loads a key must
call `StoredCollections.note_root`, and only a freeze may write or delete that key's row.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import msgspec

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements.directory import Directory, SharedDirectory
from respkv.datatypes.elements.units import Summary, Unit, rows_in_page
from respkv.datatypes.kinds.table import new_part
from respkv.storage.freeze import UNITS_PARTITION, Row
from respkv.storage.row_keys import number_key
from respkv.storage.section_cache import ReadRow, SectionCache
from respkv.versions.records import COLLECTION_HEADER_BYTES, context_end, is_collection, stamp_at

ROOT_MARK: Final = 0xC1
"""MessagePack never uses this byte, so no reader can take a root for the elements of a small collection."""
_HEAD: Final = struct.Struct(">BQQ")

Listing = tuple[bytes, list[bytes], list[Summary]]
"""One directory as stored in a root. Divided: (b"", its bounds, the summaries of its pages). Not divided: (its only
unit, packed; no bounds; the summary of that unit)."""
Root = tuple[dict[int, tuple[list[Listing], bytes]], list[tuple[int, bytes, bytes]]]
"""For each type, its `Part.directories` and the state of its orders; then the removals that arrived before their
elements (`Collection.removed_early`)."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Root).decode


def is_root(record: bytes) -> bool:
    """Return whether a row is the root of a large collection."""
    if len(record) <= COLLECTION_HEADER_BYTES or not is_collection(record):
        return False
    return len(record) > context_end(record) and record[context_end(record)] == ROOT_MARK


def root_number(record: bytes | None) -> int:
    """Return the unique number of a root, or 0 if the row is not a root. Its new units have the following numbers."""
    return stamp_at(record, context_end(record) + 1) if record is not None and is_root(record) else 0


def cells_bytes(root: bytes) -> int:
    """Return the packed size of all cells of a root's collection (`Collection.packed_bytes`)."""
    return stamp_at(root, context_end(root) + 9)


def cells_count(root: bytes, kind: int) -> int:
    """Return how many cells of one type a root has."""
    parts = _body(root)[0]
    return sum([summary[1] for summary in parts[kind][0][0][2]]) if kind in parts else 0


def _body(root: bytes) -> Root:
    body: Root = _decode(root[context_end(root) + _HEAD.size :])
    return body


def page_rows(root: bytes) -> list[int]:
    """Return the numbers of all pages of a root."""
    listings = [listing for each, _ in _body(root)[0].values() for listing in each]
    return [summary[0] for only, _, summaries in listings if not only for summary in summaries]


def rows_below(page: int, read: ReadRow) -> list[int]:
    """Return the numbers of the units that a page lists, or nothing if the tables lack it."""
    packed = read(UNITS_PARTITION, number_key(page))
    return [] if packed is None else rows_in_page(packed)


def open_root(root: bytes, cache: SectionCache) -> Collection:
    """Return the collection of a root. It reads its pages and sections through the cache when it needs them."""
    parts, gone = _body(root)
    collection = open_record(root[: context_end(root)] + _encode(({}, gone)))
    for kind, (listings, _) in parts.items():
        part = collection.parts[kind] = new_part(kind)
        _restore(part.cells, listings[0], cache)
    collection.link_parts()
    for kind, (listings, state) in parts.items():
        if len(listings) > 1 or state:
            collection.parts[kind].restore_orders(state)
            for order, listing in zip(collection.parts[kind].directories()[1:], listings[1:], strict=True):
                _restore(order, listing, cache)
    return collection


def whole_record(root: bytes, read: ReadRow) -> bytes:
    """Return the record of a root with all elements, however many there are."""
    cache = SectionCache()
    cache.connect(read)
    return open_root(root, cache).pack()


def _restore(directory: Directory, listing: Listing, cache: SectionCache) -> None:
    only, bounds, summaries = listing
    if only:
        unit = directory.unit_class()()
        unit.unpack(only)
        unit.count, unit.packed_bytes = summaries[0][1], summaries[0][2]
        directory.fill_with([], [unit])
    else:
        directory.refer_to(bounds, summaries, cache)


class NextRoot:
    """A snapshot of a large collection for a freeze to write. The collection may change while its rows are written."""

    def __init__(self, collection: Collection, cache: SectionCache, *, number: int) -> None:
        """The units that are not stored yet get the numbers after `number`."""
        self.number = number
        self._identity = collection.identity()
        self._gone = collection.removed_early()
        self._cells_bytes = collection.packed_bytes()
        self._parts: dict[int, tuple[list[tuple[Unit | None, SharedDirectory]], bytes]] = {}
        self.new_units: list[Unit] = []
        self.pages: set[int] = set()
        """The numbers of all pages."""
        self.kept: set[int] = set()
        """The numbers of the unchanged units that new pages still list."""
        for kind, part in collection.parts.items():
            shared = [(directory.only, directory.share()) for directory in part.directories()]
            self._parts[kind] = shared, part.pack_order_state()
            for only, directory in shared:
                if only is None:
                    self._number_units(directory, cache)

    def _number_units(self, directory: SharedDirectory, cache: SectionCache) -> None:
        for page in directory.pages:
            if not page.is_stored:
                for unit in [*page.units, page]:
                    if unit.is_stored:
                        self.kept.add(unit.row)
                    else:
                        self.new_units.append(unit)
                        cache.take_over(unit, self.number + len(self.new_units))
            self.pages.add(page.row)

    def unit_rows(self) -> Iterator[Row]:
        for unit in self.new_units:
            unit.summarize()
            yield UNITS_PARTITION, number_key(unit.row), unit.pack()

    def record(self) -> bytes:
        """Return the root. Call it after `unit_rows`, which has computed the digests in small steps."""
        parts = {
            kind: ([_listing(only, directory) for only, directory in shared], state)
            for kind, (shared, state) in self._parts.items()
        }
        head = _HEAD.pack(ROOT_MARK, self.number, self._cells_bytes)
        return b"".join([self._identity, head, _encode((parts, self._gone))])


def _listing(only: Unit | None, directory: SharedDirectory) -> Listing:
    if only is None:
        return b"", directory.bounds, [page.summary() for page in directory.pages]
    return only.pack(), [], [(0, only.count, only.packed_bytes, 0, 0, 0)]
