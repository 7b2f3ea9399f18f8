"""The ranks that nodes publish by gossip, which decide who leads a database after SENTINEL FAILOVER. Pure.

Of the replicas that are fit to lead a database, the first one with the lowest rank leads. Ranks begin at 0. A leader
that steps down takes a rank above all others, so the replicas take turns, and no node changes the rank of another.
Ranks are not saved: a node that restarts has rank 0 again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from respkv.cluster.published import decode_hints
from respkv.databases import DATABASES

RANK_MAX: Final = 10**10
"""With this limit, the ranks of all databases fit into one published value."""


def encode_ranks(ranks: Mapping[int, int]) -> str:
    return ",".join(f"{database}:{min(rank, RANK_MAX)}" for database, rank in sorted(ranks.items()))


def decode_ranks(text: object) -> dict[int, int]:
    """Return the rank for each database that has one. Skip what cannot be parsed."""
    ranks = decode_hints(text)
    return {number: ranks[str(number)] for number in range(DATABASES) if str(number) in ranks}
