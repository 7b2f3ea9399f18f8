"""Counts work, so that a generator yields about every 4 ms without reading a clock."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final

type Sliced[Result] = Generator[None, None, Result]
"""Work that yields between its slices, and returns its result."""

SLICE_NS = 4_000_000
_RUN: Final = 1024


class Effort:
    """The estimated time since the last yield."""

    __slots__ = ("_spent_ns",)

    def __init__(self) -> None:
        self._spent_ns = 0

    def spend(self, nanoseconds: int) -> bool:
        """Count work. Returns whether the caller has to yield now."""
        self._spent_ns += nanoseconds
        if self._spent_ns < SLICE_NS:
            return False
        self._spent_ns = 0
        return True


def finish[Result](work: Sliced[Result]) -> Result:
    """Run all slices at once."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: Result = end.value
        return result


def consumed[Item](items: list[Item]) -> Iterator[Item]:
    """Go through a list and empty it, so that its items are freed one by one and not all in the last slice."""
    items.reverse()
    while items:
        yield items.pop()


def sort_in_slices[Item](
    items: list[Item], key: Callable[[Item], Any], effort: Effort, *, key_ns: int
) -> Sliced[list[Item]]:
    """Return the items in order. The sort is stable. `key_ns` is the cost of one call of `key`."""
    keyed: list[tuple[Any, int]] = []
    runs = []
    for place, item in enumerate(items, 1):
        keyed.append((key(item), place - 1))
        if place % _RUN == 0 or place == len(items):
            runs.append(sorted(keyed))
            keyed = []
        if effort.spend(key_ns + 2500):
            yield
    merged = merge(*map(consumed, runs))
    ordered: list[Item] = []
    while part := [items[place] for _, place in islice(merged, _RUN)]:
        ordered += part
        if effort.spend(2500 * len(part)):
            yield
    return ordered
