"""A segment is a small index of its own. Its size bounds the time of a query step, and of resizing an array.

A `Segment` stores documents as rows, with columns for their fields. A `View` is the snapshot of a segment that one
query reads.

Rule 1: Rows are only appended. A changed document gets a new row, and the old row keeps its values and is stamped dead.
So a query that remembers the number of rows and the stamp sees a snapshot, however long it runs.
Rule 2: No numpy view of an `array` may be held across a yield, because the array cannot grow while the view exists.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from respkv.search.columns import Mask, NumberColumn, TagColumn, TextColumn
from respkv.search.definitions import GEO, NUMERIC, TAG, TEXT, Definition, Field
from respkv.search.documents import Values, Vectors
from respkv.search.effort import Effort, Sliced
from respkv.search.place_column import PlaceColumn
from respkv.search.vectors import Rows, VectorColumn
from respkv.search.words import words_by_piece, words_of

ROWS_MAX = 16_384
SEARCHABLE_BYTES_MAX: Final = 10 << 20
"""The limit on a segment's postings, numbers and places. It bounds the terms of a field, and a term's entries."""
TEXT_BYTES_AT_ONCE = 8192
"""The words of a document with more text are indexed later, in pieces of this size."""
NEVER: Final = 2**63 - 1

_ROW_BYTES: Final = 300
"""The fixed memory of a row: the objects for key, identity and values, the arrays here, and the entry in `Index`."""
_VALUE_GAP: Final = 100
"""The gap between the word positions of two texts in an array, so that no phrase spans both."""


class Segment:
    """Rows and their columns."""

    def __init__(self, definition: Definition, *, is_led: bool) -> None:
        self.is_led = is_led
        self.keys: list[bytes] = []
        self.identities: list[bytes] = []
        self.values: list[Values] = []
        self.partitions = array("q")
        self.expiries_ms = array("q")
        self.deaths = array("q")
        """For each row, the stamp of the change that replaced or removed it, or NEVER."""
        self.lengths = array("q")
        """The count of words in each row."""
        self._sizes = array("q")
        """The bytes that each row has taken."""
        self.dead_count = 0
        self.dead_bytes = 0
        self.live_by_partition: dict[int, int] = {}
        """The number of live rows in each partition. An entry stays when it reaches 0."""
        self.earliest_expiry_ms = NEVER
        self.vector_bytes = 0
        self.readers = 0
        """The count of running queries that may still look at this segment."""
        self.memory_bytes = 1500 + 400 * len(definition.fields)
        self._searchable_bytes = 0
        self._further_vectors = 0
        """The number of vectors beyond the first in each row. They count as rows, to bound what compaction copies."""
        self._stop_words = definition.stop_words
        self._key_start = b""
        """The common prefix of all keys."""
        self._key_order = array("Q")
        """The eight bytes after the common prefix of each key, so that numpy can break most ties."""
        searchable = [field for field in definition.fields if b"NOINDEX" not in field.flags]
        self.tags = {field: TagColumn(field) for field in searchable if field.kind == TAG}
        self.texts = {field: TextColumn(field, definition.language) for field in searchable if field.kind == TEXT}
        self.places = {field: PlaceColumn() for field in searchable if field.kind == GEO}
        self.numbers = {field: NumberColumn() for field in definition.fields if field.kind == NUMERIC}
        self.vectors = {field: VectorColumn(field.space) for field in definition.fields if field.space}

    @property
    def searchable_bytes(self) -> int:
        return self._searchable_bytes

    @property
    def is_full(self) -> bool:
        return len(self.keys) + self._further_vectors >= ROWS_MAX or self._searchable_bytes >= SEARCHABLE_BYTES_MAX

    def append(
        self, key: bytes, values: Values, vectors: Vectors, *, partition: int, identity: bytes, expires_ms: int
    ) -> Iterator[None] | None:
        """Add a row. For long texts, returns a generator that must finish before any query reads the row."""
        row = len(self.keys)
        if not row or not key.startswith(self._key_start):
            self._shorten_key_start(key)
        self._key_order.append(self._order_of(key))
        self.keys.append(key)
        self.identities.append(identity)
        self.values.append(values)
        self.partitions.append(partition)
        self.expiries_ms.append(expires_ms)
        self.deaths.append(NEVER)
        self.lengths.append(0)
        self._sizes.append(0)
        self.live_by_partition[partition] = self.live_by_partition.get(partition, 0) + 1
        self.earliest_expiry_ms = min(self.earliest_expiry_ms, expires_ms)
        size = text_bytes = 0
        for field, tags in self.tags.items():
            if values[field.position] is not None:
                size += tags.add(row, values[field.position])
        for field, numbers in self.numbers.items():
            size += numbers.add(row, values[field.position])
        for field, places in self.places.items():
            size += places.add(row, values[field.position])
        self._searchable_bytes += size
        for column, vector in zip(self.vectors.values(), vectors, strict=True):
            vector_bytes = column.add(vector)
            self.vector_bytes += vector_bytes
            size += vector_bytes
            if vector is not None and vector.ndim > 1:
                self._further_vectors += len(vector) - 1
        self._grow(row, size + _ROW_BYTES + len(key) + len(identity) + _size_of(values))
        for field in self.texts:
            value = values[field.position]
            if value is not None:
                text_bytes += len(value) if type(value) is bytes else _size_of(value)
        if text_bytes > TEXT_BYTES_AT_ONCE:
            self._searchable_bytes += 2 * text_bytes
            return self._add_long_texts(row, reserved_bytes=2 * text_bytes)
        for field in self.texts:
            value = values[field.position]
            if value is not None:
                position = 0
                for text in (value,) if type(value) is bytes else value:
                    position += self._add_text(row, field, text, position) + _VALUE_GAP
        return None

    def renew(self, row: int, *, identity: bytes, expires_ms: int) -> None:
        """Note a change that has left all indexed values as they were."""
        self.identities[row] = identity
        self.expiries_ms[row] = expires_ms
        self.earliest_expiry_ms = min(self.earliest_expiry_ms, expires_ms)

    def kill(self, row: int, stamp: int) -> None:
        self.deaths[row] = stamp
        self.dead_count += 1
        self.dead_bytes += self._sizes[row]
        self.live_by_partition[self.partitions[row]] -= 1

    def vectors_of(self, row: int) -> Vectors:
        return [column.get(row) for column in self.vectors.values()]

    def key_order(self, rows: Rows) -> NDArray[np.uint64]:
        """Return a number for each row that sorts like its key. Different keys may have the same number."""
        return np.frombuffer(self._key_order, np.uint64)[rows]

    def release(self) -> Iterator[None]:
        """Free the memory in slices. No query may use the segment any more."""
        columns: list[TagColumn | TextColumn] = [*self.tags.values(), *self.texts.values()]
        for column in columns:
            while column.postings.release():
                yield
        for vectors in self.vectors.values():
            while vectors.release():
                yield
        while self.values:
            del self.values[-1024:], self.keys[-1024:], self.identities[-1024:]
            yield

    def _add_text(self, row: int, field: Field, text: bytes, position: int) -> int:
        words = words_of(text, self._stop_words) if text else [b""] * (b"INDEXEMPTY" in field.flags)
        return self._add_words(row, field, words, position)

    def _add_words(self, row: int, field: Field, words: list[bytes], position: int) -> int:
        size = self.texts[field].add(row, words, position)
        self._searchable_bytes += size
        self._grow(row, size)
        self.lengths[row] += len(words)
        return len(words)

    def _grow(self, row: int, size: int) -> None:
        self._sizes[row] += size
        self.memory_bytes += size
        if self.deaths[row] != NEVER:
            self.dead_bytes += size

    def _add_long_texts(self, row: int, *, reserved_bytes: int) -> Iterator[None]:
        effort = Effort()
        for field in self.texts:
            value, position = self.values[row][field.position], 0
            for text in (value,) if type(value) is bytes else value or ():
                if not text:
                    position += self._add_text(row, field, text, position)
                for piece, words in words_by_piece(text, TEXT_BYTES_AT_ONCE, self._stop_words):
                    position += self._add_words(row, field, words, position)
                    if effort.spend(3000 + 250 * len(piece)):
                        yield
                position += _VALUE_GAP
        self._searchable_bytes -= reserved_bytes

    def _order_of(self, key: bytes) -> int:
        start = len(self._key_start)
        return int.from_bytes(key[start : start + 8].ljust(8, b"\0"))

    def _shorten_key_start(self, key: bytes) -> None:
        old = self._key_start if self.keys else key[:256]
        length = next((place for place in range(len(old)) if old[place : place + 1] != key[place : place + 1]), 256)
        self._key_start, lost = old[:length], old[length : length + 8]
        if self.keys:
            # The bytes that are no longer in the common prefix move to the front of each number.
            order = np.frombuffer(self._key_order, np.uint64)
            order >>= np.uint64(4 * len(lost))
            order >>= np.uint64(4 * len(lost))
            order |= np.uint64(int.from_bytes(lost.ljust(8, b"\0")))


def _size_of(values: tuple[Any, ...]) -> int:
    size = 8 * len(values)
    for value in values:
        if type(value) is bytes:
            size += 40 + len(value)
        elif type(value) is float:
            size += 32
        elif type(value) is tuple:
            size += 48 + _size_of(value)
    return size


@lru_cache(maxsize=64)
def _flags_of(partitions: frozenset[int]) -> Mask:
    """Return a flag for each partition. The last one is false, and stands for all higher partitions."""
    flags = np.zeros(max(partitions, default=0) + 2, np.bool_)
    flags[list(partitions)] = True
    return flags


class View:
    """A segment as one query sees it."""

    __slots__ = ("_now_ms", "_partitions", "_stamp", "count", "segment", "similar_words")

    def __init__(self, segment: Segment, *, stamp: int, partitions: frozenset[int], now_ms: int) -> None:
        self.segment = segment
        self.count = len(segment.keys)
        self.similar_words: dict[tuple[Field, bytes, int], list[bytes]] = {}
        """The terms that a fuzzy word has matched, by field, word and distance, so that scoring needs no new scan."""
        self._stamp = stamp
        self._partitions = partitions
        self._now_ms = now_ms

    @property
    def is_wanted(self) -> bool:
        return not self._partitions.isdisjoint(self.segment.live_by_partition)

    def current(self, rows: Rows) -> Rows:
        """Return the rows that are neither dead nor expired."""
        segment = self.segment
        if segment.dead_count:
            rows = rows[np.frombuffer(segment.deaths, np.int64)[rows] > self._stamp]
        if segment.earliest_expiry_ms <= self._now_ms:
            rows = rows[np.frombuffer(segment.expiries_ms, np.int64)[rows] > self._now_ms]
        return rows

    def visible(self, rows: Rows) -> Rows:
        """Return the rows that are current, and in the partitions of the query."""
        if not self._partitions.issuperset(self.segment.live_by_partition):
            partitions = np.frombuffer(self.segment.partitions, np.int64)[rows]
            rows = rows[_flags_of(self._partitions).take(partitions, mode="clip")]
        return self.current(rows)

    def mask_of(self, rows: NDArray[np.int64]) -> Mask:
        """Turn rows into a mask. They may be repeated, or newer than the view."""
        mask = np.zeros(len(self.segment.keys), np.bool_)
        mask[rows] = True
        return mask[: self.count]

    def missing(self, field: Field, effort: Effort) -> Sliced[Mask]:
        position = field.position
        if effort.spend(100 * self.count):
            yield
        return np.array([values[position] is None for values in self.segment.values[: self.count]], np.bool_)
