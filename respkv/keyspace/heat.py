"""Counts the reads and writes of keys while somebody asks which ones are hot (RESPKV HOT). Pure.

Counting is off unless a request is running. Memory is bounded, because each request counts in a Space-Saving sketch,
which keeps only the most used keys.

Rule 1: Each command is counted on one node. The client's node counts the keys that a command names. The calls of a
script are counted where it has run, as an event (`events.USED`), so a run that is undone counts nothing.
Rule 2: Each request has its own `HotKeys`, which takes only the keys that its user may see. So the keys of other users
cannot crowd them out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from respkv.errors import OverloadedError

COUNTERS_MAX: Final = 2048
REQUESTS_MAX: Final = 8
NAME_BYTES_MAX: Final = 512
"""Of a longer key, a counter and a reply keep only this many bytes."""

Uses = dict[bytes, list[int]]
"""The reads and the writes of each key."""
_decode_uses: Final = msgspec.msgpack.Decoder(Uses).decode


def short_name(key: bytes) -> bytes:
    """Return a key, or the beginning of a long one and its hash."""
    return key if len(key) <= NAME_BYTES_MAX else key[:NAME_BYTES_MAX] + xxh3_64_digest(key)


def pack_uses(uses: Uses) -> bytes:
    return msgspec.msgpack.encode(uses)


class Counter(msgspec.Struct, array_like=True, gc=False):
    """The uses of one key since it has got this counter."""

    name: bytes
    """The `short_name` of the stored key."""
    partition: int
    missed: int
    """How often it may have been used before."""
    reads: int = 0
    writes: int = 0


def _estimate(counter: Counter) -> int:
    return counter.reads + counter.writes + counter.missed


class HotKeys:
    """A Space-Saving sketch that drops half of its counters at a time.

    A key with more than 2 / `COUNTERS_MAX` of all uses keeps a counter, which is too low by at most that share.
    """

    def __init__(self, *, admits: Callable[[bytes], bool], partition_of: Callable[[bytes], int]) -> None:
        self._admits = admits
        self._partition_of = partition_of
        self._counters: dict[bytes, Counter] = {}
        self._missed = 0
        """No key without a counter was used more often."""
        self.total = 0

    def add(self, key: bytes, *, reads: int, writes: int) -> None:
        name = short_name(key)
        counter = self._counters.get(name)
        if counter is None:
            if not self._admits(key):
                return
            if len(self._counters) >= COUNTERS_MAX:
                self._drop_half()
            counter = self._counters[name] = Counter(name, self._partition_of(key), self._missed)
        counter.reads += reads
        counter.writes += writes
        self.total += reads + writes

    def _drop_half(self) -> None:
        ranked = sorted(self._counters.values(), key=_estimate, reverse=True)
        self._missed = _estimate(ranked[COUNTERS_MAX // 2])
        self._counters = {counter.name: counter for counter in ranked[: COUNTERS_MAX // 2]}

    def hottest(self, count: int) -> list[Counter]:
        return sorted(self._counters.values(), key=lambda each: each.reads + each.writes, reverse=True)[:count]


class Heat:
    """The sketches of the requests that are under way on a node."""

    def __init__(self) -> None:
        self.sketches: list[HotKeys] = []

    def begin(self, sketch: HotKeys) -> None:
        """Count uses in a sketch until `end`. Raises OverloadedError."""
        if len(self.sketches) >= REQUESTS_MAX:
            raise OverloadedError(f"{REQUESTS_MAX} requests for hot keys are under way; try again later")
        self.sketches.append(sketch)

    def end(self, sketch: HotKeys) -> None:
        self.sketches.remove(sketch)

    def note(self, key: bytes, *, is_write: bool) -> None:
        for sketch in self.sketches:
            sketch.add(key, reads=int(not is_write), writes=int(is_write))

    def note_packed(self, packed: bytes) -> None:
        """Count the calls of a script, given the result of `pack_uses`."""
        for key, (reads, writes) in _decode_uses(packed).items():
            for sketch in self.sketches:
                sketch.add(key, reads=reads, writes=writes)
