"""Measure memory, restarts, and latency while a node is stopped, for tools/benchmark.py.

`--memory` loads one node with a million strings, with and without `maxmemory`. `--restart` takes the time from a start
after `kill -9` to the first reply. `--stall` sends 200 requests a second before, while and after one of five nodes is
stopped with SIGSTOP, and leaves out the first second of the stop.
"""

from __future__ import annotations

import signal
import statistics
import tempfile
import time
from pathlib import Path

import redis

from tools.benchmarks.returns import Foreground
from tools.cluster.harness import running_cluster, wait_until

PRELOAD_KEYS = 1_000_000
VALUE = b"x" * 64
BATCH = 1000
PHASE_S = 20.0


def fill(port: int, count: int) -> None:
    """Write `count` keys with 64-byte values."""
    client = redis.Redis(port=port, socket_timeout=60)
    for start in range(0, count, BATCH):
        pipeline = client.pipeline(transaction=False)
        for number in range(start, min(start + BATCH, count)):
            pipeline.set(b"key:%012d" % number, VALUE)
        pipeline.execute()


def check_all(port: int, count: int) -> int:
    """Return how many of the keys can be read."""
    client = redis.Redis(port=port, socket_timeout=60)
    found = 0
    for start in range(0, count, BATCH):
        values = client.mget([b"key:%012d" % number for number in range(start, min(start + BATCH, count))])
        found += sum(value == VALUE for value in values)
    return found


def measure_memory() -> None:
    """Measure the resident memory of a node with a million keys, without a limit and with one."""
    for maxmemory in ("0", "100mb"):
        _measure_memory(maxmemory)


def _measure_memory(maxmemory: str) -> None:
    with (
        tempfile.TemporaryDirectory() as name,
        running_cluster(Path(name), count=1, directives=("--maxmemory", maxmemory)) as cluster,
    ):
        node = cluster[0]
        started = time.monotonic()
        fill(node.port, PRELOAD_KEYS)
        filled_s = time.monotonic() - started
        before = node.rss_bytes() / 1e6
        started = time.monotonic()
        found = check_all(node.port, PRELOAD_KEYS)
        read_s = time.monotonic() - started
        after = node.rss_bytes() / 1e6
        print(
            f"maxmemory {maxmemory}: {PRELOAD_KEYS:,} keys written in {filled_s:.1f} s, "
            f"{found:,} read back in {read_s:.1f} s, "
            f"resident {before:.0f} MB after writing, {after:.0f} MB after reading, DBSIZE {node.ask('DBSIZE')}",
            flush=True,
        )


def measure_restart() -> None:
    """Measure how long a node with a million keys takes to answer its first request."""
    with tempfile.TemporaryDirectory() as name, running_cluster(Path(name), count=1) as cluster:
        node = cluster[0]
        fill(node.port, PRELOAD_KEYS)
        node.kill()
        started = time.monotonic()
        node.start()
        wait_until("it serves", lambda: node.ask("GET", b"key:%012d" % (PRELOAD_KEYS - 1)) == VALUE)
        served_s = time.monotonic() - started
        print(
            f"restart after kill -9, {PRELOAD_KEYS:,} keys: serving after {served_s:.1f} s, "
            f"resident {node.rss_bytes() / 1e6:.0f} MB"
        )


def measure_stall() -> None:
    """Measure the latency through one node while another one of five is stopped."""
    phases = {
        "before": (None, 2.0),
        "stopped (1st second aside)": (signal.SIGSTOP, 1.0),
        "after": (signal.SIGCONT, 0.0),
    }
    with (
        tempfile.TemporaryDirectory() as name,
        running_cluster(Path(name), count=5) as cluster,
        Foreground(cluster[0].port) as foreground,
    ):
        spans = {}
        for title, (number, skipped_s) in phases.items():
            if number is not None:
                cluster[2].signal(number)
            spans[title] = (time.monotonic() + skipped_s, time.monotonic() + PHASE_S)
            time.sleep(PHASE_S)
        latencies, failed = foreground.stop()
    for title, (start, end) in spans.items():
        cuts = statistics.quantiles([latency for due, latency in latencies if start <= due < end], n=1000)
        print(
            f"{title:28} p50 {cuts[499] * 1e3:.2f} ms, p99 {cuts[989] * 1e3:.2f} ms, p99.9 {cuts[998] * 1e3:.2f} ms",
            flush=True,
        )
    print(f"{failed} of {len(latencies)} requests failed")
