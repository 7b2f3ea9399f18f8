"""Shorten what dead actors have left in a collection that is still in use: their totals, and their intervals in the context. Pure.

Each restart of a leader adds a total to every number that it increments. A fold replaces the totals of dead actors by their sum. It is an
ordinary delta, so the copies need not be equal or at rest.

Rule 1: All folds have the actor FOLDER, and a sum begins when its oldest total began. So of two sums that were made without knowing of each
other only the later one counts, as with two totals of a leader (see `cells.counting`).
Rule 2: A fold has seen all writes of the actors that it folds. A later total that appeared afterwards would count its increments twice.
Rule 3: A total of a living actor is never folded, because that actor may be adding to it.
"""

from __future__ import annotations

import struct
from math import isnan
from typing import Final

from respkv.datatypes.cells import NO_VERSION, TOTAL_HEADER_BYTES, Cell, counting, joined, sum_of, value_of
from respkv.datatypes.collection import Collection
from respkv.datatypes.context import Context
from respkv.datatypes.parts import new_part, score_of
from respkv.versions.records import HASH, NEVER, SORTED_SET, STRING, VERSION_BYTES, stamp_at, stamped

FOLDER: Final = b"\xff" * 7 + b"\xfe"
"""The actor of folds. The one above it is that of floors."""
TOTALS_MAX: Final = 2
"""A sum, and the total of the present leader."""
INTERVALS_MAX: Final = 4
NOTED_MAX: Final = 100_000
_COUNTING: Final = (HASH, SORTED_SET, STRING)
_SCORE_TOTAL: Final = struct.Struct(">dd")

Place = tuple[int, bytes]
"""The type and the name of a cell."""


class Crowded:
    """The collections that a leader has changed and that may be worth shortening. What finds no room here is noted at a later change."""

    __slots__ = ("_count", "places")

    def __init__(self) -> None:
        self.places: dict[bytes, set[Place]] = {}
        """For each key the cells with too many totals. There are none if only its context is long."""
        self._count = 0

    def note(self, key: bytes, collection: Collection) -> None:
        """Look at what was changed since the last delta."""
        if _intervals_count(collection.context) > INTERVALS_MAX:
            self._add(key, None)
        for kind, part in collection.parts.items():
            if kind in _COUNTING:
                for name, cell in part.touched.after.items():
                    if isinstance(cell, list) and len(cell[1]) > TOTALS_MAX:
                        self._add(key, (kind, name))

    def _add(self, key: bytes, place: Place | None) -> None:
        if self._count < NOTED_MAX:
            if key not in self.places:
                self.places[key] = set()
                self._count += 1
            if place is not None and place not in self.places[key]:
                self.places[key].add(place)
                self._count += 1

    def take(self) -> dict[bytes, set[Place]]:
        places, self.places, self._count = self.places, {}, 0
        return places


def _intervals_count(context: Context) -> int:
    count = 0
    for intervals in context.intervals.values():
        count += len(intervals) >> 1
    return count


def fold(collection: Collection, places: list[Place], *, living: frozenset[bytes], ripe: int, after: int, stamp: int) -> bytes:
    """Return the delta that folds some cells, or nothing if that would not shorten them. The collection is not changed.

    Totals above the stamp `ripe` stay: their actors may have begun after the `living` ones were listed.
    Nobody else has made a fold between `after` and `stamp`. Only living actors may have written the collection since `stamp`.
    """
    context, version = collection.context, stamped(stamp, FOLDER)
    ends = [intervals[-1] for actor, intervals in context.intervals.items() if actor not in living]
    if max([stamp_at(context.floor, 0), *ends]) >= stamp:
        return b""
    delta = Collection(Context())
    if collection.expiry[:VERSION_BYTES] < version:
        # No record is older than its expiry. A later one reaches the other copies by its own delta.
        delta.expiry = collection.expiry
    for kind, name in places:
        cell = collection.parts[kind].cells.get(name) if kind in collection.parts else None
        if not isinstance(cell, list):
            continue
        latest, totals = counting(cell)
        actors = {FOLDER, *[total[8:16] for total in totals if stamp_at(total, 0) <= ripe]} - living
        dead = sorted([total for total in totals if total[8:16] in actors])
        total = _sum(kind, latest, dead, version=version) if len(dead) > 1 else b""
        if not total:
            continue
        if kind not in delta.parts:
            delta.parts[kind] = new_part(kind)
        delta.parts[kind].replace(name, joined([], [total]))
        delta.gone[kind, name] = [entry[:VERSION_BYTES] for entry in cell[1] if entry[8:16] in actors]
        for actor in actors - {FOLDER}:
            seen = context.intervals.get(actor)
            last = seen[-1] if seen else context.covered_stamp(actor)
            delta.context.intervals[actor] = [last, stamp]
    if not delta.parts:
        return b""
    delta.context.intervals[FOLDER] = [after, stamp]
    return delta.pack()


def _sum(kind: int, latest: bytes | None, totals: list[bytes], *, version: bytes) -> bytes:
    """Return one total that means the same as several, or nothing if there is none."""
    header = version + min([total[16:24] for total in totals]) + (NO_VERSION if latest is None else latest[:VERSION_BYTES])
    cell: Cell = joined([] if latest is None else [latest], totals)
    if kind == SORTED_SET:
        amount = 0.0
        for total in totals:
            amount += _SCORE_TOTAL.unpack(total[TOTAL_HEADER_BYTES:])[0]
        return b"" if isnan(amount) else header + _SCORE_TOTAL.pack(amount, score_of(cell))
    amounts = [total[TOTAL_HEADER_BYTES : total.index(b" ", TOTAL_HEADER_BYTES)] for total in totals]
    return b"%b%b %b" % (header, sum_of(amounts), value_of(cell))


def floor_for(collection: Collection, stamp: int) -> bytes:
    """Return a floor of at most this stamp that shortens a long context, or nothing."""
    context = collection.context
    if collection.expiry[24:] not in NEVER:
        # An expiry below the floor is dropped.
        stamp = min(stamp, stamp_at(collection.expiry, 0) - 1)
    ends = [last for intervals in context.intervals.values() for last in intervals[1::2]]
    is_worth = len(ends) > INTERVALS_MAX and min(ends) <= stamp < max(ends)
    return stamped(stamp, b"\xff" * 8) if is_worth else b""
