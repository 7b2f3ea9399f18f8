"""Processor time, latency and memory, each beside that of Valkey.

- `latency`: `cache`, `ycsb-a` and `queue` at fixed rates, for 10 s on each system. Latency counts from when a request
  was due, so a stall also delays those that wait for a connection. The percentiles are of all rounds together.
- `memory`: The growth of a fresh single server's resident memory, for each of 200,000 strings or counters with names of
  16 bytes.
"""

from __future__ import annotations

import contextlib
import statistics
from collections.abc import Callable, Sequence
from dataclasses import replace

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import Bench, SharedServers, System, median_us, processor_us, ratio
from tools.benchmarks.loads.dialogues import Dialogue
from tools.benchmarks.replay import Operation
from tools.benchmarks.rows import Figure, Figures, percentile

COST_HEADS = ("load", "respkv, μs", "Valkey, μs", "Valkey / respkv")
BASELINE_HEADS = ("baseline, μs", "respkv / baseline")
LATENCY_HEADS = ("latency in ms", "a second", "respkv p50", "p99", "p99.9", "Valkey p50", "p99", "p99.9")
MEMORY_HEADS = ("bytes of memory for", "respkv", "Valkey")
MAXMEMORY_BYTES = 2 << 20
"""About a quarter of the records of `LARGE_CACHE`."""
RATES = ((mixes.CACHE, 5000), (mixes.YCSB_A, 2000), (mixes.QUEUE, 500))
"""Operations a second. Two cores have room for them."""
LATENCY_ROUND_S = 2
PERCENTILES = (0.5, 0.99, 0.999)
MEMORY_KEYS = 200_000
WARMING_KEYS = 2000
"""They are written first, so that buffers and code that is loaded late do not count."""
SHAPES = (("a string of 16 + 64 bytes", mixes.set_string, 230), ("a counter", mixes.increment, 300))
"""With the most bytes that a key should take."""


def _cells(costs_us: Sequence[Sequence[float]]) -> tuple[str, ...]:
    """Return the cells for the costs of respkv, Valkey and perhaps the baseline in each round."""
    ours, theirs, *baseline = costs_us
    compared = [cell for earlier in baseline for cell in (median_us(earlier), str(ratio(ours, earlier)))]
    return (median_us(ours), median_us(theirs), str(ratio(theirs, ours)), *compared)


def _figure(title: str, costs_us: Sequence[Sequence[float]], goal: float | None) -> Figure:
    if goal is None:
        return Figure(title, _cells(costs_us))
    return Figure(title, _cells(costs_us), f"at least {goal}", ratio(costs_us[1], costs_us[0]).median >= goal)


def _measure(bench: Bench, load: mixes.Mix | Dialogue) -> list[list[float]]:
    """Return the costs of a load on the shared servers. It is played once in a run."""
    if load.title not in bench.shared.measured:
        with bench.shared.borrow(bench) as systems:
            costs = bench.dialogue_costs(load, systems) if isinstance(load, Dialogue) else bench.costs(load, systems)
        bench.shared.measured[load.title] = list(map(processor_us, costs))
    return bench.shared.measured[load.title]


def processor_time(bench: Bench, *, load: mixes.Mix | Dialogue, goal: float | None = None) -> Figures:
    """Valkey's time for an operation over that of respkv, and that of respkv over the baseline's."""
    yield _figure(load.title, _measure(bench, load), goal)


def mean(bench: Bench, *, loads: Sequence[mixes.Mix]) -> Figures:
    """The geometric mean of some loads, for each system and round."""
    by_system = zip(*[_measure(bench, load) for load in loads], strict=True)
    means_us = [list(map(statistics.geometric_mean, zip(*by_load, strict=True))) for by_load in by_system]
    yield _figure(f"the geometric mean of {len(loads)} loads", means_us, None)


def above_maxmemory(bench: Bench, *, goal: float) -> Figures:
    """Like `processor_time`, but respkv reads from its tables. Valkey has no limit, because it would lose keys."""
    limited = replace(bench, directives=[*bench.directives, "--maxmemory", str(MAXMEMORY_BYTES)])
    with contextlib.closing(SharedServers(bench.folder)) as own, own.borrow(limited) as systems:
        costs_us = list(map(processor_us, bench.costs(mixes.LARGE_CACHE, systems)))
    yield _figure(mixes.LARGE_CACHE.title, costs_us, goal)


def latency(bench: Bench) -> Figures:
    with bench.respkv() as ours, bench.valkey() as theirs:
        for mix, rate in RATES:
            latencies_s = bench.latencies_s(mix, [ours, theirs], rate=rate, round_s=LATENCY_ROUND_S)
            cells = (f"{1000 * percentile(found, share):.2f}" for found in latencies_s for share in PERCENTILES)
            yield Figure(mix.title, (f"{rate:,}", *cells))


def _bytes_per_key(bench: Bench, system: System, create: Callable[[int], Operation]) -> float:
    warming, count = bench.scaled(WARMING_KEYS), bench.scaled(MEMORY_KEYS)
    bench.write(system, map(create, range(warming)))
    before = system.nodes[0].rss_bytes()
    bench.write(system, map(create, range(warming, warming + count)))
    return (system.nodes[0].rss_bytes() - before) / count


def memory(bench: Bench) -> Figures:
    """How much the resident memory of a single fresh server grows with each key."""
    for title, create, bytes_max in SHAPES:
        with bench.respkv(count=1) as node, bench.valkey(count=1) as peer:
            ours, theirs = (_bytes_per_key(bench, system, create) for system in (node, peer))
        yield Figure(title, (f"{ours:.0f}", f"{theirs:.0f}")).at_most(bytes_max, ours)
