"""Processor time, latency and memory, each beside that of Valkey."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import Bench, System, median_us, processor_us, ratio
from tools.benchmarks.replay import Operation
from tools.benchmarks.rows import Figure, Figures, percentile

COST_HEADS = ("load", "respkv, μs", "Valkey, μs", "Valkey / respkv")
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


def _compare(bench: Bench, mix: mixes.Mix, systems: Sequence[System], goal: float) -> Figure:
    ours, theirs = map(processor_us, bench.costs(mix, systems))
    found = ratio(theirs, ours)
    return Figure(mix.title, (median_us(ours), median_us(theirs), str(found)), f"at least {goal}", found.median >= goal)


def processor_time(bench: Bench, *, mix: mixes.Mix, goal: float) -> Figures:
    """Valkey's time for an operation over that of respkv."""
    with bench.shared.borrow(bench) as systems:
        yield _compare(bench, mix, systems, goal)


def above_maxmemory(bench: Bench, *, goal: float) -> Figures:
    """Like `processor_time`, but respkv reads from its tables. Valkey has no limit, because it would lose keys."""
    with bench.respkv("--maxmemory", str(MAXMEMORY_BYTES)) as ours, bench.valkey() as theirs:
        yield _compare(bench, mixes.LARGE_CACHE, [ours, theirs], goal)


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
