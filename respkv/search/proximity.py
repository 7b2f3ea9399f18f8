"""SLOP and INORDER: keeps the rows in which the terms of an intersection are close together, or in order.

The *slop* is how many other words may stand between the terms. `Proximity` checks it by comparing the positions of the
words in one segment.

Rule 1: As in Redis, the TEXT fields of a document count as one text, in the order of the schema and without stop words.
Rule 2: Each child of the intersection is one term. A phrase, a union or an inner intersection stands at the place of
any of its words. A child that matches a row without a word, such as a tag or a negation, is ignored for that row.
Rule 3: A row matches if one place can be chosen for each term, so that the span from the first to the last is at most
the number of terms plus the slop. Each term needs a place of its own, so `hello hello` needs the word twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from respkv.errors import ClientError
from respkv.search.arguments import quoted
from respkv.search.columns import POSITION_BITS, Mask
from respkv.search.definitions import Field
from respkv.search.effort import Effort, Sliced
from respkv.search.postings import Entries
from respkv.search.query_tree import AllOf, AnyOf, Maybe, Node, Not, Phrase, TextNode, Weighted
from respkv.search.segments import View

WORDS_MAX: Final = 32
"""The limit on the words and phrases in an intersection whose places are compared."""
LEVELS_MAX: Final = 4
"""The limit on intersections within such an intersection, including itself. Each level evaluates those below again."""
SLOP_MAX: Final = 2**31 - 1
WORDS_AT_ONCE = 131_072
"""Rows are checked in batches of about this many words, which bounds the memory and the time of a sort."""
_STARTS_AT_ONCE: Final = 32_768
_NOWHERE: Final[Entries] = np.zeros(0, np.int64)

MaskOf = Callable[[View, Node, Mask | None, Effort], Sliced[Mask | None]]
EntriesOf = Callable[[View, TextNode, Field, Effort], Sliced[Entries | None]]


def parse_slop(word: bytes, option: str) -> int | None:
    """Parse the value of SLOP or `$slop`. Returns None for -1, which sets no limit."""
    if word == b"-1":
        return None
    if not word.isdigit() or len(word) > 18:
        raise ClientError(f"Bad arguments for {option}: {quoted(word)} is not a number of words")
    return min(int(word), SLOP_MAX)


def set_attribute(node: Node, name: bytes, value: bytes) -> None:
    """Apply `$SLOP` or `$INORDER`. As in Redis, they have an effect only on an intersection."""
    while isinstance(node, Weighted):
        node = node.child
    target = node if isinstance(node, AllOf) else AllOf([])
    if name == b"$SLOP":
        target.slop = parse_slop(value, "$slop")
    elif value.lower() in {b"true", b"1", b"false", b"0"}:
        target.is_in_order = value.lower() in {b"true", b"1"}
    else:
        raise ClientError(f"Bad arguments for $inorder: {quoted(value)} is not true or false")


def apply_options(node: Node, slop: int | None, *, is_in_order: bool) -> None:
    """Give SLOP and INORDER to each intersection that lacks the attribute, and check the limits."""
    if isinstance(node, (Not, Maybe, Weighted)):
        apply_options(node.child, slop, is_in_order=is_in_order)
    elif isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            apply_options(child, slop, is_in_order=is_in_order)
    if not isinstance(node, AllOf):
        return
    node.slop = slop if node.slop is None else node.slop
    node.is_in_order = is_in_order if node.is_in_order is None else node.is_in_order
    if node.slop is None and not node.is_in_order:
        return
    counts = [_count_words(child) for child in node.children]
    if len(counts) - counts.count(0) < 2:
        node.slop, node.is_in_order = None, False
    elif sum(counts) > WORDS_MAX:
        raise ClientError(f"an intersection with SLOP or INORDER is limited to {WORDS_MAX} words and phrases")
    elif _count_levels(node) > LEVELS_MAX:
        raise ClientError(f"an intersection with SLOP or INORDER is limited to {LEVELS_MAX} levels of intersections")


def ignore_positions(node: Node) -> None:
    """Remove the slop and the order from all intersections. Redis ignores them in an index with NOOFFSETS."""
    if isinstance(node, AllOf):
        node.slop, node.is_in_order = None, False
    if isinstance(node, (Not, Maybe, Weighted)):
        ignore_positions(node.child)
    elif isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            ignore_positions(child)


def _count_words(node: Node) -> int:
    if isinstance(node, (AllOf, AnyOf)):
        return sum(map(_count_words, node.children))
    return _count_words(node.child) if isinstance(node, Weighted) else int(isinstance(node, TextNode))


def _count_levels(node: Node) -> int:
    if isinstance(node, (AllOf, AnyOf)):
        return isinstance(node, AllOf) + max(map(_count_levels, node.children), default=0)
    return _count_levels(node.child) if isinstance(node, (Not, Weighted)) else 0


class Proximity:
    """Compares the places of words in one segment. `selection` passes in its functions for masks and postings."""

    def __init__(self, view: View, effort: Effort, mask_of: MaskOf, entries_of: EntriesOf) -> None:
        self._view = view
        self._effort = effort
        self._mask_of = mask_of
        self._entries_of = entries_of

    def narrow(self, node: AllOf, candidates: Mask) -> Sliced[Mask]:
        """Return the candidates that satisfy the slop and the order. All children match each candidate."""
        matches = np.zeros(self._view.count, np.bool_)
        for rows in self._batches(candidates):
            terms = []
            for child in node.written or node.children:
                places = yield from self._places(child, rows)
                if len(places):
                    terms.append(places)
            matches |= rows & (yield from self._compare(node, terms))
        return matches

    def _batches(self, candidates: Mask) -> Iterator[Mask]:
        view = self._view
        rows = view.visible(candidates.nonzero()[0])
        batches = np.frombuffer(view.segment.lengths, np.int64)[rows].cumsum() // WORDS_AT_ONCE
        for some in np.split(rows, np.diff(batches).nonzero()[0] + 1) if len(rows) else ():
            yield view.mask_of(some)

    def _places(self, node: Node, rows: Mask) -> Sliced[Entries]:
        """Return the places at which a node matches in some rows, as ascending postings without duplicates."""
        if isinstance(node, Weighted):
            return (yield from self._places(node.child, rows))
        if isinstance(node, TextNode):
            return (yield from self._places_of_word(node, rows))
        if not isinstance(node, (AllOf, AnyOf)) or not _count_words(node):
            return _NOWHERE
        if isinstance(node, AllOf):
            mask = yield from self._mask_of(self._view, node, rows.copy(), self._effort)
            if mask is None:
                return _NOWHERE
            rows = rows & mask
        places = _NOWHERE
        for child in node.children:
            places = yield from self._united(places, (yield from self._places(child, rows)))
        return places

    def _places_of_word(self, node: TextNode, mask: Mask) -> Sliced[Entries]:
        view, places, rows = self._view, _NOWHERE, mask.nonzero()[0]
        # Rows that are newer than the view are clipped to the last flag, which is false.
        is_wanted = np.append(mask, False)
        field_starts = np.zeros(view.count, np.int64)
        for field, column in view.segment.texts.items():
            entries = (yield from self._entries_of(view, node, field, self._effort)) if field in node.fields else None
            if entries is not None:
                entries = entries[is_wanted.take(entries >> POSITION_BITS, mode="clip")]
                entries = np.sort(entries + field_starts[entries >> POSITION_BITS])
                if self._effort.spend(30_000 + 50 * len(entries)):
                    yield
                for word in range(len(node.words) if isinstance(node, Phrase) else 1):
                    places = yield from self._united(places, entries + word)
            field_starts[rows] += column.ends_of(rows)
            if self._effort.spend(15_000 + 15 * len(rows)):
                yield
        return places

    def _united(self, left: Entries, right: Entries) -> Sliced[Entries]:
        if not len(left) or not len(right):
            return left if len(left) else right
        # The stable sort merges two ascending runs in linear time.
        both: Entries = np.sort(np.concatenate((left, right)), kind="stable")
        if self._effort.spend(20_000 + 20 * len(both)):
            yield
        return both.compress(np.append(True, both[1:] != both[:-1]))

    def _compare(self, node: AllOf, terms: list[Entries]) -> Sliced[Mask]:
        """Try each place as the start of the span, and take the nearest free place of each term from there."""
        counts, all_starts, presences = np.zeros(self._view.count, np.int64), _NOWHERE, []
        for places in terms:
            presences.append(self._view.mask_of(places >> POSITION_BITS))
            counts += presences[-1]
            all_starts = yield from self._united(all_starts, places)
        matches: Mask = counts == 0
        widths = counts + (SLOP_MAX if node.slop is None else node.slop)
        repeats, is_contested = yield from self._overlaps([] if node.is_in_order else terms, all_starts)
        for first in range(0, len(all_starts), _STARTS_AT_ONCE):
            starts = all_starts[first : first + _STARTS_AT_ONCE]
            ends = starts - 1
            for number, (places, is_present) in enumerate(zip(terms, presences, strict=True)):
                rows = starts >> POSITION_BITS
                at = (
                    places.searchsorted(ends + 1) if node.is_in_order else places.searchsorted(starts) + repeats[number]
                )
                nearest = places.take(at, mode="clip")
                is_found = (at < len(places)) & (nearest >> POSITION_BITS == rows)
                ends = np.where(is_found, np.maximum(ends, nearest), ends)
                is_kept = (is_found | ~is_present[rows]) & (ends - starts < widths[rows])
                starts, ends = starts[is_kept], ends[is_kept]
                if self._effort.spend(40_000 + 80 * len(rows)):
                    yield
            is_unsure = is_contested[starts >> POSITION_BITS]
            matches[starts[~is_unsure] >> POSITION_BITS] = True
            for start in starts[is_unsure].tolist():
                row = start >> POSITION_BITS
                if not matches[row]:
                    end = min(start + int(widths[row]), (row + 1) << POSITION_BITS)
                    present = [places for places, is_present in zip(terms, presences, strict=True) if is_present[row]]
                    matches[row] = _have_own_places(present, start=start, end=end)
                    if self._effort.spend(4000 * len(present) + 300 * len(present) ** 2):
                        yield
        return matches

    def _overlaps(self, terms: list[Entries], all_places: Entries) -> Sliced[tuple[list[int], Mask]]:
        """Find the terms that compete for places, which `_compare` must not give to two of them.

        Returns how many earlier terms have exactly the same places as each term, and the rows in which other terms
        overlap, as `hello` and `hel*` do. Only these rows need the slow `_have_own_places`.
        """
        repeats, claims = [], np.zeros(len(all_places), np.int8)
        for number, places in enumerate(terms):
            repeats.append(sum([np.array_equal(places, earlier) for earlier in terms[:number]]))
            if not repeats[-1]:
                claims[all_places.searchsorted(places)] += 1
            if self._effort.spend(20_000 + (40 + number) * len(places)):
                yield
        return repeats, self._view.mask_of(all_places[claims > 1] >> POSITION_BITS)


def _have_own_places(terms: list[Entries], *, start: int, end: int) -> bool:
    """Return whether each term can have a different place from `start` to before `end`: a bipartite matching."""
    choices = []
    for places in terms:
        at = places.searchsorted(start)
        choices.append([place for place in places[at : at + len(terms)].tolist() if place < end])
    owners: dict[int, int] = {}

    def assign(term: int, tried: set[int]) -> bool:
        for place in sorted(choices[term], key=owners.__contains__):
            if place not in tried:
                tried.add(place)
                if place not in owners or assign(owners[place], tried):
                    owners[place] = term
                    return True
        return False

    return all(assign(term, set()) for term in range(len(terms)))
