"""The results that nodes send each other, and their merging. The order of fields is part of the wire format.

Each replica answers a query for some partitions. The coordinator joins their hits, or their statistics for FT.INFO,
into one result.

Rule: This file imports neither numpy nor the stemmer.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from enum import IntEnum
from operator import attrgetter
from typing import Any, Final, Protocol

import msgspec

from respkv.errors import RefusalError

HITS_MAX: Final = 10_000
"""The limit on the hits or rows of one round of a query. `search.cluster.walks` gets more in several rounds."""
SPARE_MAX: Final = 2000
"""How many more hits a node can be asked for, to replace those that no longer match."""

UPGRADED_ONLY: Final = b"_NOT_FOR_0.6.0"
"""An option that the coordinator adds to a query. Release 0.6.0 refuses it as unknown.

A replica of a later release reads a query without it as 0.6.0 does.
"""


class Upgrade(IntEnum):
    """Whether a query needs replicas that run a later release than 0.6.0. Each replica parses the query itself."""

    NEEDLESS = 0
    PREFERRED = 1
    """Release 0.6.0 answers differently for some documents. If only such a replica can answer for a partition, all
    replicas are asked for the meaning of 0.6.0."""
    REQUIRED = 2
    """Release 0.6.0 misreads the query, so such a replica must never answer it."""


class Hit(msgspec.Struct, array_like=True, order=True, gc=False):
    """A document that matches. Hits compare in the order of the reply, and ties go by key."""

    is_last: bool
    """The document lacks the value by which hits are sorted."""
    rank: float | bytes
    """The sort value, transformed so that ascending order is the order of the reply."""
    key: bytes
    identity: bytes
    score: float
    distances: tuple[float | None, ...]
    """The distances that the query names."""


Position = tuple[bool, float | bytes, bytes]
"""The fields by which hits are sorted: `is_last`, `rank` and `key`."""


def position_of(hit: Hit) -> Position:
    return hit.is_last, hit.rank, hit.key


class Window(msgspec.Struct, array_like=True):
    """Narrows a question to what sorts behind a position. The total of the answer then counts only that."""

    hit: Position | None = None
    row: dict[bytes, Any] | None = None
    """The values by which an aggregation has sorted a row, including `sinks.TIE`."""
    is_by_key: bool = False
    """Whether hits are sorted by key, whatever the query says."""


class Progress(msgspec.Struct, array_like=True):
    """How far a walk through the rows of an aggregation has come. `hit` and `row` are as in `Window`."""

    hit: Position | None = None
    row: dict[bytes, Any] | None = None
    passed: int = 0
    """How many rows have entered LIMIT, including those that it skips."""
    is_done: bool = False


class Found(msgspec.Struct, array_like=True):
    """The count of all matches, and the best ones in order."""

    total: int
    hits: list[Hit]


class Partial(msgspec.Struct, array_like=True):
    """One node's partial result of an aggregation."""

    total: int
    """The number of rows before SORTBY and LIMIT were applied."""
    rows: list[dict[bytes, Any]]
    groups: list[bytes]
    """Batches of groups in msgpack, each small enough to encode or decode in one slice.

    A group is a list of its values, followed by the state of each reducer.
    """


class CursorCounts(msgspec.Struct, frozen=True):
    """The open cursors of which one node has a copy."""

    total: int = 0
    of_index: int = 0
    limit: int = 0
    """The limit on `of_index`."""


class Usage(msgspec.Struct, array_like=True, frozen=True):
    """How one node's index uses its memory. Release 0.6.0 does not send this."""

    searchable_bytes: int = 0
    """The postings of words and tags, and the columns of numbers."""
    vector_bytes: int = 0
    row_bytes: int = 0
    """The keys and values of the documents."""
    words: int = 0
    compactions: int = 0
    collected_bytes: int = 0


class Statistics(msgspec.Struct, array_like=True):
    """The figures for FT.INFO.

    `documents`, `words` and `failures` cover the requested partitions. The other fields cover the node's whole index.
    """

    documents: int = 0
    words: int = 0
    terms: int = 0
    memory_bytes: int = 0
    failures: int = 0
    last_error: bytes = b""
    last_error_key: bytes = b""
    usage: Usage = Usage()


class Order(Protocol):
    """What merging needs to know of a search."""

    @property
    def reach(self) -> int: ...

    @property
    def nearest(self) -> int | None: ...

    @property
    def is_ordered_after_knn(self) -> bool: ...


class TooManyHitsError(RefusalError):
    """A query needs more hits than one round has."""

    def __init__(self) -> None:
        super().__init__(f"KNN, and one round of a query, can reach its first {HITS_MAX} hits")


def merge(search: Order, founds: Iterable[Found]) -> Found:
    """Join the answers for different partitions. Raises TooManyHitsError if the page lies beyond HITS_MAX."""
    total = 0
    hits: list[Hit] = []
    for found in founds:
        total += found.total
        hits += found.hits
    if search.nearest is not None:
        total = min(total, search.nearest)
    if min(total, search.reach) > HITS_MAX:
        raise TooManyHitsError
    if search.is_ordered_after_knn:
        hits.sort(key=_nearness)
        del hits[total:]
    hits.sort()
    del hits[total:]
    return Found(total, hits)


def _nearness(hit: Hit) -> tuple[bool, float, bytes]:
    distance = hit.distances[0]
    return (True, 0.0, hit.key) if distance is None or math.isnan(distance) else (False, distance, hit.key)


def add_statistics(parts: Iterable[Statistics]) -> Statistics:
    """Join the answers for different partitions."""
    parts = list(parts)
    failed = max(parts, key=attrgetter("failures"), default=Statistics())
    return Statistics(
        documents=sum(part.documents for part in parts),
        words=sum(part.words for part in parts),
        terms=max((part.terms for part in parts), default=0),
        memory_bytes=max((part.memory_bytes for part in parts), default=0),
        failures=sum(part.failures for part in parts),
        last_error=failed.last_error,
        last_error_key=failed.last_error_key,
        usage=max(parts, key=attrgetter("memory_bytes"), default=Statistics()).usage,
    )
