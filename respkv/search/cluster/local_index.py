"""One index of this node, with its backlog of changed keys. Pure.

Indexing is asynchronous. `LocalIndex` queues the changed keys that its definition covers, and indexes them in the
background, for a limited time in each turn.

Rule 1: A write only queues ("notes") its key. The index reads the current value later, so no write waits for an index.
Rule 2: Keys are read in the order in which they were noted. A query waits for the keys noted before it arrived.
"""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import islice
from typing import Final

from respkv.config.index_definitions import Words
from respkv.errors import as_text
from respkv.search.cluster import documents
from respkv.search.cluster.questions import digest_of
from respkv.search.definitions import TEXT, parse_definition
from respkv.search.index import Index
from respkv.storage.load_queue import LoadQueue
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions.records import FOREVER, hidden_from_ms, is_collection_of, is_visible, stamp_of

SLICE_US = 4000
TURN_US: Final = 16_000
"""Once all indexes together have worked this long in a turn, none begins another document."""
TURN_WITH_PATHS_US: Final = 10_000
"""Replaces `TURN_US` for an index whose paths search, because one of its documents can take 40 ms
(`selectors.STEPS_MAX`)."""
KEY_US: Final = 40
FIELD_US: Final = 10
BYTES_PER_US: Final = 50
TEXT_BYTES_PER_US: Final = 4
PATH_STEPS_PER_US: Final = 25
"""Estimates of the time to index a document. Pure code has no clock to measure it."""
LOADED_MAX: Final = 100
"""How many keys are loaded from the tables at once."""
TIMERS_PER_SLICE: Final = 2000
NOTE_BYTES: Final = 120
"""The approximate memory of a noted key or a timer."""
WARNING_INTERVAL_S: Final = 3600.0
"""The least time between two warnings about documents that one index leaves out."""


class TurnEffort:
    """The estimated time that all indexes of a node have spent on documents in the current turn."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._turn_number = turn.number
        self._spent_us = 0

    def spent_us(self) -> int:
        return self._spent_us if self._turn_number == self._turn.number else 0

    def spend(self, microseconds: int) -> None:
        self._spent_us = self.spent_us() + microseconds
        self._turn_number = self._turn.number


class LocalIndex:
    """Keeps one index up to date with the keys that its definition covers."""

    def __init__(
        self,
        database: int,
        name: bytes,
        words: Words,
        *,
        store: Store,
        turn: Turn,
        effort: TurnEffort,
        on_bug: Callable[[Exception], object],
    ) -> None:
        """Raises ClientError if the words are not a valid definition."""
        self.database = database
        self.definition = definition = parse_definition(name, list(words))
        self.digest = digest_of(words)
        self.rows = Index(definition)
        self._store = store
        self._turn = turn
        self._effort = effort
        has_searching_path = any(not field.path.is_static for field in definition.fields if field.path)
        self._turn_us = TURN_WITH_PATHS_US if has_searching_path else TURN_US
        self._on_bug = on_bug
        self._kind = documents.kind_for(is_json=definition.is_json)
        self._names = list(dict.fromkeys([field.identifier for field in definition.fields]))
        has_text = any(field.kind == TEXT for field in definition.fields)
        self._bytes_per_us = TEXT_BYTES_PER_US if has_text else BYTES_PER_US
        self._noted: deque[bytes] = deque()
        self._partitions: dict[bytes, int] = {}
        """The partition of each noted key."""
        self.noted_total = 0
        self._timers: list[tuple[int, bytes]] = []
        """A heap of the times at which indexed hash fields expire. The change feed does not report these expiries."""
        self._timer_of: dict[bytes, int] = {}
        self._is_loading = False
        self._warned_at = -math.inf
        self.has_changed = False
        """Whether the next slice of work has to look for rows to compact."""
        self.built_share = 0.0
        """The fraction of the database that the initial scan has covered."""
        self.is_built = False
        self.is_closed = False
        self.wider: LocalIndex | None = None
        """After FT.ALTER, the index that replaces this one once it is built."""

    @property
    def progress(self) -> float:
        """The fraction of the build that FT.INFO shows."""
        return (self.wider or self).built_share

    @property
    def backlog(self) -> int:
        return len(self._noted)

    @property
    def memory_bytes(self) -> int:
        """The bytes that count towards `maxmemory`.

        The temporary copies of a compaction are left out. Compaction frees memory, so it must not cause evictions or
        refused writes.
        """
        return self.rows.lasting_bytes + NOTE_BYTES * (len(self._noted) + len(self._timers))

    def follow(self, partition: int, key: bytes, record: bytes) -> None:
        """Note a changed key that has one of the prefixes, if it holds a document or is in the index."""
        if is_collection_of(record, self._kind) or key in self.rows:
            self._note(partition, key)

    def skips(self, record: bytes) -> bool:
        """Return whether a record is a document that SKIPINITIALSCAN leaves out (see `initial_scan`)."""
        start = self.definition.start_stamp
        return start is not None and is_collection_of(record, self._kind) and stamp_of(record) < start

    def _note(self, partition: int, key: bytes) -> None:
        if key not in self._partitions:
            self._partitions[key] = partition
            self._noted.append(key)
            self.noted_total += 1

    def has_read(self, noted_total: int) -> bool:
        """Return whether the index has read the first `noted_total` noted keys, or is closed."""
        return self.noted_total - len(self._noted) >= noted_total or self.is_closed

    def lead(self, partitions: frozenset[int]) -> None:
        self.rows.lead(partitions)

    def close(self) -> Iterator[None]:
        """Close the index permanently. Returns a generator that frees its memory in slices."""
        self.is_closed = True
        return self.rows.clear()

    def has_work(self) -> bool:
        return self.has_changed or self.rows.needs_tidy or (bool(self._noted) and not self._is_loading)

    def has_time(self) -> bool:
        """Return whether the index may begin more work in this turn."""
        return self._effort.spent_us() < self._turn_us

    def work(self, load_queue: LoadQueue, *, is_short_of_memory: bool) -> None:
        """Do one slice: read noted keys, and remove dead rows."""
        self.read_noted(load_queue)
        self.has_changed = False
        self.rows.tidy(eagerly=is_short_of_memory)

    def read_noted(self, load_queue: LoadQueue) -> None:
        """Index the oldest noted keys, loading them from disk if needed. They are read before they can be evicted."""
        if self._noted and not self._is_loading:
            self._is_loading = True
            keys: list[bytes] = []
            if not self._store.residency.resident:
                keys = load_queue.pieces(list(islice(self._noted, LOADED_MAX)))[0]
            load_queue.when_loaded(keys, partial(self._read_slice, len(keys) or len(self._noted)))

    def _read_slice(self, count: int) -> None:
        self._is_loading, self.has_changed, left_us = False, True, SLICE_US
        while count and left_us > 0 and self.has_time() and not self.is_closed:
            key, steps = self._noted.popleft(), self.rows.path_steps
            try:
                size = self._read(self._partitions.pop(key), key)
            except Exception as error:
                # Otherwise one document would crash all its replicas, and again after each restart.
                self._on_bug(error)
                size = 0
            cost_us = KEY_US + FIELD_US * len(self._names) + size // self._bytes_per_us
            cost_us += (self.rows.path_steps - steps) // PATH_STEPS_PER_US
            self._effort.spend(cost_us)
            left_us -= cost_us
            count -= 1
            if self._store.elements.cache.is_spent and self._store.elements.is_divided(key):
                break

    def _read(self, partition: int, key: bytes) -> int:
        """Bring the row of a key up to date. Returns about how many bytes were read."""
        store, now_ms, held = self._store, self._turn.wall_ms, None
        record = store.held(partition, key)
        if is_collection_of(record, self._kind) and is_visible(record, now_ms) and not self.skips(record):
            if self.definition.is_json:
                held = documents.read_json(store, partition, key, now_ms=now_ms)
            else:
                held = documents.read_hash(store, partition, key, names=self._names, now_ms=now_ms)
        if held is None:
            self.rows.remove(key)
            self._timer_of.pop(key, None)
            return 0
        expires_ms = hidden_from_ms(record)
        problem = self.rows.put(
            key,
            held.source,
            partition=partition,
            identity=documents.identity_of(record),
            expires_ms=0 if expires_ms == FOREVER else expires_ms,
        )
        if problem:
            self._warn(problem)
        if held.changes_at_ms < self._timer_of.get(key, FOREVER):
            self._set_timer(key, held.changes_at_ms)
        return held.size

    def _warn(self, problem: str) -> None:
        if self._turn.now >= self._warned_at + WARNING_INTERVAL_S:
            self._warned_at = self._turn.now
            index = f"the index {as_text(self.definition.name)!r} of database {self.database}"
            text = (
                f"{index} leaves out a document, so no query finds it: {problem!r}. FT.INFO has the key and the count"
            )
            self._turn.events.append(("warning", text))

    def _set_timer(self, key: bytes, at_ms: int) -> None:
        self._timer_of[key] = at_ms
        heapq.heappush(self._timers, (at_ms, key))
        if len(self._timers) > 2 * len(self._timer_of) + TIMERS_PER_SLICE:
            self._timers = [(at_ms, key) for key, at_ms in self._timer_of.items()]
            heapq.heapify(self._timers)

    def has_expired_elements(self, now_ms: int) -> bool:
        return bool(self._timers) and self._timers[0][0] <= now_ms

    def note_expired_fields(self, now_ms: int) -> Generator[None]:
        """Note the hashes in which an indexed field has expired by `now_ms`, in slices."""
        count = 0
        while self.has_expired_elements(now_ms):
            at_ms, key = heapq.heappop(self._timers)
            if self._timer_of.get(key) == at_ms:
                del self._timer_of[key]
                self._note(self._store.partition(key), key)
            count += 1
            if not count % TIMERS_PER_SLICE:
                yield
