"""Which moments of an archive can be restored, and which one belongs to a time. Pure.

Rule 1: A node counts for a moment only if its chain reaches beyond it. One that ends earlier may have run on, and let
tombstones be reaped.
Rule 2: A time is turned into a moment by the wall times in the notes of most nodes. After one wrong clock, the hybrid
clocks of all nodes can be hours ahead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from statistics import median_high
from typing import Final, NamedTuple

from respkv.archive.chains import Chain, Span
from respkv.archive.layout import Flush, PieceName
from respkv.ids import NodeId
from respkv.moments.coverage import Coverage
from respkv.moments.cut import Cut
from respkv.moments.notes import Clocks, moment_of
from respkv.moments.shares import Summary
from respkv.versions.clock import LOGIC_BITS

TOGETHER_MS: Final = 5000
"""Chains that end within this time have ended together. Notes that are further apart show that a node was away."""
_MILLISECOND: Final = 1 << LOGIC_BITS


class Stretch(NamedTuple):
    """Moments that can be restored."""

    first: Clocks
    last: Clocks
    coverage: Coverage


def spans_at(chains: Iterable[Chain], moment: int) -> dict[NodeId, list[Span]]:
    """Return for each node that has a moment the spans that have it, with the newest base first."""
    found: dict[NodeId, list[Span]] = {}
    spans = [span for chain in chains for span in chain.spans if span.has(moment)]
    for span in sorted(spans, key=lambda span: span.base.clocks, reverse=True):
        found.setdefault(span.chain.node, []).append(span)
    return found


def attendance_at(chains: Iterable[Chain], moment: int) -> Cut | None:
    """Return a cut without rows, which tells who is missing at a moment, or None if no node has it."""
    states = {node: spans[0].chain.standing_at(moment) for node, spans in spans_at(chains, moment).items()}
    summaries = {node: Summary(state, 0, {}) for node, state in states.items() if state is not None}
    return Cut(summaries, read=lambda _: []) if summaries else None


def _coverage_at(chains: Sequence[Chain], moment: int) -> Coverage:
    cut = attendance_at(chains, moment)
    return Coverage.NONE if cut is None else cut.coverage


def _before(clocks: Clocks) -> Clocks:
    """Return the last moment that does not include a note."""
    return Clocks(moment_of(clocks.stamp) - _MILLISECOND, clocks.wall_ms - 1)


def _ends(chains: Iterable[Chain]) -> set[Clocks]:
    return {span.end for chain in chains for span in chain.spans}


def stretches_of(chains: Sequence[Chain]) -> list[Stretch]:
    """Return what can be restored, in the order of time."""
    changes = _ends(chains) | {each.clocks for chain in chains for each in chain.index.standings}
    for chain in chains:
        # Later bases of the same run change nothing.
        changes.update({span.end: span.base.clocks for span in reversed(chain.spans)}.values())
    moments = {moment_of(clocks.stamp): clocks.wall_ms for clocks in sorted(changes)}
    found: list[Stretch] = []
    for first, following in pairwise(Clocks(*each) for each in moments.items()):
        stretch = Stretch(first, _before(following), _coverage_at(chains, first.stamp))
        if found and found[-1].coverage == stretch.coverage:
            stretch = stretch._replace(first=found.pop().first)
        found.append(stretch)
    return [stretch for stretch in found if stretch.coverage != Coverage.NONE]


def latest_moment(chains: Sequence[Chain], stretches: Sequence[Stretch]) -> Clocks | None:
    """Return the last moment with all acknowledged writes. It goes back a few seconds if more nodes have that one."""
    whole = [stretch for stretch in stretches if stretch.coverage == Coverage.WHOLE]
    if not whole:
        return None
    first, last, _ = whole[-1]
    ends = [_before(end) for end in _ends(chains)]
    return min([last, *(end for end in ends if end >= first and end.wall_ms >= last.wall_ms - TOGETHER_MS)])


def moment_at(
    chains: Iterable[Chain], wall_ms: int, *, clocks_of: Callable[[Chain, PieceName], Iterable[Clocks]]
) -> int | None:
    """Return the moment that has all that was logged up to a time, or None if no chain has that time."""
    wanted = moment_of(wall_ms << LOGIC_BITS)
    found = [pair for chain in chains for pair in _notes_around(chain, wall_ms, clocks_of)]
    running = [(before, after) for before, after in found if after.wall_ms - before.wall_ms <= TOGETHER_MS]
    # For one node, all moments between two of its notes are the same.
    moments = [max(min(wanted, _before(after).stamp), moment_of(before.stamp)) for before, after in running or found]
    return median_high(moments) if moments else None


def _notes_around(
    chain: Chain, wall_ms: int, clocks_of: Callable[[Chain, PieceName], Iterable[Clocks]]
) -> Iterator[tuple[Clocks, Clocks]]:
    """Yield the last note up to a time with the one that follows, if the chain has both."""
    earlier: PieceName | None = None
    for piece in chain.pieces:
        if piece.clocks.wall_ms > wall_ms:
            notes = [earlier.clocks] if earlier and earlier.end >= piece.start else []
            for before, after in pairwise([*notes, *clocks_of(chain, piece)]):
                if 0 < before.wall_ms <= wall_ms < after.wall_ms:
                    yield before, after
                    return
            return
        earlier = piece


def flushes_in(chains: Iterable[Chain]) -> list[Flush]:
    """Return the last flushes, each with the earliest time at which a node has heard of it."""
    heard = sorted((flush for chain in chains for flush in chain.index.flushes), key=lambda flush: -flush.wall_ms)
    earliest = {(flush.stamp, *flush.databases): flush for flush in heard}
    return sorted(earliest.values(), key=lambda flush: (flush.stamp, flush.wall_ms))
