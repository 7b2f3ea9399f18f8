"""The causal context of a CRDT: which writes a copy of a key has seen. Pure.

A context has a *floor* and *intervals*. The copy has seen all versions up to the floor, and for each actor also the
stamps in that actor's intervals. The interval (after, last] covers the stamps above `after`, up to and including
`last`. An actor is one run of a node's process, and only the leader of a key changes a collection. So a context usually
has one interval for each process that has led the key.

Rule: Equal contexts serialize to equal bytes. So intervals are sorted and joined, and none reaches below the floor.
"""

from __future__ import annotations

import struct
from typing import Final

from respkv.versions.records import (
    ACTOR_AT,
    COLLECTION,
    FLOOR_AT,
    FLOOR_END,
    FORM_AT,
    INTERVAL_BYTES,
    NO_FLOOR,
    STAMP_BYTES,
    VERSION_BYTES,
    pack_stamp,
    packed_intervals,
    stamp_at,
)

_INTERVAL: Final = struct.Struct(">8sQQ")
STAMP_MAX: Final = 2**64 - 1
ONE_INTERVAL: Final = b"\x00\x01"
"""The number of intervals in the record of a key that a single actor has changed."""
FOLDER: Final = b"\xff" * 7 + b"\xfe"
"""The actor of all folds (see `folding`). The only higher actor, all 0xff, is used in floors."""


class CausalContext:
    """The versions that a copy has seen."""

    __slots__ = ("floor", "intervals")

    def __init__(self, floor: bytes = NO_FLOOR) -> None:
        self.floor = floor
        self.intervals: dict[bytes, list[int]] = {}
        """Actor -> [after, last, after, last, ...], sorted."""

    def has_seen(self, version: bytes) -> bool:
        if version <= self.floor:
            return True
        intervals = self.intervals.get(version[ACTOR_AT:VERSION_BYTES])
        if intervals is None:
            return False
        stamp = stamp_at(version, 0)
        if len(intervals) == 2:
            return intervals[0] < stamp <= intervals[1]
        return any(intervals[place] < stamp <= intervals[place + 1] for place in range(0, len(intervals), 2))

    def newest(self) -> bytes:
        if len(self.intervals) == 1:
            for actor, intervals in self.intervals.items():
                newest = pack_stamp(intervals[-1]) + actor
                return newest if newest > self.floor else self.floor
        return max([self.floor, *(pack_stamp(intervals[-1]) + actor for actor, intervals in self.intervals.items())])

    def before_first(self) -> int:
        """Return a stamp below every stamp in this context."""
        if self.floor != NO_FLOOR:
            return -1
        return min([intervals[0] for intervals in self.intervals.values()], default=0)

    def common_stamp(self, other: CausalContext) -> int:
        """Return a stamp up to which `other` contains everything in this context."""
        stamp = stamp_at(other.floor, 0) - 1 if self.floor > other.floor else STAMP_MAX
        for actor, mine in self.intervals.items():
            unseen = _without(mine, [0, other.covered_stamp(actor), *other.intervals.get(actor, [])])
            stamp = min([stamp, *unseen[:1]])
        return stamp

    def covered_stamp(self, actor: bytes) -> int:
        stamp = int.from_bytes(self.floor[:STAMP_BYTES], "big")
        return stamp if actor <= self.floor[ACTOR_AT:] else max(stamp - 1, 0)

    def extend(self, actor: bytes, stamp: int) -> int:
        """Add the next write of an actor whose earlier writes have all been seen.

        Returns the `after` for a delta's interval: the actor has no write between that stamp and `stamp`.
        """
        intervals = self.intervals.get(actor)
        if intervals is None:
            after = max(stamp - 1, self.covered_stamp(actor))
            self.intervals[actor] = [after, stamp]
            return after
        after, intervals[-1] = intervals[-1], stamp
        return after

    def add(self, other: CausalContext) -> None:
        """Add all versions of another context to this one."""
        raised = other.floor > self.floor
        if raised:
            self.floor = other.floor
        for actor, theirs in other.intervals.items():
            mine = self.intervals.get(actor)
            if mine is None:
                self.intervals[actor] = list(theirs)
            elif len(theirs) == 2 and mine[-1] == theirs[0]:
                mine[-1] = theirs[1]
            elif mine != theirs:
                self.intervals[actor] = _joined(mine + theirs)
        if raised or other.floor < self.floor:
            self._cut()

    def _cut(self) -> None:
        """Trim the intervals so that none overlaps the floor."""
        for actor, intervals in list(self.intervals.items()):
            covered = self.covered_stamp(actor)
            if intervals[0] < covered:
                left: list[int] = []
                for place in range(0, len(intervals), 2):
                    if intervals[place + 1] > covered:
                        left += (max(intervals[place], covered), intervals[place + 1])
                if left:
                    self.intervals[actor] = left
                else:
                    del self.intervals[actor]

    def raise_floor(self, floor: bytes) -> None:
        self.floor = max(self.floor, floor)
        self._cut()

    def is_within(self, other: CausalContext) -> bool:
        """Return whether `other` contains every version in this context."""
        if self.floor > other.floor:
            return False
        for actor, mine in self.intervals.items():
            covered = other.covered_stamp(actor)
            theirs = other.intervals.get(actor, [])
            for place in range(0, len(mine), 2):
                after, last = max(mine[place], covered), mine[place + 1]
                if after < last and not any(
                    theirs[at] <= after and last <= theirs[at + 1] for at in range(0, len(theirs), 2)
                ):
                    return False
        return True

    def is_news_for(self, other: CausalContext) -> bool:
        """Return whether `other` contains none of the versions in this context.

        A merge can then skip the entries that only the other copy has.
        """
        if self.floor != NO_FLOOR:
            return False
        for actor, mine in self.intervals.items():
            theirs = other.intervals.get(actor)
            if theirs is None:
                if mine[0] < other.covered_stamp(actor):
                    return False
            elif mine[0] < theirs[-1] and _without(mine, [0, other.covered_stamp(actor), *theirs]) != mine:
                # The intervals overlap. Usually they come after the other's intervals, but they may also fill a gap.
                return False
        return True

    def precedes_fold_in(self, other: CausalContext) -> bool:
        """Return whether `other` has a fold, but may lack writes of a folded actor that this context has."""
        folds = other.intervals.get(FOLDER)
        if folds is not None:
            for actor, mine in self.intervals.items():
                theirs = other.intervals.get(actor)
                if theirs is not None and mine[0] < theirs[-1] <= folds[-1]:
                    return True
        return False

    def beyond(self, other: CausalContext, actors: set[bytes]) -> CausalContext:
        """Return the versions that this context has and `other` lacks, as intervals without a floor.

        The floor is turned into intervals for `actors`, and for every actor that has intervals in either context.
        """
        found = CausalContext()
        for actor in actors | self.intervals.keys() | other.intervals.keys():
            left = _without(
                [0, self.covered_stamp(actor), *self.intervals.get(actor, [])], other.intervals.get(actor, [])
            )
            left = _without(left, [0, other.covered_stamp(actor)])
            if left:
                found.intervals[actor] = _joined(left)
        return found

    def between(self, after: int, last: int) -> CausalContext:
        """Return the intervals clipped to the stamps in (after, last]."""
        found = CausalContext()
        for actor, intervals in self.intervals.items():
            kept = _without(intervals, [0, after, last, STAMP_MAX])
            if kept:
                found.intervals[actor] = kept
        return found

    def copy(self) -> CausalContext:
        copied = CausalContext(self.floor)
        copied.intervals = {actor: list(intervals) for actor, intervals in self.intervals.items()}
        return copied

    # --- serialization

    def pack(self) -> bytes:
        """Serialize the intervals, each as (actor, after, last). The floor is not included."""
        if len(self.intervals) == 1:
            for actor, intervals in self.intervals.items():
                if len(intervals) == 2:
                    return b"%b%b%b" % (actor, pack_stamp(intervals[0]), pack_stamp(intervals[1]))
        return b"".join(
            [
                _INTERVAL.pack(actor, intervals[place], intervals[place + 1])
                for actor, intervals in sorted(self.intervals.items())
                for place in range(0, len(intervals), 2)
            ]
        )


def unpack_context(floor: bytes, packed: bytes) -> CausalContext:
    context = CausalContext(floor)
    if len(packed) == INTERVAL_BYTES:
        actor, after, last = _INTERVAL.unpack(packed)
        context.intervals[actor] = [after, last]
        return context
    for actor, after, last in _INTERVAL.iter_unpack(packed):
        context.intervals.setdefault(actor, []).extend((after, last))
    return context


def context_of(record: bytes) -> CausalContext:
    """Return the causal context of a record, which need not include its elements."""
    if not record:
        return CausalContext()
    if record[FORM_AT] != COLLECTION:
        return CausalContext(record[:VERSION_BYTES])
    return unpack_context(record[FLOOR_AT:FLOOR_END], packed_intervals(record))


def _without(intervals: list[int], taken: list[int]) -> list[int]:
    """Return `intervals` minus the intervals in `taken`."""
    left = intervals
    for low, high in zip(taken[::2], taken[1::2], strict=True):
        kept: list[int] = []
        for after, last in zip(left[::2], left[1::2], strict=True):
            if after < min(last, low):
                kept += (after, min(last, low))
            if max(after, high) < last:
                kept += (max(after, high), last)
        left = kept
    return [stamp for after, last in zip(left[::2], left[1::2], strict=True) if after < last for stamp in (after, last)]


def _joined(intervals: list[int]) -> list[int]:
    """Sort intervals, and join those that overlap or touch."""
    joined: list[int] = []
    for after, last in sorted(zip(intervals[::2], intervals[1::2], strict=True)):
        if joined and after <= joined[-1]:
            joined[-1] = max(last, joined[-1])
        else:
            joined += (after, last)
    return joined
