"""Compacts counters that many successive leaders have incremented. Pure.

A counter is a CRDT: it has one running *total* for each *actor* that has incremented it, and its value is their sum
(see `cells`). An actor is one run of a node, so each restart of a leader adds a total, and an interval in the key's
record of seen writes (its causal context). Without compaction, a key that is never idle would grow for ever.

A *fold* compacts the totals of actors that have ended. It keeps the oldest one as the *anchor*, and replaces the others
with their *sum*. Replicas merge a fold like any other write, so clients can go on using the key.

Folds are invisible to clients, for these reasons:

Rule 1: A total is folded only if all replicas have seen it, and it is so old that no write can still fall between the
folded totals. So a later write removes or overrides all of them or none, whether or not it has seen the fold.
Rule 2: Removing the anchor also removes the sum (see `cells`). This handles a deletion that has not seen the fold. A
removal is never undone, so the order of merges does not matter.
Rule 3: A new sum lists the totals that it has replaced, and a command that removes the sum removes these too. This
handles a replica that gets the deletion before the fold. Once all replicas have the sum, another fold drops the list.
Rule 4: A fold has seen all writes of the actors that it folds, and its causal context says so. If a later total of such
an actor arrived afterwards, its increments would count twice. So the total of a living actor is never folded.
Rule 5: A sum has the timestamp at which its anchor began, and all sums are written under one reserved actor
(`FOLDER`). So only the later of two sums counts, as with two totals of one leader (see `cells.counting`). It includes
the earlier sum, even without having seen it.
Rule 6: A *reset*, such as DEL, leaves a *receipt* for the amount that it has removed from another leader's total (see
`receipts`). A total with a receipt is not folded. A fold removes a receipt that applies to no total, once all replicas
have the reset that wrote the receipt, and all earlier writes.
Rule 7: A hash field is not folded while it has an expiry time in the past, because its totals decide whether that
expiry still applies (see `deadlines`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import FOLDER, CausalContext
from respkv.datatypes.elements.cells import (
    TOTAL_BASE_AT,
    TOTAL_BEGAN_AT,
    Cell,
    anchor_of,
    entries_of,
    is_sum,
    joined,
    versions_in,
)
from respkv.datatypes.elements.numbers import Numbers
from respkv.datatypes.elements.receipts import RECEIPTS, is_in_use, name_of
from respkv.datatypes.kinds.table import KINDS, new_part, numbers_of
from respkv.datatypes.types.deadlines import FIELD_DEADLINES, TIME_AT
from respkv.versions.clock import milliseconds
from respkv.versions.records import (
    ACTOR_AT,
    HASH,
    NEVER,
    TIME_IN_EXPIRY_AT,
    VERSION_BYTES,
    stamp_at,
    stamped,
)

TOTALS_MAX: Final = 3
"""The totals that remain after a fold: an anchor, its sum, and the total of the current leader."""
INTERVALS_MAX: Final = 4
NOTED_MAX: Final = 100_000

Place = tuple[int, bytes]
"""The type and the name of a cell."""


class FoldCandidates:
    """The keys that this leader has changed and that may be worth compacting.

    Candidates beyond `NOTED_MAX` are dropped, and are noted again at a later change.
    """

    __slots__ = ("_count", "far_leaders_count", "places", "with_receipts")

    def __init__(self) -> None:
        self.places: dict[bytes, set[Place]] = {}
        """For each key, the cells with too many totals. The set is empty if only the causal context is too long."""
        self._count = 0
        self.far_leaders_count = 0
        """How many leaders each key has in other regions. Set by `repair.reaping.shortening`.

        Their totals and intervals cannot be compacted, so they raise the thresholds.
        """
        self.with_receipts: dict[bytes, int] = {}
        """The keys that have receipts, each with the stamp at which it was noted, oldest first."""

    def note(self, key: bytes, collection: Collection) -> None:
        """Check the causal context, and the cells that have changed since the last delta, for candidates."""
        if _intervals_count(collection.context) > INTERVALS_MAX + self.far_leaders_count:
            self.add(key, None)
        for kind, part in collection.parts.items():
            if kind in KINDS.counting:
                for name, cell in part.touched.after.items():
                    if isinstance(cell, list) and len(cell[1]) >= TOTALS_MAX and self._is_worth_folding(kind, cell[1]):
                        self.add(key, (kind, name))
            elif kind == RECEIPTS:
                self.note_receipts(key, stamp_at(collection.context.newest(), 0))

    def note_receipts(self, key: bytes, stamp: int) -> None:
        if key not in self.with_receipts and len(self.with_receipts) < NOTED_MAX:
            self.with_receipts[key] = stamp

    def take_with_receipts(self, ripe: int) -> list[bytes]:
        """Return the keys with receipts that were noted up to a stamp, and forget them."""
        keys: list[bytes] = []
        for key, stamp in self.with_receipts.items():
            if stamp > ripe:
                break
            keys.append(key)
        for key in keys:
            del self.with_receipts[key]
        return keys

    def note_all(self, key: bytes, collection: Collection) -> None:
        """Check all cells of an idle collection for candidates. The cells of a large one are skipped, to save time."""
        if RECEIPTS in collection.parts:
            self.note_receipts(key, 0)
        if collection.count() <= sections.CELLS_MAX:
            for kind, part in collection.parts.items():
                for name, cell in part.cells.items():
                    if isinstance(cell, list) and self._is_worth_folding(kind, cell[1]):
                        self.add(key, (kind, name))

    def _is_worth_folding(self, kind: int, totals: list[bytes]) -> bool:
        if len(totals) > TOTALS_MAX + self.far_leaders_count:
            return True
        for total in totals:  # noqa: SIM110 - a generator would take longer than the check
            if is_sum(total) and numbers_of(kind).replaced_by(total):
                return True
        return False

    def add(self, key: bytes, place: Place | None) -> None:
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


def _intervals_count(context: CausalContext) -> int:
    count = 0
    for intervals in context.intervals.values():
        count += len(intervals) >> 1
    return count


class FoldBasis(NamedTuple):
    """What a leader has learned from all members before it folds a key."""

    stamp: int
    """The stamp of the fold. It was taken before the members were asked."""
    living: frozenset[bytes]
    """The current actors of the members. Their totals can still grow."""
    ripe: int
    """Totals above this stamp are not folded.

    An older write may still be in flight, or their actor may have started after the members were asked.
    """
    replicas: list[CausalContext]
    """Each replica's causal context for the key."""


def fold(collection: Collection, places: Iterable[Place], basis: FoldBasis, *, after: int) -> Collection | None:
    """Return the delta that folds some cells, or None if nothing can be folded. The collection is not changed.

    The caller guarantees that no other node has made a fold between the stamp `after` and `basis.stamp`.
    """
    context, stamp, version = collection.context, basis.stamp, stamped(basis.stamp, FOLDER)
    ends = [intervals[-1] for actor, intervals in context.intervals.items() if actor not in basis.living]
    if max([stamp_at(context.floor, 0), *ends]) >= stamp:
        return None
    delta = Collection(CausalContext())
    if collection.expiry[:VERSION_BYTES] < version:
        # A record's version must not be older than its expiry's. A later expiry is replicated by its own delta.
        delta.expiry = collection.expiry
    is_everywhere = RECEIPTS in collection.parts and all(map(context.between(0, basis.ripe).is_within, basis.replicas))
    for kind, name in places:
        cell = collection.parts[kind].cells.get(name) if kind in collection.parts else None
        if kind == RECEIPTS:
            if cell is not None and is_everywhere and _is_spent(collection, name, cell, basis):
                delta.gone[kind, name] = versions_in(cell)
            continue
        if kind == HASH and _is_overdue(collection, name, stamp):
            continue
        numbers, living = numbers_of(kind), basis.living | _with_receipts(collection, kind, name)
        dead = _foldable(numbers, cell, basis._replace(living=living))
        total = _sum(numbers, cell, dead, version=version) if dead else b""
        if not total:
            continue
        if kind not in delta.parts:
            delta.parts[kind] = new_part(kind)
        delta.parts[kind].replace(name, joined([], [total]))
        delta.gone[kind, name] = [entry[:VERSION_BYTES] for entry in dead[1:]]
        # `CausalContext.precedes_fold_in` relies on the interval of the anchor's actor.
        for actor in {entry[ACTOR_AT:VERSION_BYTES] for entry in dead} - {FOLDER}:
            seen = context.intervals.get(actor)
            delta.context.intervals[actor] = [seen[-1] if seen else context.covered_stamp(actor), stamp]
    if not delta.gone:
        return None
    delta.context.intervals[FOLDER] = [after, stamp]
    return delta


def _is_overdue(collection: Collection, name: bytes, stamp: int) -> bool:
    cell = collection.parts[FIELD_DEADLINES].cells.get(name) if FIELD_DEADLINES in collection.parts else None
    return any(stamp_at(entry, TIME_AT) <= milliseconds(stamp) for entry in entries_of(cell)[0])


def _with_receipts(collection: Collection, kind: int, name: bytes) -> set[bytes]:
    """Return the actors whose totals in a cell have receipts."""
    if RECEIPTS not in collection.parts or kind not in collection.parts:
        return set()
    receipts, totals = collection.parts[RECEIPTS].cells, entries_of(collection.parts[kind].cells.get(name))[1]
    return {total[ACTOR_AT:VERSION_BYTES] for total in totals if name_of(kind, name, total) in receipts}


def _is_unused(collection: Collection, name: bytes, cell: Cell) -> bool:
    numbers = collection.parts.get(name[0])
    return not is_in_use(name, cell, None if numbers is None else numbers.cells)


def _is_spent(collection: Collection, name: bytes, cell: Cell, basis: FoldBasis) -> bool:
    """Return whether a receipt can be removed: it applies to no total, and no such total can still arrive."""
    return _is_unused(collection, name, cell) and all(
        stamp_at(version, 0) <= basis.ripe and all(seen.has_seen(version) for seen in basis.replicas)
        for version in versions_in(cell)
    )


def unused_receipts(collection: Collection, ends_step: Callable[[], bool]) -> Iterator[dict[bytes, int]]:
    """Yield the names of the receipts that apply to no total, with their stamps, section by section.

    A step also ends once `ends_step` returns True. The collection may change between two steps.
    """
    place = b""
    while RECEIPTS in collection.parts:
        _, place, unit = collection.parts[RECEIPTS].cells.span_at(place)
        unused: dict[bytes, int] = {}
        for name, cell in list(sections.as_section(unit).view().items()):
            if _is_unused(collection, name, cell):
                unused[name] = stamp_at(max(versions_in(cell)), 0)
            if collection.is_divided() and ends_step():
                yield unused
                unused = {}
        yield unused
        if not place:
            return


def totals_count(collection: Collection, place: Place) -> int:
    cell = collection.parts[place[0]].cells.get(place[1]) if place[0] in collection.parts else None
    return len(cell[1]) if isinstance(cell, list) else 0


def _foldable(numbers: Numbers, cell: Cell, basis: FoldBasis) -> list[bytes]:
    """Return the anchor and then the totals to replace, or nothing if a fold is not safe or would gain nothing."""
    totals = numbers.counting_totals(cell)
    if not totals or len(totals) != len(cell[1]):
        # Some totals do not count. The next increment removes them.
        return []
    sums = [total for total in totals if is_sum(total)]
    others = sorted([total for total in totals if not is_sum(total)])
    dead = [
        total
        for total in others
        if total[ACTOR_AT:VERSION_BYTES] not in basis.living and stamp_at(total, 0) <= basis.ripe
    ]
    anchors = [total for total in others if total[:VERSION_BYTES] == anchor_of(sums[0])] if sums else dead[:1]
    replaced = sorted([total for total in dead + sums if total not in anchors])
    if not anchors or not replaced or (len(replaced) == 1 and not numbers.replaced_by(replaced[0])):
        return []
    is_everywhere = all(seen.has_seen(total[:VERSION_BYTES]) for seen in basis.replicas for total in anchors + replaced)
    return anchors + replaced if is_everywhere else []


def _sum(numbers: Numbers, cell: Cell, dead: list[bytes], *, version: bytes) -> bytes:
    """Return the sum that replaces `dead[1:]`, or empty bytes if every sum would change the number's value."""
    anchor, replaced = dead[0], dead[1:]
    header = version + anchor[TOTAL_BEGAN_AT:TOTAL_BASE_AT] + anchor[:VERSION_BYTES]
    # An earlier sum need not be listed, because it has the same anchor.
    names = b"".join([total[:VERSION_BYTES] for total in replaced if not is_sum(total)])
    return numbers.sum_for(cell, replaced, header=header, versions=names)


def floor_for(collection: Collection, stamp: int) -> bytes:
    """Return a floor at or below `stamp` that shortens a long causal context, or empty bytes if none does."""
    context = collection.context
    if collection.expiry[TIME_IN_EXPIRY_AT:] not in NEVER:
        # Keep the floor below the version of the expiry, which would be dropped otherwise.
        stamp = min(stamp, stamp_at(collection.expiry, 0) - 1)
    ends = [last for intervals in context.intervals.values() for last in intervals[1::2]]
    is_worth = len(ends) > INTERVALS_MAX and min(ends) <= stamp < max(ends)
    return stamped(stamp, b"\xff" * 8) if is_worth else b""
