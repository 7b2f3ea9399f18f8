"""Decides how the rows of an aggregation can be produced a page at a time.

A page continues behind the last row of the previous one. That needs an order in which a row keeps its place while
other documents change: by key, or by the document's own values and then by key. Groups, scores and the K nearest
depend on other documents, and distances can differ in their last bits between replicas.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from respkv.errors import PeerProtocolError
from respkv.search.definitions import NUMERIC, Field
from respkv.search.query_tree import Search
from respkv.search.requests import Aggregation
from respkv.search.results import Window
from respkv.search.sinks import TIE
from respkv.search.steps import Arrange, Compute


class WalkPlan(NamedTuple):
    """An aggregation with at most one SORTBY or LIMIT, and the APPLY and FILTER steps around it."""

    before: list[Compute]
    arrange: Arrange
    behind: list[Compute]
    sort_field: Field | None
    """The field by which the index can sort in the order of `arrange`."""

    @property
    def is_sorted_by_index(self) -> bool:
        return self.sort_field is not None or not self.arrange.keys

    def page(self, window: Window, count: int) -> Arrange:
        """Return the step that keeps the first rows behind a position."""
        return replace(self.arrange, offset=0, limit=count, after=window.row)


def has_filter(steps: list[Compute]) -> bool:
    return any(step.name is None for step in steps)


def plan_walk(request: Aggregation) -> WalkPlan | None:
    """Return the plan, or None if the rows have no stable order."""
    pipeline, query = request.pipeline, request.search.query
    computed = [step for step in pipeline.steps if isinstance(step, Compute)]
    others = [(place, step) for place, step in enumerate(pipeline.steps) if not isinstance(step, Compute)]
    place, arrange = others[0] if others else (len(computed), Arrange([], 0, None))
    if query.nearest is not None or len(others) > 1 or not isinstance(arrange, Arrange):
        return None
    before, names = computed[:place], [name for name, _ in arrange.keys]
    stable = {name for name, item in pipeline.loaded.items() if item.field} - {near.name for near in query.distances}
    stable -= {step.name for step in before}
    if (pipeline.has_scores or query.distances) and not stable.issuperset(names):
        return None
    field = pipeline.loaded[names[0]].field if len(names) == 1 and names[0] in stable else None
    return WalkPlan(before, arrange, computed[place:], field if field and field.kind == NUMERIC else None)


def narrow_search(request: Aggregation, window: Window) -> Search:
    """Return the search that gives the hits of one round of an aggregation."""
    plan = None if window.is_by_key else plan_walk(request)
    if plan is None or plan.sort_field is None:
        return replace(request.search, sort_field=None, is_descending=False, after=window.hit)
    return replace(request.search, sort_field=plan.sort_field, is_descending=plan.arrange.keys[0][1], after=window.hit)


def narrow_steps(request: Aggregation, window: Window, count: int) -> None:
    """Reduce the steps of an aggregation to those that give the rows of one round."""
    plan = plan_walk(request)
    if plan is None:
        raise PeerProtocolError("asks for a page of rows that have no stable order")
    if window.row is not None and not isinstance(window.row.get(TIE), bytes):
        raise PeerProtocolError("asks for the rows behind a row without a key")
    request.pipeline.steps = [*plan.before, plan.page(window, count)]
