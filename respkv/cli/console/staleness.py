"""Predicts what each choice of R and W costs, from measured delays. Pure.

The method is that of "Probabilistically Bounded Staleness for Practical Partial Quorums" (Bailis et al., 2012): draw
the delays of many writes, each followed by a read, and count how often the read meets none of the replicas that already
have the write.

Assumptions: all replicas are up, and delays are independent. A client reads as soon as it has the reply to its write,
and is as near to its node as the nearest other node is. A busy replica handles what arrives in the order in which it
arrives, so only the network decides whether a read overtakes a write. A node that has the key counts itself first, and
a read asks R replicas.
"""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from typing import NamedTuple

Histogram = Sequence[tuple[int, int]]
"""Pairs of an upper bound in microseconds and a count."""

DRAWS = 4000
FRESH_RATIO = 0.999


class Cost(NamedTuple):
    """What to expect with one choice of R and W."""

    r: int
    w: int
    stale_ratio: float
    """How many of the reads that begin right after a write return an older value."""
    fresh_after_ms: float
    """After this time, 99.9 % of the reads return the write."""
    read_ms: tuple[float, float]
    """The median and the 99th percentile."""
    write_ms: tuple[float, float]


class Delays(NamedTuple):
    """What was measured between nodes."""

    reads: Histogram
    writes: Histogram
    """From sending a batch to the answer of a replica."""
    network: Histogram
    """Round trips of packets, without the time that nodes take."""


def predict(delays: Delays, *, replicas: int, nodes: int, rng: random.Random, draws: int = DRAWS) -> list[Cost]:
    """Return the cost of each R and W from 1 to `replicas`, in a cluster of this many nodes, any of which clients ask.

    Without measurements there is nothing to predict.
    """
    if not all(delays) or replicas < 1:
        return []
    reads, writes, network = (iter(_drawn(histogram, 2 * replicas * draws, rng)) for histogram in delays)
    client_ms = min(bound_us for bound_us, _ in delays.network) / 1000
    replica_ratio = min(replicas / nodes, 1.0)
    choices = range(replicas)
    read_ms: list[list[float]] = [[] for _ in choices]
    write_ms: list[list[float]] = [[] for _ in choices]
    ages_ms: dict[tuple[int, int], list[float]] = {(r, w): [] for r in choices for w in choices}
    """How long a client must wait after the reply to a write, before a read returns it."""
    for _ in range(draws):
        written, asked = ([next(trips) for _ in choices] for trips in (writes, reads))
        order = rng.sample(choices, replicas)
        if rng.random() < replica_ratio:
            written[0] = 0.0
        if rng.random() < replica_ratio:
            asked[order[0]] = 0.0
        acknowledged = sorted(written)
        slowest, head_start = 0.0, math.inf
        for r, replica in enumerate(order):
            slowest = max(slowest, asked[replica])
            read_ms[r].append(slowest)
            # What one replica needs to get the write, less what it needs to get the read.
            lead = min(written[replica], next(network)) / 2 - min(asked[replica], next(network)) / 2
            head_start = min(head_start, lead)
            for w in choices:
                ages_ms[r, w].append(max(head_start - acknowledged[w] - client_ms, 0.0))
        for w in choices:
            write_ms[w].append(acknowledged[w])
    return [
        Cost(
            r=r + 1,
            w=w + 1,
            stale_ratio=sum(age > 0 for age in ages) / draws,
            fresh_after_ms=_quantile(ages, FRESH_RATIO),
            read_ms=(_quantile(read_ms[r], 0.5), _quantile(read_ms[r], 0.99)),
            write_ms=(_quantile(write_ms[w], 0.5), _quantile(write_ms[w], 0.99)),
        )
        for (r, w), ages in ages_ms.items()
    ]


def _drawn(histogram: Histogram, count: int, rng: random.Random) -> list[float]:
    bounds, weights = zip(*histogram, strict=True)
    return [bound / 1000 for bound in rng.choices(bounds, weights, k=count)]


def _quantile(values: list[float], ratio: float) -> float:
    return sorted(values)[min(int(len(values) * ratio), len(values) - 1)]
