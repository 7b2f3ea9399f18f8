"""Keeps this node's indexes in step with their definitions and the change feed, within `maxmemory`. Pure.

`Indexes` builds and drops the local indexes as definitions change, and passes them the keys that the store reports as
changed.

Rule 1: An index has all documents that the node holds, so the node can answer at once when it takes over a partition.
Rule 2: Indexes cannot be evicted from memory. Once they fill `maxmemory`, leaders refuse writes that add to indexed
keys (see `OpenCollections.pins`). Existing keys and writes replicated from other leaders cannot be refused. So when its
indexes are far beyond the limit, the node discards the largest one, and other replicas have to answer.
Rule 3: After FT.ALTER, the former index stays until the wider one is built, and answers the queries that need no new
field. If the two do not fit, the wider one is discarded.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.config.index_definitions import Words
from respkv.databases import database_of, shown
from respkv.errors import ClientError, OutOfMemoryError, as_text
from respkv.search.alterations import is_wider
from respkv.search.cluster.building import Build
from respkv.search.cluster.catalog import Place
from respkv.search.cluster.local_index import LocalIndex, TurnEffort
from respkv.search.cluster.questions import FIND, STATUS, TAGS, Question
from respkv.search.cluster.stand_ins import can_answer
from respkv.search.definitions import NUMBER_BYTES, Definition
from respkv.storage.changes import Change

KEPT_S: Final = 60.0
KEPT_MAX: Final = 8
"""A dropped index is kept for a while, because some libraries drop and create theirs whenever a program starts."""
EXCESS_BYTES_MIN: Final = 16 << 20
"""An index is discarded when all indexes exceed `maxmemory` by more than both `maxmemory` and this many bytes."""
RETRY_S: Final = 60.0
"""A discarded index is rebuilt when `maxmemory` changes, or when a query needs it after this time."""
DEAD_PARTS: Final = 8
"""Compaction becomes eager when dead rows take more than `maxmemory` divided by this."""
SLICES_PER_TURN_MAX: Final = 4
BACKLOG_PER_SLICE: Final = 5000
"""Each turn runs one more slice of indexing for each this many keys of backlog, up to SLICES_PER_TURN_MAX."""


class Indexes:
    """All indexes of this node. The node calls `tick`, and the store reports changes while any index exists."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._store, self._turn = local.store, local.turn
        self._effort = TurnEffort(local.turn)
        self._on_bug = local.operations.internal_error
        self._defined: Mapping[Place, Words] = {}
        self._current: dict[Place, LocalIndex] = {}
        self._former: dict[Place, LocalIndex] = {}
        """The built indexes that stand in for wider ones (rule 3)."""
        self._kept: dict[LocalIndex, float] = {}
        """Dropped indexes, and until when they are kept."""
        self._failures: dict[Place, tuple[ClientError, float]] = {}
        """Why this node lacks a defined index, and when it may try again."""
        self._listened: list[LocalIndex] = []
        """The indexes that get changes from the feed: those in `_current`, `_former` and `_kept`."""
        self._by_database: dict[int, tuple[tuple[bytes, ...], list[LocalIndex]]] = {}
        """For each database, the key prefixes of all its indexes in `_listened`, and those indexes."""
        self._freeing: deque[Iterator[None]] = deque()
        """Generators that free the memory of closed indexes, one slice at a time."""
        self._next = 0
        self._is_building = False
        self._maxmemory = local.cluster.settings.maxmemory
        self._led: frozenset[int] = frozenset()

    def find(self, place: Place) -> LocalIndex | None:
        """Return an index, which may not be built yet. Raises ClientError if this node cannot have it."""
        if place in self._failures:
            error, retry_at = self._failures[place]
            if self._turn.now < retry_at:
                raise ClientError.quoting(error)
            del self._failures[place]
            self.follow_definitions(self._defined)
        return self._current.get(place)

    def stand_in(self, method: str, question: Question) -> LocalIndex | None:
        """Return the former index, if it can answer a question in place of the wider one (rule 3)."""
        former = self._former.get((question.database, question.name))
        if former is None or (wider := former.wider) is None or wider.digest != question.digest:
            return None
        if method == STATUS.name:
            return None if wider.is_closed else former
        if method == TAGS.name:
            return former if set(question.words) <= former.definition.by_name.keys() else None
        is_able = can_answer(former.definition, wider.definition, question.words, is_aggregation=method != FIND.name)
        return former if is_able else None

    def check_room(self, place: Place, wider: Definition) -> None:
        """Raise OutOfMemoryError unless a wider index fits beside the present one.

        The estimate is the present size, and a vector in each document for each new vector field. Other nodes hold
        about as many documents as this one.
        """
        index = self._former.get(place) or self._current.get(place)
        if not self._maxmemory:
            return
        if index is None:
            raise OutOfMemoryError("the index does not fit into maxmemory as it is. Raise that first")
        spaces = [each.space for each in wider.fields if each.space and each.name not in index.definition.by_name]
        count = index.rows.statistics(frozenset(range(self._store.layout.count)), self._turn.wall_ms).documents
        needed = index.memory_bytes + count * sum([each.dimensions * NUMBER_BYTES[each.number_type] for each in spaces])
        # These are freed: dropped indexes, and an unfinished build for an earlier FT.ALTER.
        freed = sum([each.memory_bytes for each in (*self._kept, index.wider) if each and not each.is_closed])
        free = self._maxmemory - self._store.elements.pinned_bytes() + freed
        if needed > free:
            raise OutOfMemoryError(
                f"FT.ALTER builds a second copy of the index, which needs about {needed} bytes, but maxmemory leaves "
                f"{max(free, 0)}. Raise it, or drop the index and create it again"
            )

    def _is_wanted(self, index: LocalIndex) -> bool:
        place = index.database, index.definition.name
        return index in self._kept or index in (self._current.get(place), self._former.get(place))

    def covers(self, key: bytes) -> bool:
        """Return whether a key has the prefix of an index."""
        found = self._by_database.get(database_of(key))
        return found is not None and shown(key).startswith(found[0])

    def building(self) -> set[Place]:
        return {place for place, index in self._current.items() if not index.is_built}

    def lacking(self) -> set[Place]:
        return set(self._failures)

    def backlog(self) -> int:
        return sum([index.backlog for index in self._listened])

    # --- Which indexes there are.

    def follow_definitions(self, defined: Mapping[Place, Words]) -> None:
        self._failures = {
            place: why for place, why in self._failures.items() if defined.get(place) == self._defined[place]
        }
        changed = [place for place in self._current if defined.get(place) != self._defined[place]]
        replaced = {place: self._current.pop(place) for place in changed}
        self._kept |= dict.fromkeys(replaced.values(), self._turn.now + KEPT_S)
        self._former = {place: index for place, index in self._former.items() if place in defined}
        self._defined = defined
        for place, words in defined.items():
            if place not in self._current and place not in self._failures:
                self._add(place, words)
                self._choose_former(place, replaced.get(place))
        for index in list(self._kept)[:-KEPT_MAX]:
            del self._kept[index]
        self._on_change()

    def _add(self, place: Place, words: Words) -> None:
        try:
            index = LocalIndex(
                *place, words, store=self._store, turn=self._turn, effort=self._effort, on_bug=self._on_bug
            )
        except ClientError as error:
            self._fail(place, ClientError(f"this release cannot read its definition: {error}"), retry_at=math.inf)
            return
        for kept in self._kept:
            if (kept.database, kept.definition.name, kept.digest) == (*place, index.digest):
                index = kept
        self._kept.pop(index, None)
        index.lead(self._led)
        self._current[place] = index

    def _choose_former(self, place: Place, replaced: LocalIndex | None) -> None:
        """Keep the widest built index that can stand in for a new one."""
        wider, former = self._current.get(place), self._former.pop(place, None)
        if wider is None or wider.is_built:
            return
        for index in (former, replaced):
            if index is not None and is_wider(wider.definition, than=index.definition):
                self._kept.pop(index, None)
                if index.is_built:
                    self._former[place], index.wider = index, wider

    def _fail(self, place: Place, reason: ClientError, *, retry_at: float) -> None:
        error = ClientError.quoting(reason, prefix=f"node {self._local.me[:8]} lacks the index '{as_text(place[1])}': ")
        self._failures[place] = error, retry_at
        self._turn.events.append(("warning", str(error)))

    def _on_change(self) -> None:
        had_any, grouped = bool(self._listened), dict[int, list[LocalIndex]]()
        self._freeing.extend([index.close() for index in self._listened if not self._is_wanted(index)])
        self._listened = [*self._current.values(), *self._former.values(), *self._kept]
        for index in self._listened:
            grouped.setdefault(index.database, []).append(index)
        self._by_database = {
            database: (tuple({prefix for index in indexes for prefix in index.definition.prefixes}), indexes)
            for database, indexes in grouped.items()
        }
        if bool(grouped) != had_any:
            (self._store.feed.add if grouped else self._store.feed.remove)(self)
        self._count_memory()

    def _begin_build(self) -> None:
        """Start a scan for all unbuilt indexes of one database, unless a scan is already running."""
        unbuilt = [index for index in self._listened if not index.is_built]
        if unbuilt and not self._is_building:
            self._is_building = True
            together = [index for index in unbuilt if index.database == unbuilt[0].database]
            build = Build(self._local, together)
            self._local.operations.start(build.run(), on_done=self._on_built)

    def _on_built(self, _: bytes) -> None:
        self._is_building = False
        if built := [place for place, index in self._current.items() if index.is_built and place in self._former]:
            for place in built:
                del self._former[place]
            self._on_change()

    def follow_routes(self, led: frozenset[int]) -> None:
        self._led = led
        for index in (*self._current.values(), *self._former.values()):
            index.lead(led)

    def follow_settings(self) -> None:
        maxmemory = self._local.cluster.settings.maxmemory
        if maxmemory != self._maxmemory:
            self._maxmemory, self._failures = maxmemory, {}
            self.follow_definitions(self._defined)
            self._limit_memory()
            for index in self._listened:
                index.has_changed = True

    # --- The feed.

    def on_changes(self, changes: list[Change]) -> None:
        by_database, layout = self._by_database, self._store.layout
        for partition, key, record in changes:
            found = by_database.get(layout.database(partition))
            if found is not None and (name := shown(key)).startswith(found[0]) and not layout.is_hidden(partition):
                for index in found[1]:
                    if index.definition.covers(name):
                        index.follow(partition, key, record)

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        """Discard the indexes of the flushed databases, and rebuild those that are still defined.

        A flush also removes definitions, except for those that were created after it.
        """
        flushed = {self._store.layout.database(partitions.start) for partitions in flush_stamps}
        self._current = {place: index for place, index in self._current.items() if index.database not in flushed}
        self._former = {place: index for place, index in self._former.items() if index.database not in flushed}
        self._kept = {index: until for index, until in self._kept.items() if index.database not in flushed}
        self.follow_definitions(self._defined)

    # --- The work.

    def next_due(self) -> float:
        for index in self._listened:
            if index.has_work() or not (index.is_built or self._is_building):
                return self._turn.now
        if self._freeing or self._are_kept_in_the_way():
            return self._turn.now
        return next(iter(self._kept.values()), math.inf)

    def tick(self) -> None:
        self._begin_build()
        busy = [index for index in self._listened if index.has_work()]
        for _ in range(min(1 + self.backlog() // BACKLOG_PER_SLICE, SLICES_PER_TURN_MAX) if busy else 0):
            index = busy[(self._next + 1) % len(busy)]
            if not index.has_time():
                # This index is the first in the next turn.
                break
            self._next += 1
            index.work(self._local.load_queue, is_short_of_memory=self._is_short_of_memory())
        if self._freeing and next(self._freeing[0], True) is True:
            self._freeing.popleft()
        if expired := [index for index, until in self._kept.items() if until <= self._turn.now]:
            del self._kept[expired[0]]
            self._on_change()
        self._limit_memory()

    def _is_short_of_memory(self) -> bool:
        """Return whether dead rows make the node refuse writes, or evict much more than it would without them."""
        if not self._maxmemory:
            return False
        dead_bytes = sum([index.rows.reclaimable_bytes for index in self._listened])
        return self._store.elements.is_full or dead_bytes > self._maxmemory // DEAD_PARTS

    def _are_kept_in_the_way(self) -> bool:
        """Return whether dropped indexes still hold memory while the node refuses writes, or is about to."""
        elements = self._store.elements
        return bool(self._kept) and (elements.is_full or 0 < self._maxmemory < elements.index_bytes)

    def _count_memory(self) -> int:
        used = sum([index.memory_bytes for index in self._listened])
        self._store.elements.count_indexes(used, is_indexed=self.covers if self._listened else None)
        return used

    def _limit_memory(self) -> None:
        used, limit = self._count_memory(), self._maxmemory
        if self._are_kept_in_the_way():
            self._kept = {}
            self._on_change()
        elif limit and used > limit + max(limit, EXCESS_BYTES_MIN):
            wider = {place: index for place, index in self._current.items() if place in self._former}
            indexes = wider or self._current | self._former
            place = max(indexes, key=lambda each: indexes[each].memory_bytes)
            del (self._current if place in self._current else self._former)[place]
            reason = OutOfMemoryError("it does not fit into maxmemory. Raise that, or drop an index")
            self._fail(place, reason, retry_at=self._turn.now + RETRY_S)
            self._on_change()
