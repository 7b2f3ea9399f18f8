"""Goes through any number of hits or rows in rounds, each of which continues behind the previous one. Pure.

A result that is too large for one answer is paged: each round asks the replicas for the hits after the last position,
and merges them.

Rule 1: A round asks each replica for its first hits or rows behind a position. Only the first of the merged ones are
used, because further ones may have gaps.
Rule 2: The position is where the index has sorted a hit, even if the check finds a newer document.
Rule 3: Scores change with other documents, so a position in their order holds only while the number of hits behind it
stays as expected. Otherwise the hits are collected in the order of their keys, and sorted here.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, cast

from msgspec.structs import replace

from respkv.databases import shown
from respkv.errors import RefusalError
from respkv.resp.budget import Budget
from respkv.search import aggregation
from respkv.search.cluster.coverage import Coverage
from respkv.search.cluster.questions import FIND, GATHER, REDUCE, Target
from respkv.search.cluster.slices import Slices
from respkv.search.effort import Effort, Sliced, sort_in_slices
from respkv.search.expressions import Row
from respkv.search.functions import size_of
from respkv.search.query_tree import Search
from respkv.search.requests import Aggregation
from respkv.search.results import Found, Hit, Progress, Upgrade, Window, position_of
from respkv.search.sinks import TIE
from respkv.search.walk_plan import WalkPlan, has_filter
from respkv.transport.steps import Step

ROUND = 5000
"""How many hits or rows one round asks for."""
ROUND_BYTES: Final = 16 << 20
"""A round reads no more documents once its rows have this size."""
READ_AT_ONCE: Final = 200
HIT_BYTES: Final = 150
"""What a hit in the page of FT.SEARCH counts for in the command's budget, besides its document."""
Page = list[tuple[Hit, bytes, Any]]
"""Each hit, with its key as clients know it, and its document."""
Check = Callable[[list[Hit], Budget], Generator[Step, Any, Page]]
"""Reads the documents of hits, and leaves out those that no longer match."""


class Walk:
    """The rounds of one command."""

    def __init__(self, coverage: Coverage, slices: Slices, target: Target, words: list[bytes], *, check: Check) -> None:
        self._coverage = coverage
        self._slices = slices
        self._target = target
        self._words = words
        self._check = check
        self.total = 0
        """The number of matches, or of the rows that enter SORTBY. Only a walk from the start knows it."""

    def search_page(self, search: Search, reach_max: int) -> Generator[Step, Any, Page]:
        """Return the page of an FT.SEARCH. Raises RefusalError if it ends beyond `reach_max` hits."""
        hits = yield from self._hits_in_order(search, reach_max)
        if hits is None:
            hits = yield from self._best_hits(search)
        page: Page = []
        seen: set[bytes] = set()
        self._target.budget.spend(HIT_BYTES * len(hits))
        for start in range(0, len(hits), READ_AT_ONCE):
            # A document whose sort value has changed between two rounds can be in both.
            some = {hit.key: hit for hit in hits[start : start + READ_AT_ONCE] if hit.key not in seen}
            seen.update(some)
            page += yield from self._check(list(some.values()), self._target.budget)
        return (yield from self._slices.run(sort_in_slices(page, lambda entry: entry[0], Effort(), key_ns=0)))

    def _hits_in_order(self, search: Search, reach_max: int) -> Generator[Step, Any, list[Hit] | None]:
        """Return the unchecked hits of the page, or None if scores may have changed meanwhile (rule 3)."""
        is_by_score = search.sort_field is None and search.sort_distance is None
        hits: list[Hit] = []
        window, passed = Window(), 0
        while passed < search.reach:
            found = yield from self._round(window, min(search.reach - passed, ROUND), is_aggregated=False)
            check_reach(min(self.total, search.reach), reach_max)
            if is_by_score and found.total != self.total - passed:
                return None
            hits += found.hits[max(search.offset - passed, 0) :]
            passed += len(found.hits)
            if found.total == len(found.hits):
                break
            window = Window(position_of(found.hits[-1]))
        return hits

    def _best_hits(self, search: Search) -> Generator[Step, Any, list[Hit]]:
        hits: list[Hit] = []
        window = Window(is_by_key=True)
        while True:
            found = yield from self._round(window, ROUND, is_aggregated=False)
            hits += [replace(hit, rank=-hit.score) for hit in found.hits]
            is_last = found.total == len(found.hits)
            if is_last or len(hits) > 2 * search.reach:
                hits = yield from self._slices.run(sort_in_slices(hits, lambda hit: hit, Effort(), key_ns=0))
                del hits[search.reach :]
            if is_last:
                return hits[search.offset :]
            window = Window(position_of(found.hits[-1]), is_by_key=True)

    def _round(self, window: Window, count: int, *, is_aggregated: bool) -> Generator[Step, Any, Found]:
        """Return the first hits behind a position (rule 1), and how many are behind it."""
        target = self._target
        question = replace(target.question(self._words, count=count), window=window)
        method = GATHER if is_aggregated else FIND
        founds = yield from self._coverage.ask(method, question, target.partitions, Upgrade.REQUIRED)
        found = yield from self._slices.run(_first_hits(founds, count))
        if window.hit is None:
            self.total = found.total
        return found

    def _read(self, hits: list[Hit]) -> Generator[Step, Any, Page]:
        """Check hits whose documents are freed before the next ones are read, so each batch has its own budget."""
        return self._check(hits, Budget(self._target.budget.left_bytes, "the documents of this query are too large"))

    def feed(self, intake: aggregation.Intake) -> Generator[Step, Any]:
        """Pass all matching documents to the first steps of an aggregation."""
        window = Window(is_by_key=True)
        while True:
            found = yield from self._round(window, ROUND, is_aggregated=True)
            for start in range(0, len(found.hits), READ_AT_ONCE):
                page = yield from self._read(found.hits[start : start + READ_AT_ONCE])
                yield from self._slices.run(intake.take(page))
            if found.total == len(found.hits):
                return
            window = Window(position_of(found.hits[-1]), is_by_key=True)

    def rows(
        self, request: Aggregation, plan: WalkPlan, progress: Progress, count: int
    ) -> Generator[Step, Any, tuple[list[Row], Progress]]:
        """Return the next rows of an aggregation: at most `count`, and none only at its end."""
        arrange, progress = plan.arrange, replace(progress)
        reach = None if arrange.limit is None else arrange.offset + arrange.limit
        fetch = self._rows_by_index if plan.is_sorted_by_index else self._rows_by_values
        rows: list[Row] = []
        while not rows and not progress.is_done:
            skipped = max(arrange.offset - progress.passed, 0)
            wanted = min(skipped + count, ROUND, ROUND if reach is None else reach - progress.passed)
            if wanted:
                rows = yield from fetch(request, plan, progress, wanted=wanted, skipped=skipped)
            progress.is_done |= reach is not None and progress.passed >= reach
            rows = yield from self._slices.run(aggregation.compute(plan.behind, rows))
        return rows, progress

    def _rows_by_index(
        self, request: Aggregation, plan: WalkPlan, progress: Progress, *, wanted: int, skipped: int
    ) -> Generator[Step, Any, list[Row]]:
        """Advance `progress` by up to `wanted` rows, and return them without the first `skipped` ones."""
        is_filtered = has_filter(plan.before)
        count = max(wanted, READ_AT_ONCE) if is_filtered else wanted
        found = yield from self._round(Window(progress.hit), count, is_aggregated=True)
        unread = 0 if is_filtered else min(skipped, len(found.hits))
        rows: list[Row] = []
        used, size = unread, 0
        while used < len(found.hits) and len(rows) < wanted and size < ROUND_BYTES:
            some = found.hits[used : used + READ_AT_ONCE]
            page = yield from self._read(some)
            more = yield from self._slices.run(aggregation.rows_of(request, page, plan.before))
            if len(rows) + len(more) > wanted:
                del more[wanted - len(rows) :]
                del some[[shown(hit.key) for hit in some].index(cast(bytes, more[-1][TIE])) + 1 :]
            used += len(some)
            size += sum([size_of(list(row.values())) for row in more])
            rows += more
        progress.is_done = found.total == used
        progress.hit = position_of(found.hits[used - 1]) if used else None
        progress.passed += unread + len(rows)
        return rows[skipped - unread :]

    def _rows_by_values(
        self, request: Aggregation, plan: WalkPlan, progress: Progress, *, wanted: int, skipped: int
    ) -> Generator[Step, Any, list[Row]]:
        """Like `_rows_by_index`, but each round computes the sort values of all matches."""
        target, window = self._target, Window(row=progress.row)
        intake = aggregation.Intake(request, [*plan.before, plan.page(window, wanted)])
        if request.needs_documents:
            yield from self.feed(intake)
        else:
            question = replace(target.question(self._words, count=wanted), window=window)
            partials = yield from self._coverage.ask(REDUCE, question, target.partitions, Upgrade.REQUIRED)
            yield from self._slices.run(intake.take_partials(partials))
        total, rows = yield from self._slices.run(intake.first_rows())
        if progress.row is None:
            self.total = total
        if rows:
            progress.row = {name: rows[-1].get(name) for name in (TIE, *(name for name, _ in plan.arrange.keys))}
        progress.passed += len(rows)
        progress.is_done = total == len(rows)
        return rows[skipped:]


def check_reach(reach: int, reach_max: int) -> None:
    if 0 <= reach_max < reach:
        raise RefusalError(f"LIMIT exceeds maximum of {reach_max} (search-max-search-results). Use a cursor")


def _first_hits(founds: list[Found], count: int) -> Sliced[Found]:
    hits: list[Hit] = []
    effort = Effort()
    for found in founds:
        hits += found.hits
        hits.sort()
        del hits[count:]
        if effort.spend(1000 * len(found.hits)):
            yield
    return Found(sum([found.total for found in founds]), hits)
