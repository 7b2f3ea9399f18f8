"""Requests wait here while their keys are loaded from the tables. Pure.

Rule 1: Requests on the same key run in the order of their arrival, whether the key is in memory or not. So a request
also waits if an earlier one waits for one of its keys.
Rule 2: If the disk hangs, the queue fills up, and new requests of clients and peers are refused. Work that this node
has already begun may still wait here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from respkv.storage.store import Store

KEYS_MAX: Final = 100_000
"""The queue is full with this many keys ..."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""... or with this many bytes."""


class _Waiting:
    __slots__ = ("action", "is_loading", "keys", "size")

    def __init__(self, keys: Sequence[bytes], action: Callable[[], object], *, is_loading: bool, size: int) -> None:
        self.keys = keys
        self.action = action
        self.is_loading = is_loading
        self.size = size


class LoadQueue:
    """A queue of requests. It stays empty while all keys are in memory."""

    __slots__ = (
        "_loading",
        "_peeks",
        "_queue",
        "_store",
        "_token",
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
        return self._store.residency.resident and not self.keys

    def has_room_for(self, keys: Sequence[bytes]) -> bool:
        """Whether to accept a request on these keys, because there is room or it need not wait."""
        return not self.is_full or (not self._store.cold(keys) and self.keys.keys().isdisjoint(keys))

    def when_loaded(self, keys: Sequence[bytes], action: Callable[[], object], size: int = 0) -> bool:
        """Run an action once all of these keys are in memory. Returns whether it has already run.

        `size` is the number of bytes that wait with it, in addition to the keys.
        """
        cold = self._store.cold(keys)
        if not cold and (not self.keys or self.keys.keys().isdisjoint(keys)):
            action()
            return True
        waiting = _Waiting(keys, action, is_loading=bool(cold), size=size + sum(map(len, keys)))
        for key in keys:
            self.keys[key] = self.keys.get(key, 0) + 1
        self._append(waiting)
        if cold:
            self._token += 1
            self._loading[self._token] = (waiting, cold)
            self.requests.append((self._token, cold))
        return False

    def peek(self, keys: list[tuple[int, bytes]], receive: Callable[[Sequence[bytes | None]], object]) -> None:
        """Read the rows of (partition, key) pairs without bringing them into memory. No request waits behind this."""
        self._token += 1
        self._peeks[self._token] = receive
        self.requests.append((self._token, keys))

    def behind_all(self, action: Callable[[], object]) -> None:
        """Run an action after all requests that wait now. A count of keys must include the writes before it."""
        if self._queue:
            self._append(_Waiting((), action, is_loading=False, size=0))
        else:
            action()

    def _append(self, waiting: _Waiting) -> None:
        self._queue.append(waiting)
        self.keys_waiting += len(waiting.keys) or 1
        self.bytes_waiting += waiting.size

    def is_clear(self, key: bytes, partition: int) -> bool:
        """Whether a request on this key can run at once. It stays so until this turn unloads records."""
        return self._store.recall(partition, key) and not (self.keys and key in self.keys)

    def are_clear(self, keys: list[bytes], partitions: list[int]) -> bool:
        if self.is_unneeded():
            return True
        for index, key in enumerate(keys):  # noqa: SIM110 - a generator is slow when compiled
            if not self.is_clear(key, partitions[index]):
                return False
        return True

    def loaded(self, token: int, found: Sequence[bytes | None]) -> None:
        """Take in records from the tables, and run the requests at the front that have all their keys."""
        if token in self._peeks:
            self._peeks.pop(token)(found)
            return
        waiting, cold = self._loading.pop(token)
        for (partition, key), record in zip(cold, found, strict=True):
            self._store.loaded(partition, key, record)
        waiting.is_loading = False
        while self._queue and not self._queue[0].is_loading:
            first = self._queue.popleft()
            self.keys_waiting -= len(first.keys) or 1
            self.bytes_waiting -= first.size
            for key in first.keys:
                left = self.keys[key] - 1
                if left:
                    self.keys[key] = left
                else:
                    del self.keys[key]
            first.action()

    def __len__(self) -> int:
        return len(self._queue)
