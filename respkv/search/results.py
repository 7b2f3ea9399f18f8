"""What travels between nodes, and how it is merged. The order of the fields is a part of the format.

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
"""How far a search can reach into its hits, and how many rows an aggregation can collect."""
SPARE_MAX: Final = 2000
"""How many more hits a node can be asked for, to replace those that no longer match."""

UPGRADED_ONLY: Final = b"_NOT_FOR_0.6.0"
"""An option that one node adds to a query for another. It has no effect, but release 0.6.0 refuses it as unknown."""


class Upgrade(IntEnum):
    """Whether a query needs replicas that run a later release than 0.6.0. Each replica parses the query itself."""

    NEEDLESS = 0
    PREFERRED = 1
    """0.6.0 gives another answer for some documents. It is asked only if no later release can answer."""
    REQUIRED = 2
    """0.6.0 misreads the query, and is never asked."""


class Hit(msgspec.Struct, array_like=True, order=True, gc=False):
    """A document that matches. Hits compare in the order of the reply, and ties go by key."""

    is_last: bool
    """The document lacks the value by which hits are sorted."""
    rank: float | bytes
    """That value, changed so that the least comes first."""
    key: bytes
    identity: bytes
    score: float
    distances: tuple[float | None, ...]
    """Those that the query names."""


class Found(msgspec.Struct, array_like=True):
    """The count of all matches, and the best ones in order."""

    total: int
    hits: list[Hit]


class Partial(msgspec.Struct, array_like=True):
    """One node's share of an aggregation."""

    total: int
    """The rows before SORTBY and LIMIT have cut them."""
    rows: list[dict[bytes, Any]]
    groups: list[bytes]
    """Lists of groups in msgpack, each packed and unpacked within a slice. A group is its values, and then the state of
    each reducer."""


class Statistics(msgspec.Struct, array_like=True):
    """For FT.INFO. The counts are those of some partitions, and the rest is about the whole index of a node."""

    documents: int = 0
    words: int = 0
    terms: int = 0
    memory_bytes: int = 0
    failures: int = 0
    last_error: bytes = b""
    last_error_key: bytes = b""


class Order(Protocol):
    """What merging needs to know of a search."""

    @property
    def reach(self) -> int: ...

    @property
    def nearest(self) -> int | None: ...

    @property
    def is_ordered_after_knn(self) -> bool: ...

    @property
    def is_aggregated(self) -> bool: ...


def too_many_hits() -> RefusalError:
    return RefusalError(
        f"a query can reach its first {HITS_MAX} hits. Narrow it, or page through a range of a NUMERIC field"
    )


def _too_many_documents() -> RefusalError:
    return RefusalError(
        f"an aggregation that loads what is not indexed is limited to {HITS_MAX} documents. "
        "Narrow the query, or LOAD only fields of the index"
    )


def merge(search: Order, founds: Iterable[Found]) -> Found:
    """Join the answers for different partitions. Raises RefusalError if the page lies beyond HITS_MAX."""
    total = 0
    hits: list[Hit] = []
    for found in founds:
        total += found.total
        hits += found.hits
    if search.nearest is not None:
        total = min(total, search.nearest)
    if min(total, search.reach) > HITS_MAX:
        raise _too_many_documents() if search.is_aggregated else too_many_hits()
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
    )
