"""Checks whether a newer version of a document still matches.

It runs the query on a segment with this one document, so it cannot disagree with an index.
"""

from __future__ import annotations

from typing import Final

from respkv.search.documents import Source, UnfitDocumentError, extract
from respkv.search.effort import Effort, Sliced
from respkv.search.query_tree import Search
from respkv.search.ranking import measure, rank_of
from respkv.search.results import Hit
from respkv.search.segments import NEVER, Segment, View
from respkv.search.selection import select

_PARTITIONS: Final = frozenset([0])


def recheck(search: Search, hit: Hit, source: Source) -> Sliced[Hit | None]:
    """Return the hit with its new rank and distances, or None. It keeps its score, which depends on other documents."""
    try:
        values, vectors = extract(search.definition, source)
    except UnfitDocumentError:
        return None
    segment, effort = Segment(search.definition, is_led=True), Effort()
    yield from segment.append(hit.key, values, vectors, partition=0, identity=b"", expires_ms=NEVER) or ()
    view = View(segment, stamp=0, partitions=_PARTITIONS, now_ms=0)
    rows = yield from select(view, search.query, effort)
    if not len(rows):
        return None
    _, measured = yield from measure(search, None, view, rows, effort=effort, nearness=None)
    distances = next(measured)
    return Hit(*rank_of(search, values, distances, hit.score), hit.key, hit.identity, hit.score, distances)
