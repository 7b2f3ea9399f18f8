"""The index of one node: its documents in segments.

`Index` adds and removes documents, and compacts its segments. Queries run in *slices* of a few milliseconds, so the
index can change while a query is running.

Rule 1: A query sees a snapshot of the index from its first slice. Changes and compaction between its slices only append
rows and mark old rows dead, and a segment is not freed while a query uses it.
Rule 2: Only generators may do work that grows with the size of the index. That is why the keys are spread over several
dictionaries: resizing a large one takes long.

Compaction moves the live rows of a segment to the open segment, like new documents. It also keeps the rows of the
partitions that this node leads in separate segments, so that a typical query scans whole blocks of vectors and skips
the other segments.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

import numpy as np

from respkv.datatypes.json.selectors import Search as Walk
from respkv.search import aggregation, ranking, tag_values
from respkv.search.definitions import Definition, Field
from respkv.search.documents import Source, UnfitDocumentError, Values, Vectors, are_same, extract
from respkv.search.effort import Effort, Sliced
from respkv.search.query_tree import Search
from respkv.search.requests import Aggregation
from respkv.search.results import HITS_MAX, SPARE_MAX, Found, Partial, Statistics, Usage
from respkv.search.segments import NEVER, Segment, View

DEAD_ROWS_MIN = 64
"""A segment with fewer dead rows is compacted only if it is large, or has no live ones."""
_LARGE_BYTES: Final = 1 << 20
_EAGER_PARTS: Final = 16
_ROW_BITS: Final = 16
_ROW_MASK: Final = (1 << _ROW_BITS) - 1
_SHARD_MASK: Final = 31


class Index:
    """The documents of one definition."""

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.memory_bytes = 4000
        self.reclaimable_bytes = 0
        """The part of `memory_bytes` that dead rows hold. An eager `tidy` brings it below a sixteenth."""
        self._places: list[dict[bytes, int]] = [{} for _ in range(_SHARD_MASK + 1)]
        """For each key, the number of its segment and its row."""
        self._count = 0
        self._greatest_count = 0
        """The peak of `_count` since the dictionaries were last copied. Python's dictionaries do not shrink."""
        self._sparse_shards: list[int] = []
        self._segments: dict[int, Segment] = {}
        self._last_number = 0
        self._open: dict[bool, int] = {}
        """The segments that take new rows: for the partitions that this node leads (True), and for the others."""
        self._led: frozenset[int] | None = None
        self._stamp = 0
        self._unfinished: deque[tuple[Segment, Iterator[None]]] = deque()
        """Long texts whose words are not all indexed."""
        self._finished_count = 0
        self._suspects: dict[int, None] = {}
        """Segments that may need compaction."""
        self._compaction: tuple[int, int] | None = None
        """The segment whose rows are being moved, and its next row."""
        self._retired: deque[tuple[Segment, Iterator[None]]] = deque()
        self._compactions = 0
        self.path_steps = 0
        """The work of the JSON paths of all documents so far. A regular expression can make a short document costly."""
        self._collected_bytes = 0
        self._failures: dict[int, int] = {}
        self._last_failure = (b"", b"")

    def __len__(self) -> int:
        return self._count

    def __contains__(self, key: bytes) -> bool:
        return key in self._places[hash(key) & _SHARD_MASK]

    def put(self, key: bytes, source: Source, *, partition: int, identity: bytes, expires_ms: int) -> str:
        """Add or replace a document. `expires_ms` 0 is never.

        A document that cannot be indexed is removed, and counted as a failure. Returns the reason, or an empty string
        on success.
        """
        walk = Walk() if self.definition.is_json else None
        try:
            values, vectors = extract(self.definition, source, walk)
        except UnfitDocumentError as error:
            self._failures[partition] = self._failures.get(partition, 0) + 1
            self._last_failure = str(error).encode("utf-8", "surrogateescape"), key[:1024]
            self.remove(key)
            return str(error)
        finally:
            self.path_steps += walk.steps_spent if walk else 0
        expires_ms = min(expires_ms or NEVER, NEVER)
        places = self._places[hash(key) & _SHARD_MASK]
        place = places.get(key)
        if place is not None:
            segment, row = self._segments[place >> _ROW_BITS], place & _ROW_MASK
            if (
                segment.partitions[row] == partition
                and are_same(segment.values[row], values)
                and all(
                    old is None or new is None or old.tobytes() == new.tobytes()
                    for old, new in zip(segment.vectors_of(row), vectors, strict=True)
                )
            ):
                segment.renew(row, identity=identity, expires_ms=expires_ms)
                return ""
            # Otherwise the dictionary would keep its own copy of the key.
            self._kill(places.pop(key))
        self._append(key, values, vectors, partition=partition, identity=identity, expires_ms=expires_ms)
        return ""

    def remove(self, key: bytes) -> None:
        place = self._places[hash(key) & _SHARD_MASK].pop(key, None)
        if place is not None:
            self._kill(place)
            if 2 * self._count + DEAD_ROWS_MIN < self._greatest_count:
                self._greatest_count, self._sparse_shards = self._count, list(range(_SHARD_MASK + 1))

    def lead(self, partitions: Iterable[int]) -> None:
        """Set the partitions that this node leads, which most queries ask for. `tidy` then groups their rows."""
        led = frozenset(partitions)
        if led != self._led:
            self._led = led
            self._suspects = dict.fromkeys(self._segments)

    @property
    def lasting_bytes(self) -> int:
        """`memory_bytes` as it will be after the running compaction. Until then, moved rows exist twice."""
        leaving = sum([segment.memory_bytes for segment, _ in self._retired])
        if self._compaction:
            leaving += self._segments[self._compaction[0]].dead_bytes
        return self.memory_bytes - leaving

    @property
    def needs_tidy(self) -> bool:
        """Whether `tidy` has work. This also becomes true when the last query on a compacted segment ends."""
        can_release = bool(self._retired) and not self._retired[0][0].readers
        return can_release or bool(self._unfinished or self._suspects or self._compaction or self._sparse_shards)

    def tidy(self, *, eagerly: bool = False) -> bool:
        """Do one slice of background work. Returns whether more is left.

        Usually a segment is compacted when half of it is dead. `eagerly` is for a node that is short of memory: then a
        sixteenth is enough, which costs up to fifteen moved rows for each dead one.
        """
        if self._unfinished:
            self._index_long_texts()
        elif self._retired and not self._retired[0][0].readers:
            self._release()
        elif self._sparse_shards:
            shard = self._sparse_shards.pop()
            self._places[shard] = dict(self._places[shard])
        else:
            while self._compaction is None and self._suspects:
                self._consider(self._suspects.popitem()[0])
            if self._compaction:
                self._move_rows(*self._compaction)
        if eagerly and self._compaction is None and self._segments:
            number, segment = max(self._segments.items(), key=lambda item: item[1].dead_bytes / item[1].memory_bytes)
            if _EAGER_PARTS * segment.dead_bytes >= segment.memory_bytes:
                self._close(number, is_compacted=True)
        return self.needs_tidy

    def clear(self) -> Iterator[None]:
        """Free the memory in slices. Afterwards the index can only be thrown away."""
        for places in self._places:
            places.clear()
            yield
        for segment in [*self._segments.values(), *(segment for segment, _ in self._retired)]:
            if not segment.readers:
                yield from segment.release()

    def statistics(self, partitions: frozenset[int], now_ms: int) -> Statistics:
        failures = sum(count for partition, count in self._failures.items() if partition in partitions)
        statistics = Statistics(0, 0, 0, self.memory_bytes, failures, *self._last_failure, self._usage())
        with self._views(partitions, now_ms=now_ms) as views:
            for view in views:
                statistics.terms += sum(len(column.postings.lists) for column in view.segment.texts.values())
                if view.is_wanted:
                    rows = view.visible(np.arange(view.count))
                    statistics.documents += len(rows)
                    statistics.words += int(np.frombuffer(view.segment.lengths, np.int64)[rows].sum())
        return statistics

    def find(self, search: Search, *, partitions: frozenset[int], now_ms: int, count: int) -> Sliced[Found]:
        """Count the matches in some partitions, and return the best `count` of them."""
        with self._views(partitions, now_ms=now_ms) as views:
            if self._unfinished:
                yield from self._catch_up()
            return (yield from ranking.find(search, views, min(count, HITS_MAX + SPARE_MAX)))

    def reduce(self, request: Aggregation, *, partitions: frozenset[int], now_ms: int) -> Sliced[Partial]:
        """Return this node's partial result of an aggregation that needs no documents."""
        with self._views(partitions, now_ms=now_ms) as views:
            yield from self._catch_up()
            return (yield from aggregation.reduce(request, views))

    def tags(self, field: Field, *, partitions: frozenset[int], now_ms: int) -> Sliced[list[bytes]]:
        """Return the distinct tags of a field in some partitions."""
        with self._views(partitions, now_ms=now_ms) as views:
            return (yield from tag_values.tags_in(views, field))

    @contextmanager
    def _views(self, partitions: frozenset[int], *, now_ms: int) -> Iterator[list[View]]:
        stamp = self._stamp
        views = [View(each, stamp=stamp, partitions=partitions, now_ms=now_ms) for each in self._segments.values()]
        for view in views:
            view.segment.readers += 1
        try:
            yield views
        finally:
            for view in views:
                view.segment.readers -= 1

    def _append(
        self, key: bytes, values: Values, vectors: Vectors, *, partition: int, identity: bytes, expires_ms: int
    ) -> None:
        is_led = self._led is None or partition in self._led
        number = self._open.get(is_led, 0)
        segment = self._segments.get(number)
        if segment is None or segment.is_full:
            number = self._open[is_led] = self._last_number = self._last_number + 1
            segment = self._segments[number] = Segment(self.definition, is_led=is_led)
            self.memory_bytes += segment.memory_bytes
        self._places[hash(key) & _SHARD_MASK][key] = number << _ROW_BITS | len(segment.keys)
        self._count += 1
        self._greatest_count = max(self._greatest_count, self._count)
        size = segment.memory_bytes
        rest = segment.append(key, values, vectors, partition=partition, identity=identity, expires_ms=expires_ms)
        self.memory_bytes += segment.memory_bytes - size
        if rest:
            self._unfinished.append((segment, rest))

    def _usage(self) -> Usage:
        segments = self._segments.values()
        searchable = sum([segment.searchable_bytes for segment in segments])
        vectors = sum([segment.vector_bytes for segment in segments])
        rows = max(0, sum([segment.memory_bytes for segment in segments]) - searchable - vectors)
        words = sum([int(np.frombuffer(segment.lengths, np.int64).sum()) for segment in segments])
        return Usage(searchable, vectors, rows, words, self._compactions, self._collected_bytes)

    def _kill(self, place: int) -> None:
        self._stamp += 1
        self._count -= 1
        segment = self._segments[place >> _ROW_BITS]
        dead_bytes = segment.dead_bytes
        segment.kill(place & _ROW_MASK, self._stamp)
        self.reclaimable_bytes += segment.dead_bytes - dead_bytes
        if _is_wasteful(segment):
            self._suspects[place >> _ROW_BITS] = None

    def _catch_up(self) -> Sliced[None]:
        """Finish indexing the long texts that are queued now."""
        goal = self._finished_count + len(self._unfinished)
        while self._finished_count < goal:
            self._index_long_texts()
            yield

    def _index_long_texts(self) -> None:
        segment, work = self._unfinished[0]
        size, dead_bytes = segment.memory_bytes, segment.dead_bytes
        if next(work, True):
            self._unfinished.popleft()
            self._finished_count += 1
        self.memory_bytes += segment.memory_bytes - size
        self.reclaimable_bytes += segment.dead_bytes - dead_bytes

    def _consider(self, number: int) -> None:
        """Begin to compact a segment if half of it is dead, or if its rows are misplaced after a change of leaders."""
        segment, led = self._segments.get(number), self._led
        if segment is None:
            return
        held = segment.live_by_partition.items()
        led_count = sum(count for partition, count in held if led is None or partition in led)
        live_count = len(segment.keys) - segment.dead_count
        misplaced_count = live_count - led_count if segment.is_led else led_count
        is_mixed = min(led_count, live_count - led_count) >= max(DEAD_ROWS_MIN, live_count // 16)
        if _is_wasteful(segment) or (is_mixed and bool(segment.vectors)):
            self._close(number, is_compacted=True)
        elif 2 * misplaced_count > live_count:
            # Without compaction, each change of leaders could leave another small segment.
            self._close(number, is_compacted=segment.memory_bytes <= _LARGE_BYTES)

    def _close(self, number: int, *, is_compacted: bool) -> None:
        """Stop appending to a segment. With `is_compacted`, also begin to compact it."""
        is_led = self._segments[number].is_led
        if self._open.get(is_led) == number:
            del self._open[is_led]
        if is_compacted:
            self._compaction = number, 0
            self._compactions += 1
            self._collected_bytes += self._segments[number].dead_bytes

    def _move_rows(self, number: int, row: int) -> None:
        segment, effort = self._segments[number], Effort()
        while segment.dead_count < len(segment.keys):
            size = self.memory_bytes
            if segment.deaths[row] == NEVER:
                self._kill(number << _ROW_BITS | row)
                self._append(
                    segment.keys[row],
                    segment.values[row],
                    segment.vectors_of(row),
                    partition=segment.partitions[row],
                    identity=segment.identities[row],
                    expires_ms=segment.expiries_ms[row],
                )
            row += 1
            if effort.spend(100 + 20 * (self.memory_bytes - size)):
                self._compaction = number, row
                return
        self._compaction = None
        self._retired.append((self._segments.pop(number), segment.release()))

    def _release(self) -> None:
        segment, work = self._retired[0]
        if next(work, True):
            self._retired.popleft()
            self.memory_bytes -= segment.memory_bytes
            self.reclaimable_bytes -= segment.dead_bytes


def _is_wasteful(segment: Segment) -> bool:
    dead, rows = segment.dead_count, len(segment.keys)
    if segment.memory_bytes > _LARGE_BYTES and 2 * segment.dead_bytes >= segment.memory_bytes:
        return True
    return 2 * dead >= rows and dead >= min(DEAD_ROWS_MIN, rows)
