"""Which moments of an archive can be restored, and which writes were logged after them. Pure.

A *moment* is a stamp of the hybrid clock. This file works out the ranges of moments that the nodes' bases and logs
cover together.

Rule 1: A node counts for a moment only if its chain reaches beyond it. If the chain ends earlier, the node may have
kept running and let tombstones be reaped, so its old records could bring deleted keys back.
"""

from __future__ import annotations

import enum
from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from respkv.backup.archive.chains import Chain, Span
from respkv.backup.archive.layout import Flush, PieceName
from respkv.backup.archive.runs import Run
from respkv.backup.coverage import Coverage
from respkv.backup.cut import ConsistentCut
from respkv.backup.shares import Summary
from respkv.ids import NodeId
from respkv.moments.notes import Clocks, moment_of
from respkv.versions.clock import LOGIC_BITS

TOGETHER_MS: Final = 5000
"""Two consecutive clock notes that are further apart show that the node was down, or that its clock has jumped."""
LAG_MS: Final = 7000
"""How far apart the chains of running nodes can end: the intervals of notes, syncs and pieces, and a margin."""
TAIL_PIECES_MAX: Final = 1200
"""How many pieces of a chain are searched for writes. An idle node stores this many in an hour."""
_MILLISECOND: Final = 1 << LOGIC_BITS


class Notes(NamedTuple):
    """The clock notes of a piece, and where changes were logged between them."""

    clocks: list[Clocks]
    changes: Container[int]
    """The indexes of the clock notes that are followed by a write or a state note. -1 is the note before the piece."""
    begins_segment: bool
    """True for the first piece after each start of the node, and for some others."""


NotesOf = Callable[[Chain, PieceName], Notes | None]
"""Reads the notes of a piece. Returns None if the piece is damaged."""


class Stretch(NamedTuple):
    """A range of moments that can be restored, all with the same coverage."""

    first: Clocks
    last: Clocks
    coverage: Coverage


def spans_at(chains: Iterable[Chain], moment: int) -> dict[NodeId, list[Span]]:
    """Return the spans that contain a moment, by node, with the newest base first."""
    found: dict[NodeId, list[Span]] = {}
    spans = [span for chain in chains for span in chain.spans if span.has(moment)]
    for span in sorted(spans, key=lambda span: span.base.clocks, reverse=True):
        found.setdefault(span.chain.node, []).append(span)
    return found


def attendance_at(chains: Iterable[Chain], moment: int) -> ConsistentCut | None:
    """Return a cut without rows, which tells which nodes are missing at a moment. None if all of them are."""
    states = {node: spans[0].chain.standing_at(moment) for node, spans in spans_at(chains, moment).items()}
    summaries = {node: Summary(state, 0, {}) for node, state in states.items() if state is not None}
    return ConsistentCut(summaries, read=lambda _: []) if summaries else None


def coverage_at(chains: Sequence[Chain], moment: int) -> Coverage:
    cut = attendance_at(chains, moment)
    return Coverage.NONE if cut is None else cut.coverage


def just_before(clocks: Clocks) -> Clocks:
    """Return the last moment that does not include a note."""
    return Clocks(moment_of(clocks.stamp) - _MILLISECOND, clocks.wall_ms - 1)


def stretches_of(chains: Sequence[Chain]) -> list[Stretch]:
    """Return the ranges of moments that can be restored, in the order of time."""
    changes = {span.end for chain in chains for span in chain.spans}
    changes |= {each.clocks for chain in chains for each in chain.index.standings}
    for chain in chains:
        # Later bases of the same run change nothing.
        changes.update({span.end: span.base.clocks for span in reversed(chain.spans)}.values())
    moments = {moment_of(clocks.stamp): clocks.wall_ms for clocks in sorted(changes)}
    found: list[Stretch] = []
    for first, following in pairwise(Clocks(*each) for each in moments.items()):
        stretch = Stretch(first, just_before(following), coverage_at(chains, first.stamp))
        if found and found[-1].coverage == stretch.coverage:
            stretch = stretch._replace(first=found.pop().first)
        found.append(stretch)
    return [stretch for stretch in found if stretch.coverage != Coverage.NONE]


class Tail(enum.IntEnum):
    """Which writes the chains have after a moment."""

    NO_WRITES = 0
    RAGGED = 1
    """Only writes within `LAG_MS`. If all nodes are lost at once, some have always uploaded more than others."""
    LATER_WRITES = 2
    """Writes more than `LAG_MS` later, or a part of a log that may contain such writes."""


def tail_of(chains: Iterable[Chain], moment: Clocks, notes_of: NotesOf) -> Tail:
    runs = [(chain, run) for chain in chains for run in chain.runs if run.stamps[-1] > moment.stamp]
    return max([_tail_of(chain, run, moment, notes_of) for chain, run in runs], default=Tail.NO_WRITES)


def _tail_of(chain: Chain, run: Run, moment: Clocks, notes_of: NotesOf) -> Tail:
    first = bisect_right(run.stamps, moment.stamp)
    # If a run begins after the moment and has a base, that base contains any writes of the gap before the run.
    is_new = not first and any(span.run is run and span.base.clocks.stamp > moment.stamp for span in chain.spans)
    if is_new or len(run) - first > TAIL_PIECES_MAX:
        return Tail.LATER_WRITES
    # Time is measured by adding up the steps of this node's wall clock, which may differ from other nodes' clocks, or
    # be set back.
    elapsed_ms, wall_ms = 0, moment.wall_ms
    found, has_moment = Tail.NO_WRITES, False
    for clocks, has_changes in _notes_from(chain, run, first, notes_of):
        if clocks.stamp <= moment.stamp:
            has_moment = True
        else:
            elapsed_ms += abs(clocks.wall_ms - wall_ms)
            # The writes before a run that begins after the moment are unknown.
            if has_changes or not has_moment:
                if elapsed_ms > LAG_MS:
                    return Tail.LATER_WRITES
                found = Tail.RAGGED
        wall_ms = clocks.wall_ms
    return found


def _notes_from(chain: Chain, run: Run, first: int, notes_of: NotesOf) -> Iterator[tuple[Clocks, bool]]:
    """Yield the clock notes from a piece on, each with whether changes may follow it."""
    for index in range(first, len(run)):
        notes = notes_of(chain, run[index])
        if index:
            yield run.clocks(index - 1), notes is None or -1 in notes.changes
        if notes is None:
            yield run.clocks(index), True
        else:
            yield from ((clocks, number in notes.changes) for number, clocks in enumerate(notes.clocks))


def flushes_in(chains: Iterable[Chain]) -> list[Flush]:
    """Return the latest flushes, each with the earliest time at which a node learnt of it."""
    heard = sorted((flush for chain in chains for flush in chain.index.flushes), key=lambda flush: -flush.wall_ms)
    earliest = {(flush.stamp, *flush.databases): flush for flush in heard}
    return sorted(earliest.values(), key=lambda flush: (flush.stamp, flush.wall_ms))
