"""Keeps the best hits of a search while it goes through the segments.

numpy first cuts the rows of a segment down to those that can be among the best. Only these become Python objects.
"""

from __future__ import annotations

import math
from itertools import repeat
from typing import Any, Final

import numpy as np

from respkv.search.definitions import NUMERIC, Field, lowered
from respkv.search.documents import first_value
from respkv.search.effort import Effort, Sliced, sort_in_slices
from respkv.search.positions import are_behind
from respkv.search.query_tree import Near, Search
from respkv.search.results import Found, Hit
from respkv.search.scoring import Scorer, prepare_scorer
from respkv.search.segments import View
from respkv.search.selection import distances_of, select
from respkv.search.vectors import Floats, Rows

SORT_BYTES_MAX: Final = 256
"""Sorting compares only this many bytes of a text."""
Candidate = tuple[bool, Any, bytes, int, int, float]
"""`Hit.is_last`, `Hit.rank`, `Hit.key`, the index of the view, the row, and the numeric rank if there is one."""

_RUN: Final = 1024
_FEW: Final = 48
"""Sorting this many tuples is cheaper than cutting them with numpy."""
_INVERTED: Final = bytes(range(255, -1, -1))


def find(search: Search, views: list[View], count: int) -> Sliced[Found]:
    effort = Effort()
    best = yield from best_rows(search, views, count, effort)
    hits: list[Any] = [None] * len(best.candidates)
    for view, places, rows in best.by_view():
        scores, distances = yield from measure(
            search, best.scorer, view, rows, effort=effort, nearness=best.nearness(places)
        )
        identities = view.segment.identities
        for place, score, own in zip(places, scores, distances, strict=False):
            is_last, rank, key, _, row, _ = best.candidates[place]
            if search.is_ordered_after_knn:
                is_last, rank = rank_of(search, view.segment.values[row], own, score)
            hits[place] = Hit(is_last, rank, key, identities[row], score, own)
            if effort.spend(1500):
                yield
    if search.is_ordered_after_knn:
        hits = yield from sort_in_slices(hits, _itself, effort, key_ns=0)
    return Found(best.total, hits)


def _itself(hit: Hit) -> Hit:
    return hit


def rank_of(
    search: Search, values: tuple[Any, ...], distances: tuple[float | None, ...], score: float
) -> tuple[bool, float | bytes]:
    """Return `Hit.is_last` and `Hit.rank` for a document."""
    field = search.sort_field
    if field and field.kind != NUMERIC:
        return _text_rank(field, values[field.position], is_descending=search.is_descending)
    if field:
        number = first_value(values[field.position])
    elif search.sort_distance is not None:
        number = distances[search.sort_distance]
    else:
        return False, -score if search.is_best_first else 0.0
    if number is None or math.isnan(number):
        return True, 0.0
    return False, -number if search.is_descending else number


def _text_rank(field: Field, value: Any, *, is_descending: bool) -> tuple[bool, bytes]:
    text = first_value(value)
    if text is None:
        return True, b""
    text = text[:SORT_BYTES_MAX]
    if field.is_sorted_in_lower_case:
        text = lowered(text)
    # In descending order, a text sorts after the longer texts that begin with it.
    return False, text.translate(_INVERTED).replace(b"\xff", b"\xff\x00") + b"\xff\xff" if is_descending else text


def measure(
    search: Search, scorer: Scorer | None, view: View, rows: Rows, *, effort: Effort, nearness: list[float] | None
) -> Sliced[tuple[Any, Any]]:
    """Return two iterables: the scores, and the named distances. `nearness` has the KNN distances, if known."""
    scores = (yield from scorer.scores(view, rows, effort)).tolist() if scorer else repeat(0.0)
    columns: list[Any] = [] if nearness is None else [nearness]
    for near in search.query.distances[len(columns) :]:
        distances, has_distance = yield from distances_of(view, near, rows, effort)
        columns.append(np.where(has_distance, distances, None).tolist())  # type: ignore[call-overload]
    return scores, zip(*columns, strict=True) if columns else repeat(())


def best_rows(search: Search, views: list[View], count: int, effort: Effort) -> Sliced[Best]:
    """Count the matches, and keep the best. With KNN, these are the nearest, whatever the order of the reply."""
    nearest = search.query.nearest
    if nearest is not None:
        count = nearest if count and search.is_ordered_after_knn else min(count, nearest)
    best = Best(search, views, count)
    is_ranked_by_score = search.is_best_first and search.sort_field is None and search.sort_distance is None
    if count and (search.has_scores or is_ranked_by_score):
        best.scorer = yield from prepare_scorer(search, views, effort)
    for place, view in enumerate(views):
        if view.is_wanted:
            rows = yield from select(view, search.query, effort)
            best.total += len(rows)
            if count and len(rows):
                yield from best.offer(place, rows, effort)
    return best


class Best:
    """The best rows so far, in order."""

    def __init__(self, search: Search, views: list[View], count: int) -> None:
        self._search = search
        self._views = views
        self._count = count
        self.scorer: Scorer | None = None
        self.total = 0
        self.candidates: list[Candidate] = []

    def by_view(self) -> list[tuple[View, list[int], Rows]]:
        """Group the candidates by view. Each group has their indexes in `candidates` and their rows, sorted by row."""
        found: dict[int, dict[int, int]] = {}
        for place, candidate in enumerate(self.candidates):
            found.setdefault(candidate[3], {})[candidate[4]] = place
        groups = []
        for view, places in found.items():
            rows = sorted(places)
            groups.append((self._views[view], [places[row] for row in rows], np.array(rows, np.intp)))
        return groups

    def nearness(self, places: list[int]) -> list[float] | None:
        return None if self._search.query.nearest is None else [self.candidates[place][5] for place in places]

    def offer(self, place: int, rows: Rows, effort: Effort) -> Sliced[None]:
        search, view = self._search, self._views[place]
        field = search.sort_field
        numbers: Floats | None = None
        is_descending = search.is_descending
        if search.query.nearest is not None:
            near: Near = search.query.distances[0]
            rows, numbers = yield from view.segment.vectors[near.field].candidates(
                near.vector, rows, effort, hits=search.query.nearest, breadth=near.breadth
            )
            is_descending = False
        elif field and field.kind != NUMERIC:
            yield from self._offer_texts(place, rows, field, effort)
            return
        elif field:
            numbers = view.segment.numbers[field].take(rows)
        elif search.sort_distance is not None:
            numbers, has_distance = yield from distances_of(
                view, search.query.distances[search.sort_distance], rows, effort
            )
            numbers[~has_distance] = np.nan
        elif self.scorer and search.is_best_first:
            numbers, is_descending = (yield from self.scorer.scores(view, rows, effort)), True
        if search.after is not None:
            signed: Any = np.zeros(len(rows)) if numbers is None else -numbers if is_descending else numbers
            is_behind = are_behind(view.segment, rows, signed, search.after)
            if effort.spend(150 * len(rows)):
                yield
            self.total -= len(rows) - int(is_behind.sum())
            rows, numbers = rows[is_behind], None if numbers is None else numbers[is_behind]
        if numbers is None:
            if len(rows) > self._count + _FEW:
                rows = rows[_least(view.segment.key_order(rows), self._count)]
            ranks = [0.0] * len(rows)
        else:
            rows, numbers = self._cut(view, rows, -numbers if is_descending else numbers)
            ranks = numbers.tolist()
        keys, listed = view.segment.keys, rows.tolist()
        for start in range(0, len(listed), _RUN):
            run = [
                (False, rank, keys[row], place, row, rank) if rank == rank else (True, 0.0, keys[row], place, row, rank)  # noqa: PLR0124 - tests for NaN
                for row, rank in zip(listed[start : start + _RUN], ranks[start : start + _RUN], strict=True)
            ]
            if self._keep(run, effort):
                yield

    def _cut(self, view: View, rows: Rows, ranks: Floats) -> tuple[Rows, Floats]:
        """Leave out rows that cannot be among the best. NaN ranks last."""
        count, candidates = self._count, self.candidates
        if len(candidates) == count and not candidates[-1][0]:
            kept = (ranks <= candidates[-1][1]).nonzero()[0]
            rows, ranks = rows[kept], ranks[kept]
        if len(rows) <= count + _FEW:
            return rows, ranks
        edge = np.partition(ranks, count - 1)[count - 1]
        is_tied = np.isnan(ranks) if math.isnan(edge) else ranks == edge
        is_kept = ~is_tied if math.isnan(edge) else ranks < edge
        tied = is_tied.nonzero()[0]
        if len(tied) > count + _FEW:
            tied = tied[_least(view.segment.key_order(rows[tied]), count)]
        is_kept[tied] = True
        return rows[is_kept], ranks[is_kept]

    def _offer_texts(self, place: int, rows: Rows, field: Field, effort: Effort) -> Sliced[None]:
        segment, is_descending = self._views[place].segment, self._search.is_descending
        keys, values, position = segment.keys, segment.values, field.position
        # Keys that grow with time are often sorted newest first. Starting with the newest rows saves most of the
        # sorting.
        listed = (rows[::-1] if is_descending else rows).tolist()
        for start in range(0, len(listed), _RUN):
            run = [
                (*_text_rank(field, values[row][position], is_descending=is_descending), keys[row], place, row, 0.0)
                for row in listed[start : start + _RUN]
            ]
            if effort.spend(1200 * len(run)):
                yield
            if (after := self._search.after) is not None:
                self.total -= len(run)
                run = [candidate for candidate in run if candidate[:3] > after]
                self.total += len(run)
            if self._keep(run, effort):
                yield

    def _keep(self, run: list[Candidate], effort: Effort) -> bool:
        """Merge more candidates. Returns whether to yield."""
        candidates, cost = self.candidates, 400 * len(run)
        if len(candidates) == self._count:
            worst = candidates[-1]
            run = [candidate for candidate in run if candidate < worst]
        if run:
            candidates += run
            candidates.sort()
            cost += 1500 * len(run) + 200 * len(candidates)
            del candidates[self._count :]
        return effort.spend(cost)


def _least(numbers: Any, count: int) -> Any:
    """Return a mask of the `count` smallest numbers, including ties."""
    return numbers <= np.partition(numbers, count - 1)[count - 1]
