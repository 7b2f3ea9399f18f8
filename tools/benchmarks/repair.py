"""Measure how fast anti-entropy repairs a replica that missed one write, or ten thousand, among a million keys.

A node is stopped with SIGSTOP until the others consider it down. Then they write, without keeping hints. When the node
continues, no client reads, so only the comparison of hash trees can find the differences.
"""

from __future__ import annotations

import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

KEYS = 1_000_000
MANY = 10_000
WITHOUT_HINTS = ("--max-hint-window", "0", "--sloppy-quorum", "no", "--read-repair", "off")


def write(port: int, prefix: str, count: int, *, database: int = 0) -> None:
    """Set many keys in one pipeline."""
    lines = b"".join(b"SET %b:%d %b\r\n" % (prefix.encode(), number, b"v" * 64) for number in range(count))
    command = ["redis-cli", "-p", str(port), "-n", str(database), "--pipe"]
    subprocess.run(command, input=lines, capture_output=True, check=True, timeout=900)


def figures(nodes: Sequence[NodeProcess]) -> dict[str, int]:
    """Return the sum of each counter over these nodes."""
    names = ("exchange_bytes", "keys_compared", "keys_repaired")
    total = dict.fromkeys(names, 0)
    for node in nodes:
        told = node.info("repair")
        for name in names:
            total[name] += int(told[f"respkv_{name}"])
    return total


def run() -> None:
    """Measure both cases."""
    with (
        tempfile.TemporaryDirectory() as name,
        running_cluster(Path(name), count=3, directives=WITHOUT_HINTS) as cluster,
    ):
        started = time.monotonic()
        write(cluster[0].port, "key", KEYS)
        print(f"{KEYS:,} keys written in {time.monotonic() - started:.1f} s", flush=True)
        for count in (1, MANY):
            differ(cluster, prefix=f"missed-{count}", count=count)


def differ(cluster: Cluster, *, prefix: str, count: int, database: int = 0) -> None:
    """Let the last node miss some keys, and print what their repair takes."""
    *others, stopped = cluster.nodes
    stopped.signal(signal.SIGSTOP)
    wait_until(
        "the stopped node is given up", lambda: {node.info("respkv")["respkv_nodes_down"] for node in others} == {"1"}
    )
    write(others[0].port, prefix, count, database=database)
    before = figures(others)
    stopped.signal(signal.SIGCONT)
    started = time.monotonic()
    lacking = figures([stopped])
    before = {name: before[name] + lacking[name] for name in before}
    wait_until(
        f"{count} keys are repaired", lambda: figures(cluster.nodes)["keys_repaired"] - before["keys_repaired"] >= count
    )
    took_s = time.monotonic() - started
    found = {name: value - before[name] for name, value in figures(cluster.nodes).items()}
    print(
        f"{count:,} keys differ beside {KEYS:,} others: equal {took_s:.1f} s after the node goes on, "
        f"{found['keys_compared']:,} keys compared, {found['exchange_bytes'] / 1024:,.1f} KiB exchanged",
        flush=True,
    )
