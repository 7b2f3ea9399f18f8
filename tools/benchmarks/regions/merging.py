"""Keys that all regions write at the same time.

Clients on all nodes write one key: a counter, a set, a bitmap, a HyperLogLog, a counter that one region collects with
`GETDEL`, and a stream with 20,000 entries. They also run a rate limiter on 30 keys, and let 60 keys expire.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

from tools.benchmarks.regions.bench import Bench
from tools.benchmarks.regions.clients import Clients, Words, checked
from tools.benchmarks.rows import Figure, Figures, percentile
from tools.cluster.harness import Cluster, wait_until

WRITING_S = 2.0
PFCOUNT_ERROR_MAX = 0.02
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 1000) end return n"
LIMITER_KEYS = 30
LIMITING_S = 6.0
EXPIRING_KEYS = 30
LISTENING_S = 2.0
OLD_ENTRIES = 20_000
XREADGROUP_MS_MAX = 2.0


def _written(bench: Bench, cluster: Cluster, words_of: Callable[[int], Words], seconds: float = WRITING_S) -> int:
    """Write through all nodes for a while, and return how often."""
    with Clients(cluster.nodes, words_of, pause_s=0.02) as clients:
        time.sleep(seconds * bench.scale)
    bench.rest()
    assert clients.acknowledged == clients.calls, next(call.reply or call.error for call in clients.calls if call.error)
    return len(clients.calls)


def _in_each_region(bench: Bench, cluster: Cluster, *words: str) -> list[Any]:
    return [cluster.region(name)[0].ask(*words) for name in bench.regions]


def _counts(bench: Bench, cluster: Cluster) -> Figures:
    cases: list[tuple[Callable[[int], Words], tuple[str, str], float]] = [
        (lambda _: ("INCR", "counter"), ("GET", "counter"), 0),
        (lambda number: ("SADD", "set", number), ("SCARD", "set"), 0),
        (lambda number: ("SETBIT", "bits", number, 1), ("BITCOUNT", "bits"), 0),
        (lambda number: ("PFADD", "visitors", number), ("PFCOUNT", "visitors"), PFCOUNT_ERROR_MAX),
    ]
    for words_of, read, error_max in cases:
        count = _written(bench, cluster, words_of)
        found = [int(reply) for reply in _in_each_region(bench, cluster, *read)]
        yield Figure(
            f"{words_of(0)[0]!s} on one key in all regions",
            f"{count} written, {' and '.join(map(str, found))} read",
            f"within {error_max * 100:g} %" if error_max else "exact",
            all(abs(each - count) <= error_max * count for each in found),
        )


def _resets(bench: Bench, cluster: Cluster) -> Figure:
    with Clients([cluster[0]], lambda _: ("GETDEL", "sum"), pause_s=0.3) as collector:
        count = _written(bench, cluster, lambda _: ("INCR", "sum"))
    bench.rest()
    taken = sum(int(reply or 0) for reply in (*(call.reply for call in collector.calls), cluster[0].ask("GET", "sum")))
    return Figure("INCR in all regions, GETDEL in one", f"{count} written, {taken} collected", "exact", taken == count)


def _limiter(bench: Bench, cluster: Cluster) -> Figure:
    _written(bench, cluster, lambda number: ("EVAL", LIMITER, 1, f"limit:{number % LIMITER_KEYS}"), LIMITING_S)
    stuck = sum(-1 in _in_each_region(bench, cluster, "PTTL", f"limit:{number}") for number in range(LIMITER_KEYS))
    return Figure("rate limiter in all regions", f"{stuck} of {LIMITER_KEYS} keys never expire", "none", not stuck)


def _events(bench: Bench, cluster: Cluster) -> Figure:
    events: Counter[bytes] = Counter()
    with cluster[0].connect() as wire, cluster[-1].connect() as listener:
        checked(wire, "CONFIG", "SET", "notify-keyspace-events", "Ex")
        checked(listener, "SUBSCRIBE", "__keyevent@0__:expired")
        bench.rest()
        for number in range(EXPIRING_KEYS):
            with cluster[number % len(cluster.nodes)].connect() as writer:
                checked(writer, "SET", f"short:s{number}", 1, "PX", 600)
                checked(writer, "HSET", f"short:h{number}", "field", 1)
                checked(writer, "PEXPIRE", f"short:h{number}", 600)
        listener.socket.settimeout(LISTENING_S + 2 * bench.crossing_s)
        with contextlib.suppress(TimeoutError):
            while True:
                events[listener.reply()[2]] += 1
        checked(wire, "CONFIG", "SET", "notify-keyspace-events", "")
    counts = [count for key, count in events.items() if key.startswith(b"short:")]
    measured = f"{sum(counts)} for {len(counts)} of {2 * EXPIRING_KEYS} keys"
    return Figure("`expired` events", measured, "one for each key", counts == [1] * 2 * EXPIRING_KEYS)


def _stream(bench: Bench, cluster: Cluster) -> Figure:
    with cluster[0].connect() as wire:
        wire.ask_all([("XADD", "stream", "*", "old", number) for number in range(bench.scaled(OLD_ENTRIES))])
        checked(wire, "XGROUP", "CREATE", "stream", "group", "$")
    wait_until("all regions have the stream", lambda: len(set(_in_each_region(bench, cluster, "XLEN", "stream"))) == 1)
    bench.rest()
    read = ("XREADGROUP", "GROUP", "group", "worker", "NOACK", "STREAMS", "stream", ">")
    with Clients([cluster[0]], lambda _: read) as worker:
        count = _written(bench, cluster, lambda number: ("XADD", "stream", "*", "new", number))
    served = [call for call in worker.acknowledged if call.reply]
    p50_ms = percentile([call.ended - call.began for call in served], 0.5) * 1000
    entries = sum(len(call.reply[0][1]) for call in served)
    return Figure(
        "XREADGROUP, with XADD in all regions",
        f"p50 {p50_ms:.2f} ms, {entries} of {count} entries",
        f"under {XREADGROUP_MS_MAX:g} ms, each entry once",
        p50_ms < XREADGROUP_MS_MAX and entries == count,
    )


def merging(bench: Bench) -> Figures:
    with bench.cluster(bench.regions) as cluster:
        yield from _counts(bench, cluster)
        for measure in (_resets, _limiter, _events, _stream):
            yield measure(bench, cluster)
