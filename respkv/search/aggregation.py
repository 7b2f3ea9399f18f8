"""Runs the steps of an aggregation.

Each node runs the steps before the first GROUPBY, SORTBY or LIMIT on its own rows, and computes a partial result of
that step. The coordinator merges the partial results and runs the remaining steps. With KNN, the nodes run no step:
they send their K nearest rows, because only the K nearest of the whole cluster may enter the pipeline.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from respkv.databases import shown
from respkv.errors import RefusalError
from respkv.search.documents import Loaded, Reader, Source, shown_value, whole_value
from respkv.search.effort import Effort, Sliced, consumed
from respkv.search.expressions import Row
from respkv.search.functions import is_true, size_of
from respkv.search.ranking import best_rows, measure
from respkv.search.requests import Aggregation
from respkv.search.results import HITS_MAX, Hit, Partial
from respkv.search.scoring import Scorer, prepare_scorer
from respkv.search.segments import View
from respkv.search.selection import select
from respkv.search.sinks import TIE, Groups, Listing, too_many_rows
from respkv.search.steps import KEY, SCORE, Arrange, Compute, Group, Pipeline, Step
from respkv.search.vectors import Rows

PAGE_BYTES_MAX: Final = 128 << 20
Outcome = tuple[int, list[Row]]
"""The number of rows before the last SORTBY or LIMIT was applied, and the resulting rows."""


class _Stage:
    """A run of APPLY and FILTER steps, and the GROUPBY, SORTBY or LIMIT after it. The last stage may have none."""

    def __init__(self, steps: Sequence[Step], *, is_grouped: bool = False) -> None:
        count = next((place for place, step in enumerate(steps) if not isinstance(step, Compute)), len(steps))
        self._computed = [step for step in steps[:count] if isinstance(step, Compute)]
        self._last = last = steps[count] if count < len(steps) else None
        self.rest = steps[count + 1 :]
        arrange = last if isinstance(last, Arrange) else None
        self.sink = Groups(last) if isinstance(last, Group) else Listing(arrange, is_grouped=is_grouped)

    def take(self, rows: Iterable[Row], effort: Effort, *, is_computed: bool = False) -> Sliced[None]:
        sink, computed = self.sink, [] if is_computed else self._computed
        listing = sink if isinstance(sink, Listing) else None
        for row in rows:
            if not computed or (yield from _compute_row(computed, row, effort)):
                if effort.spend(sink.add(row) + 300 * len(row)):
                    yield
                if listing and listing.needs_cut:
                    yield from listing.cut(effort)

    def share(self, effort: Effort) -> Sliced[Partial]:
        if isinstance(self.sink, Groups):
            return Partial(0, [], (yield from self.sink.export(effort)))
        return Partial(self.sink.total, (yield from self.sink.cut(effort)), [])

    def finish(self, effort: Effort) -> Sliced[Outcome]:
        if isinstance(self.sink, Groups):
            rows = yield from self.sink.finish(effort)
            return len(rows), rows
        rows = yield from self.sink.cut(effort)
        if isinstance(self._last, Arrange):
            rows = rows[self._last.offset :]
        for place, row in enumerate(rows):
            row[TIE] = float(place)
        return self.sink.total, rows


def reduce(request: Aggregation, views: list[View]) -> Sliced[Partial]:
    """Return the partial result of this node."""
    search, effort = request.search, Effort()
    if search.query.nearest is not None:
        best = yield from best_rows(search, views, search.query.nearest, effort)
        stage = _Stage([])
        for view, places, rows in best.by_view():
            started = yield from _start_rows(
                request, best.scorer, view, rows, effort=effort, nearness=best.nearness(places)
            )
            yield from stage.take(started, effort)
        return (yield from stage.share(effort))
    scorer = (yield from prepare_scorer(search, views, effort)) if search.has_scores else None
    stage = _Stage(request.pipeline.steps)
    for view in views:
        if view.is_wanted:
            rows = yield from select(view, search.query, effort)
            if len(rows):
                started = yield from _start_rows(request, scorer, view, rows, effort=effort, nearness=None)
                yield from stage.take(started, effort)
    return (yield from stage.share(effort))


def join_partials(request: Aggregation, partials: Sequence[Partial]) -> Sliced[Outcome]:
    """Merge the partial results of all nodes, and run the remaining steps."""
    effort, steps = Effort(), request.pipeline.steps
    nearest = request.search.query.nearest
    if nearest is not None:
        stage = _Stage([Arrange([(request.search.query.distances[0].name, False)], 0, nearest)])
    else:
        stage = _Stage(steps)
        steps = list(stage.rest)
    for partial in partials:
        yield from stage.take(partial.rows, effort, is_computed=True)
        if isinstance(stage.sink, Groups):
            yield from stage.sink.add_exported(partial.groups, effort)
    total, rows = yield from stage.finish(effort)
    if isinstance(stage.sink, Listing):
        total = len(rows) if nearest is not None else sum(partial.total for partial in partials)
    return (yield from _run(steps, total, rows, effort))


def join_documents(
    request: Aggregation, matches_count: int, documents: Sequence[tuple[Hit, bytes, Source | None]]
) -> Sliced[Outcome]:
    """Run all steps on the hits of `request.search`, each with its key as clients know it, and its document.

    If the first step is a SORTBY or LIMIT that keeps only a page, `documents` may be fewer than all matches.
    """
    if len(documents) > HITS_MAX:
        raise too_many_rows()
    effort, stage = Effort(), _Stage(request.pipeline.steps)
    for place, (hit, key, source) in enumerate(documents):
        row = yield from _loaded_row(request, hit, Reader(request.search.definition, source), effort, key=key)
        row[TIE] = key if request.search.query.nearest is None else float(place)
        yield from stage.take([row], effort)
    total, rows = yield from stage.finish(effort)
    return (yield from _run(stage.rest, total if request.search.limit > HITS_MAX else matches_count, rows, effort))


class Intake:
    """Some steps of an aggregation on the coordinator, which get their input in several parts."""

    def __init__(self, request: Aggregation, steps: Sequence[Step]) -> None:
        self._request = request
        self._stage = _Stage(steps)
        self._effort = Effort()
        self._total = 0

    def take(self, documents: Sequence[tuple[Hit, bytes, Source | None]]) -> Sliced[None]:
        request, effort = self._request, self._effort
        for hit, key, source in documents:
            row = yield from _loaded_row(request, hit, Reader(request.search.definition, source), effort, key=key)
            row[TIE] = key
            yield from self._stage.take([row], effort)

    def take_ranked(self, scores: Row, source: Source | None, *, key: bytes, place: int) -> Sliced[None]:
        """Take a document that has its scores already. Rows that no step sorts stay in the order of `place`."""
        reader = Reader(self._request.search.definition, source)
        row = yield from _load(scores, self._request.pipeline, reader, self._effort, key=key)
        row[TIE] = float(place)
        yield from self._stage.take([row], self._effort)

    def take_partials(self, partials: Sequence[Partial]) -> Sliced[None]:
        for partial in partials:
            self._total += partial.total - len(partial.rows)
            yield from self._stage.take(partial.rows, self._effort, is_computed=True)

    def first_rows(self) -> Sliced[Outcome]:
        """Return the outcome of the steps up to the first SORTBY or LIMIT. Each row keeps its key as `TIE`."""
        partial = yield from self._stage.share(self._effort)
        return self._total + partial.total, partial.rows

    def finish(self) -> Sliced[Outcome]:
        """Return the outcome of all steps."""
        total, rows = yield from self._stage.finish(self._effort)
        return (yield from _run(self._stage.rest, total, rows, self._effort))


def rows_of(
    request: Aggregation, documents: Sequence[tuple[Hit, bytes, Source | None]], steps: Sequence[Compute]
) -> Sliced[list[Row]]:
    """Return the rows of documents after some APPLY and FILTER steps, in the same order."""
    effort, rows = Effort(), []
    for hit, key, source in documents:
        row = yield from _loaded_row(request, hit, Reader(request.search.definition, source), effort, key=key)
        row[TIE] = key
        rows.append(row)
    return (yield from compute(steps, rows))


def compute(steps: Sequence[Compute], rows: list[Row]) -> Sliced[list[Row]]:
    """Run APPLY and FILTER steps, and keep the order of the rows."""
    effort, kept, size = Effort(), [], 0
    for row in rows:
        if (yield from _compute_row(steps, row, effort)):
            kept.append(row)
            size += size_of(list(row.values()))
            if size > PAGE_BYTES_MAX:
                raise RefusalError(f"the rows of a page are limited to {PAGE_BYTES_MAX} bytes")
            if effort.spend(1000 + 300 * len(row)):
                yield
    return kept


def _compute_row(steps: Sequence[Compute], row: Row, effort: Effort) -> Sliced[bool]:
    """Add the values of the APPLY steps to a row. Returns whether the row passes all FILTER steps."""
    for step in steps:
        value, cost = step.expression.evaluate(row)
        if effort.spend(cost + 300 * len(row)):
            yield
        if step.name is not None:
            row[step.name] = value
        elif not is_true(value):
            return False
    return True


def _loaded_row(request: Aggregation, hit: Hit, reader: Reader, effort: Effort, *, key: bytes) -> Sliced[Row]:
    return _load(_measured_row(request, hit.score, hit.distances), request.pipeline, reader, effort, key=key)


def _load(row: Row, pipeline: Pipeline, reader: Reader, effort: Effort, *, key: bytes) -> Sliced[Row]:
    for item in pipeline.loaded.values():
        if not _load_own(row, item, key):
            for value in reader.load_as_indexed(item):
                row[item.name] = value
            if effort.spend(reader.cost_ns):
                yield
    if pipeline.loads_all:
        row = {**row, **reader.everything(), **row}
        if effort.spend(reader.cost_ns):
            yield
    return row


def _run(steps: Sequence[Step], total: int, rows: list[Row], effort: Effort) -> Sliced[Outcome]:
    while steps:
        stage = _Stage(steps, is_grouped=True)
        yield from stage.take(consumed(rows), effort)
        is_only_applied = all(isinstance(step, Compute) and step.name is not None for step in steps)
        count, rows = yield from stage.finish(effort)
        total, steps = total if is_only_applied else count, stage.rest
    return total, rows


def _start_rows(
    request: Aggregation, scorer: Scorer | None, view: View, rows: Rows, *, effort: Effort, nearness: list[float] | None
) -> Sliced[Iterable[Row]]:
    """Return the input rows of the aggregation for some rows of a segment. They are built lazily."""
    scores, distances = yield from measure(request.search, scorer, view, rows, effort=effort, nearness=nearness)
    keys, values = view.segment.keys, view.segment.values
    loaded = [(item, item.field.position if item.field else None) for item in request.pipeline.loaded.values()]
    is_measured = request.pipeline.has_scores or bool(request.search.query.distances)

    def row_of(number: int, score: float, own: tuple[float | None, ...]) -> Row:
        row = _measured_row(request, score, own) if is_measured else {}
        row[TIE] = key = shown(keys[number])
        for item, position in loaded:
            if position is None:
                _load_own(row, item, key)
                continue
            value: Any = (whole_value if item.is_whole else shown_value)(values[number][position])
            if value is not None:
                row[item.name] = value
        return row

    return map(row_of, rows.tolist(), scores, distances, strict=False)


def _measured_row(request: Aggregation, score: float, distances: tuple[float | None, ...]) -> Row:
    named = zip(request.search.query.distances, distances, strict=True)
    row: Row = {near.name: distance for near, distance in named if distance is not None}
    if request.pipeline.has_scores:
        row[SCORE] = score
    return row


def _load_own(row: Row, item: Loaded, key: bytes) -> bool:
    """Load the key, a distance or the score, and return whether the item is one of these."""
    if item.field or not (item.identifier == KEY or item.identifier in row):
        return False
    row[item.name] = key if item.identifier == KEY else row[item.identifier]
    return True
