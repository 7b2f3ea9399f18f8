"""Runs: neighbouring partitions with the same replicas in the same order. Pure.

CLUSTER SLOTS has one entry for each run, and some clients fetch it for each request. So where a plan may choose among
partitions, it changes those at the ends of runs.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

from respkv import formats

SMALL_RING = 64
"""A ring of up to this many partitions has a short map in any order, so it is not kept in runs."""
ENDS_COMPARED = 128
"""How many ends of runs one choice looks at, besides one for each partition that it needs."""


def keeps_runs(ring_size: int, format_in_use: int) -> bool:
    """Return whether the distributed partitions of a ring are dealt and moved in runs."""
    return ring_size > SMALL_RING and formats.RUNS.is_in(format_in_use)


class Runs:
    """Follows the runs in the replica sets of a plan, while the plan changes them."""

    def __init__(self, sets: list[list[int]]) -> None:
        self._sets = sets
        self._changed: set[int] = set()
        self._with_owner: dict[int, dict[int, tuple[list[int], int]]] = {}
        """What `with_owner` has returned for each partition, until it or a neighbour changes."""
        self.ends: set[int] = set()
        """The first and the last partition of each run."""

    def look_at(self, partition: int) -> None:
        """Note whether a partition ends a run."""
        if self._neighbours(partition).count(self._sets[partition]) < 2:
            self.ends.add(partition)
        else:
            self.ends.discard(partition)

    def note_change(self, partition: int) -> None:
        self._changed.add(partition)
        for each in range(max(partition - 1, 0), min(partition + 2, len(self._sets))):
            self.look_at(each)
            self._with_owner.pop(each, None)

    def added_by(self, partition: int, replicas: list[int]) -> int:
        """Return how many more runs there are if a partition gets other replicas. It can be negative."""
        neighbours = self._neighbours(partition)
        return neighbours.count(self._sets[partition]) - neighbours.count(replicas)

    def with_owner(self, owner: int, partition: int) -> tuple[list[int], int]:
        """Return the replicas of a partition with another owner, and how many runs that adds."""
        known = self._with_owner.setdefault(partition, {})
        if owner not in known:
            replicas = self._led_by(owner, partition)
            known[owner] = replicas, self.added_by(partition, replicas)
        return known[owner]

    def _led_by(self, owner: int, partition: int) -> list[int]:
        """Return the replicas of a partition with another owner, in the order of a neighbour if one has them."""
        replicas = self._sets[partition]
        for neighbour in self._neighbours(partition):
            if neighbour[0] == owner and set(neighbour) == set(replicas):
                return neighbour
        return [owner, *(place for place in replicas if place != owner)]

    def starting_at(self, end: int) -> Iterator[int]:
        """Yield the partitions of a run, from one of its ends. The caller may change each one that it has got."""
        sets, replicas = self._sets, list(self._sets[end])
        for partition in range(end, len(sets)) if sets[end + 1 : end + 2] == [replicas] else range(end, -1, -1):
            if sets[partition] != replicas:
                return
            yield partition

    def choose(
        self, offers: set[int], count: int, *, changed: Callable[[list[int]], list[int]], rng: random.Random
    ) -> list[int]:
        """Return up to `count` of the offers, so that few runs are added when their replicas are `changed`."""

        def cost(end: int) -> tuple[int, bool]:
            # To begin beside another change would stop that one from growing.
            is_in_the_way = end - 1 in self._changed or end + 1 in self._changed
            return self.added_by(end, changed(self._sets[end])), is_in_the_way

        ends = sorted(offers & self.ends) or sorted(offers)[:1]
        chosen: dict[int, None] = {}
        for end in sorted(rng.sample(ends, min(len(ends), count + ENDS_COMPARED)), key=cost):
            for partition in self.starting_at(end):
                if len(chosen) == count or partition not in offers:
                    break
                chosen[partition] = None
        return list(chosen)

    def _neighbours(self, partition: int) -> list[list[int]]:
        return self._sets[max(partition - 1, 0) : partition] + self._sets[partition + 1 : partition + 2]
