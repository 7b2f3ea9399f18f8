"""Find what two copies of a large collection lack of each other, without sending either of them. Pure.

Both sides keep their copies as they are at the beginning. One of them asks the other for digests: of a whole type, then
of the ranges in which they differ, and at last for the cells of ranges with only a few. What either side lacks becomes
ordinary deltas.

Rule: Deltas follow one another in the order of their stamps, and each tells exactly what was written between two
stamps. So a copy is right after each of them, and it does not matter if the rest never arrives.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from heapq import merge
from typing import Any, Final

import msgspec
from xxhash import xxh64_digest

from respkv.datatypes.collection import DELTA_TIMER, Collection, identity_of, version_before
from respkv.datatypes.elements.causal_context import STAMP_MAX, CausalContext
from respkv.datatypes.elements.cells import Cell, entries_of, is_sum, joined
from respkv.datatypes.elements.sections import Section, bytes_in, hash_of
from respkv.datatypes.kinds.table import KINDS, first_kind
from respkv.datatypes.types.deadlines import DEADLINES
from respkv.versions.records import (
    ACTOR_AT,
    NEVER,
    NO_EXPIRY,
    STAMP_BYTES,
    STRING,
    TIME_IN_EXPIRY_AT,
    VERSION_BYTES,
)

RANGES_MAX: Final = 32
"""A range of several sections is divided into this many."""
RANGES_OF_SECTION: Final = 16
SECTIONS_PER_STEP: Final = 6
"""Computing their digests takes half a millisecond."""
ENTRIES_PER_DELTA: Final = 500
BYTES_PER_DELTA: Final = 128 << 10
_DIGESTS: Final = 2**64
_encode: Final = msgspec.msgpack.Encoder().encode

Entry = Any
"""(version, type, name, what it is: REMOVED, VALUE or TOTAL, its bytes).

The bytes of a removal are empty, or the removed version if the removal has to wait for a later one."""
REMOVED, VALUE, TOTAL = range(3)


class Snapshot:
    """A copy as it is now, although the collection goes on to change."""

    def __init__(self, collection: Collection) -> None:
        self.context = collection.context.copy()
        self.expiry = collection.expiry
        self.gone = collection.removed_early()
        self.identity = collection.identity()
        self._sections = {kind: part.cells.share() for kind, part in collection.parts.items() if part.cells}

    def kinds(self) -> list[int]:
        return list(self._sections)

    def prepare(self) -> Iterator[None]:
        """Compute the digests of all sections in small steps.

        Those that have not changed since the last time have theirs.
        """
        steps = 0
        for sections in self._sections.values():
            for _, section in sections:
                if not section.digest:
                    section.compute_digest()
                    steps += 1
                    if not steps % SECTIONS_PER_STEP:
                        yield

    def _overlapping(self, kind: int, start: bytes, end: bytes) -> list[tuple[bytes, bytes, Section]]:
        """Return (first place, first place of the next section, section) for each section that overlaps a range."""
        sections = self._sections.get(kind, [])
        starts = [place for place, _ in sections]
        first = max(bisect_right(starts, start) - 1, 0)
        last = bisect_left(starts, end) if end else len(starts)
        return [
            (starts[number], starts[number + 1] if number + 1 < len(starts) else b"", sections[number][1])
            for number in range(first, last)
        ]

    def cells(self, kind: int, start: bytes, end: bytes) -> dict[bytes, Cell]:
        """Return the cells from one place up to another, which is not included.

        An empty end stands for the last one.
        """
        return {
            name: cell
            for _, _, section in self._overlapping(kind, start, end)
            for place, name, cell in _placed(kind, section.view())
            if start <= place and (not end or place < end)
        }

    def pieces(self, kind: int, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Divide a range into parts of a few sections."""
        lows = [low for low, _, _ in self._overlapping(kind, start, end)][SECTIONS_PER_STEP::SECTIONS_PER_STEP]
        return zip([start, *lows], [*lows, end], strict=True)

    def digests(self, kind: int, starts: list[bytes], end: bytes) -> list[int]:
        """Return the digest of each of several ranges that follow one another. That of a range without cells is 0."""
        sums = [0] * len(starts)
        for low, high, section in self._overlapping(kind, starts[0], end):
            first = bisect_right(starts, low) - 1
            last = bisect_left(starts, high) - 1 if high else len(starts) - 1
            if first == last >= 0 and (not end or (high and high <= end)):
                sums[first] += section.digest or section.compute_digest()
                continue
            for place, name, cell in _placed(kind, section.view()):
                if starts[0] <= place and (not end or place < end):
                    sums[bisect_right(starts, place) - 1] += hash_of(name, cell)
        return [total % _DIGESTS for total in sums]

    def divide(self, kind: int, start: bytes, end: bytes, *, cells_max: int) -> tuple[list[bytes], dict[bytes, Cell]]:
        """Return the places at which to divide a range, or else its cells.

        The cells are returned if they are short and at most `cells_max`, or if there is only one.
        """
        sections = self._overlapping(kind, start, end)
        if len(sections) > 1:
            step = -(-len(sections) // RANGES_MAX)
            return [start, *[low for low, _, _ in sections[step::step]]], {}
        cells = self.cells(kind, start, end)
        places = sorted([place for place, _, _ in _placed(kind, cells)])
        if (len(cells) <= cells_max and bytes_in(cells) <= BYTES_PER_DELTA) or not cells or places[0] == places[-1]:
            return [], cells
        step = -(-len(places) // RANGES_OF_SECTION)
        return [start, *sorted({place for place in places[step::step] if place > places[0]})], {}


class Comparison:
    """What this node and another one lack of each other's copies."""

    def __init__(self, mine: Snapshot, theirs: Collection, their_kinds: list[int]) -> None:
        """`theirs` needs no elements. If one of the two has dropped a value that the other has, it is changed."""
        _forget_dropped(mine, mine.kinds(), theirs, their_kinds)
        _forget_dropped(theirs, their_kinds, mine, mine.kinds())
        self._mine = mine
        self._theirs = theirs
        self._incoming = [_removals(theirs.removed_early(), mine, mine.kinds(), writer=theirs)]
        self._outgoing = [_removals(mine.gone, theirs, their_kinds, writer=mine)]
        self._writers: set[bytes] = set()
        """The actors of all entries that either side lacks."""

    def add(self, kind: int, start: bytes, end: bytes, theirs: dict[bytes, Cell]) -> Iterator[None]:
        """Compare the cells of one range in small steps, given all that the other node has there."""
        placed = list(_placed(kind, theirs))
        for low, high in self._mine.pieces(kind, start, end):
            near = {name: cell for place, name, cell in placed if low <= place and (not high or place < high)}
            self._add(kind, self._mine.cells(kind, low, high), near)
            yield

    def _add(self, kind: int, mine: dict[bytes, Cell], theirs: dict[bytes, Cell]) -> None:
        incoming: list[Entry] = []
        outgoing: list[Entry] = []
        for name in mine.keys() | theirs.keys():
            my_cell, their_cell = mine.get(name), theirs.get(name)
            if their_cell is None and isinstance(my_cell, bytes):
                _sort_out(
                    [(my_cell[:VERSION_BYTES], kind, name, VALUE, my_cell)], self._theirs.context, outgoing, incoming
                )
            elif my_cell is None and isinstance(their_cell, bytes):
                _sort_out(
                    [(their_cell[:VERSION_BYTES], kind, name, VALUE, their_cell)],
                    self._mine.context,
                    incoming,
                    outgoing,
                )
            elif my_cell != their_cell:
                my_entries, their_entries = _entries(kind, name, my_cell), _entries(kind, name, their_cell)
                taken: list[Entry] = []
                given: list[Entry] = []
                _sort_out(their_entries - my_entries, self._mine.context, taken, given)
                _sort_out(my_entries - their_entries, self._theirs.context, given, taken)
                incoming += _with_whole_folds(taken)
                outgoing += _with_whole_folds(given)
        for found, entries in ((self._incoming, incoming), (self._outgoing, outgoing)):
            if entries:
                entries.sort()
                self._writers |= {entry[0][ACTOR_AT:] for entry in entries if entry[3] != REMOVED}
                found.append(entries)

    def incoming(self) -> Iterator[bytes]:
        """Yield the deltas that this node lacks."""
        return _deltas(self._incoming, self._theirs.context, self._mine.context, self._theirs.expiry, self._writers)

    def outgoing(self) -> Iterator[bytes]:
        """Yield the deltas that the other node lacks."""
        return _deltas(self._outgoing, self._mine.context, self._theirs.context, self._mine.expiry, self._writers)


def _placed(kind: int, cells: dict[bytes, Cell]) -> Iterator[tuple[bytes, bytes, Cell]]:
    """Return (place, name, cell) for each cell. `sections` explains places."""
    return zip(cells if kind in KINDS.ordered else map(xxh64_digest, cells), cells, cells.values(), strict=True)


def _forget_dropped(
    reader: Snapshot | Collection, kinds: list[int], other: Snapshot | Collection, other_kinds: list[int]
) -> None:
    """Let a string whose value was dropped at its expiry get that value back, as in a merge (see `collection`)."""
    is_dropped = not kinds and not reader.context.intervals and reader.expiry[TIME_IN_EXPIRY_AT:] not in NEVER
    lives_longer = other.context.floor == reader.context.floor and other.expiry > reader.expiry
    if is_dropped and lives_longer and STRING in other_kinds:
        reader.context, reader.expiry = CausalContext(version_before(reader.context.floor)), NO_EXPIRY


def _removals(
    gone: list[tuple[int, bytes, bytes]],
    reader: Snapshot | Collection,
    kinds: list[int],
    *,
    writer: Snapshot | Collection,
) -> list[Entry]:
    """Return what the first delta for `reader` removes.

    `gone` are the removals that the other copy, `writer`, remembers. `reader` holds the types `kinds`.
    """
    is_dropped = not kinds and not reader.context.intervals
    if is_dropped and NO_EXPIRY != reader.expiry <= writer.expiry and writer.context.has_seen(reader.context.floor):
        # This was a string, whose value was dropped when it expired. The log still has it, and would bring it back with
        # a later expiry. Without one, the string gives way as a whole, and its removal would be remembered for ever.
        gone = [*gone, (STRING, b"", reader.context.floor)]
    return sorted([(version, kind, name, REMOVED, b"") for kind, name, version in gone])


def _entries(kind: int, name: bytes, cell: Cell) -> set[Entry]:
    values, totals = entries_of(cell)
    return {(entry[:VERSION_BYTES], kind, name, VALUE, entry) for entry in values} | {
        (entry[:VERSION_BYTES], kind, name, TOTAL, entry) for entry in totals
    }


def _sort_out(extra: Iterable[Entry], seen: CausalContext, news: list[Entry], removed: list[Entry]) -> None:
    """Sort out the entries that only one copy has: they are new to the other one, or it has removed them."""
    for entry in extra:
        if seen.has_seen(entry[0]):
            removed.append((*entry[:3], REMOVED, b""))
        else:
            news.append(entry)


def _with_whole_folds(entries: list[Entry]) -> list[Entry]:
    """Move the removal of what a sum replaces into the delta of that sum.

    In an earlier one, it would lower the number.
    """
    for version, kind, name, what, total in entries:
        if what == TOTAL and is_sum(total) and (numbers := KINDS.all[kind].numbers) is not None:
            replaced = numbers.replaced_by(total)
            return [
                (version, kind, name, REMOVED, entry[0])
                if entry[3] == REMOVED and entry[0] < version and (entry[0] in replaced or is_sum(entry[0]))
                else entry
                for entry in entries
            ]
    return entries


def _deltas(  # noqa: PLR0917
    found: list[list[Entry]], context: CausalContext, seen: CausalContext, expiry: bytes, writers: set[bytes]
) -> Iterator[bytes]:
    """Yield what a copy with `context` has to tell one that has `seen` less."""
    news = context.beyond(seen, writers)
    last_found = max([entries[-1][0] for entries in found if entries], default=b"")
    if context.floor > seen.floor and (news.intervals or last_found > news.newest()):
        # The floor may be the version of a string that was removed since, and is still on its way to the reader.
        news = context.beyond(seen, writers | {context.floor[ACTOR_AT:]})
        if last_found > news.newest():
            # What the floor has removed needs a delta that is as late. The floor also covers actors that never wrote.
            unused = context.floor
            while unused[ACTOR_AT:] in seen.intervals:
                unused = version_before(unused)
            news = context.beyond(seen, writers | {context.floor[ACTOR_AT:], unused[ACTOR_AT:]})
    if not news.intervals:
        return
    newest = news.newest()
    cells: dict[int, dict[bytes, tuple[list[bytes], list[bytes]]]] = {}
    gone: set[tuple[int, bytes, bytes]] = set()
    after = size = count = 0
    last = b""
    for version, kind, name, what, entry in merge(*found):
        if (count >= ENTRIES_PER_DELTA or size >= BYTES_PER_DELTA) and last and version[:STAMP_BYTES] != last:
            stamp = int.from_bytes(last, "big")
            yield _pack(news.between(after, stamp), expiry, cells, gone)
            cells, gone, after, size, count = {}, set(), stamp, 0, 0
        if what == REMOVED:
            if (entry or version) < newest:
                gone.add((kind, name, entry or version))
            last = b""
        else:
            cells.setdefault(kind, {}).setdefault(name, ([], []))[what == TOTAL].append(entry)
            last = version[:STAMP_BYTES]
        size += len(name) + len(entry)
        count += 1
    yield _pack(news.between(after, STAMP_MAX), expiry, cells, gone)


def _pack(
    context: CausalContext,
    expiry: bytes,
    cells: dict[int, dict[bytes, tuple[list[bytes], list[bytes]]]],
    gone: set[tuple[int, bytes, bytes]],
) -> bytes:
    packed = {
        kind: {name: joined(values, totals) for name, (values, totals) in named.items()}
        for kind, named in cells.items()
    }
    # Every delta tells the expiry, because copies that had expired before are dropped. It cannot be later than what the
    # delta has seen.
    expiry = min(expiry[:VERSION_BYTES], context.newest()) + expiry[VERSION_BYTES:]
    timer = DELTA_TIMER if DEADLINES in packed else b""
    return identity_of(context, expiry, first_kind(packed), timer) + _encode((packed, sorted(gone)))
