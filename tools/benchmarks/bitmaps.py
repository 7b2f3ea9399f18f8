"""Measure what one SETBIT costs on a short and on a long bitmap, and one PFADD, on three nodes."""

from __future__ import annotations

import random
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import redis

from tools.cluster.harness import NodeProcess, running_cluster

SIZES = {"1 KB": 1 << 10, "4 MB": 4 << 20}
CALLS = 2000


def sent_bytes(nodes: Sequence[NodeProcess]) -> int:
    return sum(int(node.info("stats")["total_net_repl_output_bytes"]) for node in nodes)


def cost(client: Any, nodes: Sequence[NodeProcess], commands: list[tuple[object, ...]]) -> tuple[float, str]:
    """Return the median time of some commands in microseconds, and a line about their costs."""
    before = sent_bytes(nodes)
    microseconds: list[float] = []
    for command in commands:
        started = time.perf_counter()
        client.execute_command(*command)
        microseconds.append((time.perf_counter() - started) * 1e6)
    median, sent = statistics.median(microseconds), (sent_bytes(nodes) - before) / len(commands)
    return median, f"median {median:.0f} us, mean {statistics.mean(microseconds):.0f} us, {sent:,.0f} bytes sent"


def run() -> None:
    """Flip random bits of values that SET has written, so that each command changes something."""
    rng = random.Random(1)
    with tempfile.TemporaryDirectory() as name, running_cluster(Path(name), count=3) as cluster:
        client = redis.Redis(port=cluster[0].port, socket_timeout=60)
        medians: list[float] = []
        for title, size in SIZES.items():
            # One hash tag gives all keys the same leader.
            key, value = f"{{bits}}{size}", rng.randbytes(size)
            client.set(key, value)
            offsets = rng.sample(range(8 * size), k=CALLS)
            flips = [(offset, 0 if value[offset >> 3] & 128 >> offset % 8 else 1) for offset in offsets]
            median, line = cost(client, cluster.nodes, [("SETBIT", key, *flip) for flip in flips])
            medians.append(median)
            print(f"SETBIT on {title}: {line}", flush=True)
        print(f"ratio of the medians: {medians[-1] / medians[0]:.2f}")
        print(f"PFADD: {cost(client, cluster.nodes, [('PFADD', '{bits}count', each) for each in range(CALLS)])[1]}")
