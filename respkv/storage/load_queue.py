"""Requests wait here while their keys are loaded from the tables (RocksDB). Pure.

A request for a *cold* key, one that is not in memory, is queued, so that it does not block on the disk. The caller
starts the loads that appear in `requests`, and passes their results to `loaded`, which runs the requests that are
ready.

Rule 1: Requests on the same key run in the order of their arrival, whether the key is in memory or not. So a request
also waits if an earlier one waits for one of its keys.
Rule 2: If the disk hangs, the queue fills up, and new requests of clients and peers are refused. Work that this node
has already begun may still wait here.
Rule 3: Loads begin in the order of their requests, and only while the expected size of their records fits into
`WINDOW_BYTES`. A request that exceeds the window is loaded alone. So work that does not need all its keys at once
splits them into chunks with `pieces` or `in_pieces`.
Rule 4: While memory is *crowded* (far above its limit), only one window is loaded in each `CROWDED_INTERVAL_S`. Loads
never stop altogether, because the waiting requests may be what keeps records in memory.
Rule 5: Requests for large collections also wait while the section cache has used up its budget (`is_spent`). Each of
them may read and copy sections that are only on disk.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from respkv.storage import store_loading
from respkv.storage.store import Store

KEYS_MAX: Final = 100_000
"""The queue is full when this many keys wait."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""The queue is also full when this many bytes wait."""
DISK_OVERLOADED: Final = "too many requests wait for the disk"
WINDOW_BYTES: Final = 8 << 20
PIECE_BYTES = 2 << 20
"""Not `Final`, so that the simulator can change it in compiled code too."""
CROWDED_INTERVAL_S: Final = 0.25


class _Waiting:
    __slots__ = ("action", "is_loading", "keys", "load_bytes", "size")

    def __init__(self, keys: Sequence[bytes], action: Callable[[], object], *, is_loading: bool, size: int) -> None:
        self.keys = keys
        self.action = action
        self.is_loading = is_loading
        self.size = size
        self.load_bytes = 0
        """How many bytes the request's load is expected to bring into memory."""


class LoadQueue:
    """A queue of requests. It stays empty while all keys are in memory."""

    __slots__ = (
        "_crowded_bytes",
        "_crowded_until",
        "_held",
        "_is_crowded",
        "_is_waking",
        "_loading",
        "_peeks",
        "_queue",
        "_store",
        "_token",
        "_unread_row_bytes",
        "_window_bytes",
        "bytes_waiting",
        "keys",
        "keys_waiting",
        "requests",
    )

    def __init__(self, store: Store) -> None:
        """`keys` counts the waiting requests of each key. `requests` are loads that the caller has to start."""
        self._store = store
        self._queue: deque[_Waiting] = deque()
        self._loading: dict[int, tuple[_Waiting, list[tuple[int, bytes]]]] = {}
        self._peeks: dict[int, Callable[[Sequence[bytes | None]], object]] = {}
        self._token = 0
        self._held: deque[tuple[_Waiting, list[tuple[int, bytes]]]] = deque()
        """The requests whose loads have not begun, each with its cold keys."""
        self._window_bytes = 0
        """The `load_bytes` of the requests whose loads have begun, and that have not run yet."""
        self._is_crowded = False
        self._is_waking = False
        """Whether an empty load is in progress. Its only purpose is to trigger another turn, which runs the requests
        that waited for the section cache (rule 5)."""
        self._crowded_bytes = 0
        """The `load_bytes` of the loads that have begun in the interval which ends at `_crowded_until` (rule 4)."""
        self._crowded_until = 0.0
        self._unread_row_bytes = 0
        """The mean size of all counted records: the estimate for partitions that the startup scan has not finished."""
        self.keys_waiting = 0
        self.bytes_waiting = 0
        self.keys: dict[bytes, int] = {}
        store.cached_rows.leave_out(self.keys)
        self.requests: list[tuple[int, list[tuple[int, bytes]]]] = []

    @property
    def is_full(self) -> bool:
        """Whether new requests that have to wait are refused."""
        return self.keys_waiting >= KEYS_MAX or self.bytes_waiting >= BYTES_MAX

    def is_unneeded(self) -> bool:
        """Whether every request can run at once, because all keys are in memory and nothing waits."""
        return self._store.residency.resident and not self.keys and not self._store.elements.cache.is_spent

    def has_room_for(self, keys: Sequence[bytes]) -> bool:
        """Whether to accept a request on these keys, because there is room or it need not wait."""
        return not self.is_full or (
            not store_loading.cold(self._store, keys)
            and self.keys.keys().isdisjoint(keys)
            and not self.needs_sections(keys)
        )

    def needs_sections(self, keys: Sequence[bytes]) -> bool:
        """Return whether a request on these in-memory keys has to wait for the section cache's budget (rule 5)."""
        elements = self._store.elements
        return elements.cache.is_spent and any(map(elements.is_divided, keys))

    def when_loaded(self, keys: Sequence[bytes], action: Callable[[], object], size: int = 0) -> bool:
        """Run an action once all of these keys are in memory. Returns whether it has already run.

        `size` is the memory that the request holds while it waits, in addition to the keys.
        """
        cold = store_loading.cold(self._store, keys)
        if not cold and (not self.keys or self.keys.keys().isdisjoint(keys)) and not self.needs_sections(keys):
            action()
            return True
        waiting = _Waiting(keys, action, is_loading=bool(cold), size=size + sum(map(len, keys)))
        for key in keys:
            self.keys[key] = self.keys.get(key, 0) + 1
        self._append(waiting)
        if cold:
            for partition, key in cold:
                waiting.load_bytes += self.expected_bytes(partition, key)
            self._held.append((waiting, cold))
            self._begin_loads()
        return False

    def _begin_loads(self) -> None:
        """Begin queued loads, in order, while they fit into the window (rules 3 and 4)."""
        while self._held:
            waiting, cold = self._held[0]
            taken_bytes = max(self._window_bytes, self._crowded_bytes)
            if taken_bytes and taken_bytes + waiting.load_bytes > WINDOW_BYTES:
                return
            self._held.popleft()
            self._window_bytes += waiting.load_bytes
            if self._is_crowded:
                self._crowded_bytes += waiting.load_bytes
            self._token += 1
            self._loading[self._token] = (waiting, cold)
            self.requests.append((self._token, cold))

    def end_turn(self, now: float, *, is_crowded: bool) -> None:
        """Begin loads for which unloading has made room. `is_crowded` means that memory is far beyond its limit."""
        self._is_crowded = is_crowded
        if not is_crowded or now >= self._crowded_until:
            self._crowded_bytes, self._crowded_until = 0, now + CROWDED_INTERVAL_S
        if self._store.residency.unread:
            counts = self._store.key_counts
            self._unread_row_bytes = sum(counts.live_bytes) // max(sum(counts.live), 1)
        if self._held:
            self._begin_loads()
        if self._queue and not self._is_waking and self._can_run_first():
            self._is_waking = True
            self.peek([], self._wake)

    def _wake(self, _: Sequence[bytes | None]) -> None:
        self._is_waking = False
        self._run_ready()

    def _can_run_first(self) -> bool:
        return len(self._queue) > 0 and not self._queue[0].is_loading and not self.needs_sections(self._queue[0].keys)

    def oldest_load(self) -> int:
        """Return the token of the oldest load that has begun and not finished, or 0."""
        return next(iter(self._loading), 0)

    def first_key_of(self, token: int) -> tuple[int, bytes]:
        """Return the first (partition, key) of a load that has not finished."""
        return self._loading[token][1][0]

    def awaits_room(self) -> bool:
        """Whether loads are held back while memory is crowded."""
        return self._is_crowded and len(self._held) > 0

    def next_due(self) -> float:
        return self._crowded_until if self.awaits_room() else math.inf

    def expected_bytes(self, partition: int, key: bytes) -> int:
        """Estimate how many bytes loading a key brings into memory: 0 if it is in memory already."""
        store = self._store
        if store.residency.resident or key in store.partitions[partition]:
            return 0
        counts = store.key_counts
        mean_bytes = max(counts.live_bytes[partition], 0) // max(counts.live[partition], 1)
        size = counts.long_rows.size_of(key, mean_bytes)
        return max(size, mean_bytes, self._unread_row_bytes) if partition in store.residency.unread else size

    def pieces(self, keys: list[bytes]) -> list[list[bytes]]:
        """Split keys, in order, into one or more chunks that each load about `PIECE_BYTES` at most."""
        if len(keys) <= 1 or self._store.residency.resident:
            return [keys]
        layout = self._store.layout
        pieces: list[list[bytes]] = []
        start = size = 0
        for index, key in enumerate(keys):
            key_bytes = self.expected_bytes(layout.partition(key), key)
            if size and key_bytes and size + key_bytes > PIECE_BYTES:
                pieces.append(keys[start:index])
                start, size = index, 0
            size += key_bytes
        pieces.append(keys[start:])
        return pieces

    def in_pieces(
        self, keys: list[bytes], action: Callable[[int, int], object], *, then: Callable[[], object], size: int = 0
    ) -> None:
        """Run an action on each of the `pieces` of some keys once it is in memory, and `then` after all of them.

        The action gets the start and the end of its piece in `keys`. All pieces enter the queue now, so later requests
        on their keys run after them. `size` is as in `when_loaded`.
        """
        pieces = self.pieces(keys)
        left = len(pieces)

        def run(start: int, end: int) -> None:
            nonlocal left
            action(start, end)
            left -= 1
            if not left:
                then()

        first = 0
        for piece in pieces:
            self.when_loaded(piece, partial(run, first, first + len(piece)), size // len(pieces))
            first += len(piece)

    def peek(self, keys: list[tuple[int, bytes]], receive: Callable[[Sequence[bytes | None]], object]) -> None:
        """Read the rows of (partition, key) pairs without bringing them into memory. No request waits behind this."""
        self._token += 1
        self._peeks[self._token] = receive
        self.requests.append((self._token, keys))

    def behind_all(self, action: Callable[[], object]) -> None:
        """Run an action after all requests that wait now, so that a key count, for example, sees earlier writes."""
        if self._queue:
            self._append(_Waiting((), action, is_loading=False, size=0))
        else:
            action()

    def _append(self, waiting: _Waiting) -> None:
        self._queue.append(waiting)
        self.keys_waiting += len(waiting.keys) or 1
        self.bytes_waiting += waiting.size

    def is_clear(self, key: bytes, partition: int) -> bool:
        """Return whether a request on this key can run at once. True stays valid until this turn unloads records."""
        elements = self._store.elements
        return (
            store_loading.recall(self._store, partition, key)
            and not (self.keys and key in self.keys)
            and not (elements.cache.is_spent and elements.is_divided(key))
        )

    def are_clear(self, keys: list[bytes], partitions: list[int]) -> bool:
        if self.is_unneeded():
            return True
        for index, key in enumerate(keys):  # noqa: SIM110 - a generator is slow when compiled
            if not self.is_clear(key, partitions[index]):
                return False
        return True

    def loaded(self, token: int, found: Sequence[bytes | None]) -> None:
        """Store the records that a load has read, and run the requests at the front that have all their keys."""
        if token in self._peeks:
            self._peeks.pop(token)(found)
            return
        waiting, cold = self._loading.pop(token)
        for (partition, key), record in zip(cold, found, strict=True):
            store_loading.loaded(self._store, partition, key, record)
        waiting.is_loading = False
        self._run_ready()

    def _run_ready(self) -> None:
        while self._can_run_first():
            first = self._queue.popleft()
            self.keys_waiting -= len(first.keys) or 1
            self.bytes_waiting -= first.size
            self._window_bytes -= first.load_bytes
            for key in first.keys:
                left = self.keys[key] - 1
                if left:
                    self.keys[key] = left
                else:
                    del self.keys[key]
            first.action()
        self._begin_loads()

    def __len__(self) -> int:
        return len(self._queue)
