"""The rows that a freeze writes to RocksDB for large collections, and for keys that used to hold one. Pure.

From format 8 on, a large collection is written as a root row plus its changed sections and pages (`paged_rows`).
Earlier formats have one row for each section (`section_rows`). When the collection is deleted or becomes small, the
freeze deletes those rows.
"""

from __future__ import annotations

from collections.abc import Iterator

from respkv.datatypes.collection import Collection
from respkv.storage.freeze import Row, in_tables
from respkv.storage.open_collections import OpenCollections
from respkv.storage.paged_rows import NextRoot, is_root
from respkv.storage.section_rows import delete_sections, write_sections
from respkv.versions.records import ABSENT


def begin_freeze(elements: OpenCollections) -> list[bytes]:
    """Return the keys that the freeze has to write, although they may not be dirty."""
    keys = [key for key in elements.stored.unstored if key in elements.stored.roots or elements.is_divided(key)]
    elements.stored.unstored, elements.stored.has_dropped_root = {}, False
    return keys


def has_rows_to_delete(elements: OpenCollections) -> bool:
    return elements.stored.has_dropped_root or elements.dropped_rows.has_work()


def section_rows(
    elements: OpenCollections, partition: int, key: bytes, record: bytes | None, *, flush_stamp: bytes
) -> Iterator[Row] | None:
    """Return the rows for a key that holds or used to hold a large collection, or None for any other key.

    `record` is the key's record in memory, or None if the key is only on disk. Begin to iterate in the same turn.
    """
    collection = elements.view().get(key)
    if not record or collection is None or not collection.is_divided():
        if key in elements.stored.rows or key in elements.stored.roots:
            return _without_sections(elements, in_tables(partition), key, record, flush_stamp=flush_stamp)
        return None
    if elements.stored.is_paging:
        return _with_root(elements, in_tables(partition), key, collection)
    elements.measure(key, collection, 0)
    return write_sections(in_tables(partition), key, collection, elements.stored.rows.setdefault(key, set()))


def _with_root(elements: OpenCollections, partition: int, key: bytes, collection: Collection) -> Iterator[Row]:
    old = elements.cache.row(partition, key) if key in elements.stored.roots else None
    root = NextRoot(collection, elements.cache, number=elements.dropped_rows.next_number)
    elements.stored.roots.add(key)
    elements.stored.unstored.pop(key, None)
    elements.measure(key, collection, 0)
    yield from elements.dropped_rows.replace_root((partition, key, None), old=old, root=root)
    yield from delete_sections(partition, key, elements.stored.rows.pop(key, set()))


def _without_sections(
    elements: OpenCollections, partition: int, key: bytes, record: bytes | None, *, flush_stamp: bytes
) -> Iterator[Row]:
    old = elements.cache.row(partition, key) if key in elements.stored.roots else None
    elements.stored.roots.discard(key)
    if elements.is_open(key):
        for part in elements.view()[key].parts.values():
            if part.is_divided():
                part.forget_orders()
    row = partition, key, elements.whole(key, record or ABSENT) or None
    if old is not None and is_root(old) and (record is not None or old < flush_stamp):
        yield from elements.dropped_rows.replace_root(row, old=old, root=None)
    elif record is not None:
        yield row
    yield from delete_sections(partition, key, elements.stored.rows.pop(key, set()))
