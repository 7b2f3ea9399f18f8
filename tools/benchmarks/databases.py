"""Measure a single-leader database: its rates beside those of database 0, and what a million keys cost.

The rates of both are measured through the leader of database 1. With a million keys, each node is sent PING all the
time, and the most processor time that it uses before an answer shows its longest turn.

`--databases` sends the default benchmark's load, with half as many requests. With `--million`, the nodes have
`handoff-rate-min 64mb`, so that moves need not yield to clients.
"""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tools.benchmarks.changes import CHANGE_S, LOOK_S, members_at_rest
from tools.benchmarks.large import Probe
from tools.benchmarks.repair import KEYS, WITHOUT_HINTS, differ, write
from tools.benchmarks.returns import Foreground
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

DATABASE = 1
PAIRS = 5
REQUESTS = {1: 50_000, 16: 300_000}
TESTS = ("set", "get", "incr", "lpush")
SWEEP_S = 10.0
FULL_PACE = ("--handoff-rate-min", "64mb")
"""Background work does not slow down for clients. That shortens the run, and makes no turn shorter."""


def leader_of(cluster: Cluster, database: int) -> NodeProcess:
    """Return the first replica of a database."""
    ring = cluster[0].ring()
    (first, *_) = ring.placements[ring.layout.first(database)].present
    return next(node for node in cluster.nodes if node.id == first)


def _rate(port: int, database: int, test: str, pipeline: int) -> float:
    command = ["redis-benchmark", "-p", str(port), "--dbnum", str(database), "-t", test, "-c", "50", "-d", "64"]
    command += ["-r", "100000", "-n", str(REQUESTS[pipeline]), "-P", str(pipeline), "--csv"]
    output = subprocess.run(command, capture_output=True, text=True, check=True, timeout=600).stdout
    return float(output.strip().splitlines()[-1].split(",")[1].strip('"'))


def compare_rates() -> None:
    """Print the rates of both databases on three nodes."""
    with tempfile.TemporaryDirectory() as name, running_cluster(Path(name), count=3) as cluster:
        port = leader_of(cluster, DATABASE).port
        print(f"{'':14} {'database 0':>14} {f'database {DATABASE}':>14} {'ratio':>7}  spread")
        for pipeline in REQUESTS:
            for test in TESTS:
                pairs = [[_rate(port, database, test, pipeline) for database in (0, DATABASE)] for _ in range(PAIRS)]
                ratios = sorted(single_leader / distributed for distributed, single_leader in pairs)
                distributed, single_leader = (statistics.median(rates) for rates in zip(*pairs, strict=True))
                print(
                    f"{f'{test.upper()} -P {pipeline}':14} {distributed:>12,.0f}/s {single_leader:>12,.0f}/s "
                    f"{statistics.median(ratios):7.2f}  {ratios[0]:.2f}-{ratios[-1]:.2f}",
                    flush=True,
                )


def measure_million() -> None:
    """Compare, move and flush a database with a million keys, and print the longest turns."""
    with (
        tempfile.TemporaryDirectory() as name,
        running_cluster(Path(name), count=3, directives=(*WITHOUT_HINTS, *FULL_PACE)) as cluster,
    ):
        first = cluster[0]
        client = first.client(db=DATABASE)
        write(first.port, "key", KEYS, database=DATABASE)
        # With keys in another database, a flush has to sweep.
        write(first.port, "other", 1)
        wait_until("all replicas have all keys", lambda: all(map(_has_all, cluster.nodes)), within_s=CHANGE_S)
        _probe("compared", cluster, lambda: first.ask("RESPKV", "REPAIR"), lambda: time.sleep(SWEEP_S))
        # An exchange that began during the load has ended by now. It would be counted, too.
        differ(cluster, prefix="missed", count=1, database=DATABASE)
        _probe("scanned", cluster, lambda: _expect_all(sum(1 for _ in client.scan_iter(count=1000))))
        first.ask("CONFIG", "SET", "max-hint-window", 3600, "sloppy-quorum", "yes")
        _move(cluster)
        _expect_all(sum(1 for _ in client.scan_iter("[km]*", count=1000)))
        _probe("flushed", cluster, client.flushdb, lambda: time.sleep(SWEEP_S))


def _has_all(node: NodeProcess) -> bool:
    return node.info("keyspace").get(f"db{DATABASE}", "").startswith(f"keys={KEYS},")


def _expect_all(count: int) -> None:
    if count != KEYS + 1:
        raise AssertionError(f"the database has {count:,} of {KEYS + 1:,} keys")


def _move(cluster: Cluster) -> None:
    """Let two nodes join, and then two replicas of the database leave, while a client uses it."""
    first = cluster[0]

    def wait_for(count: int) -> None:
        wait_until(f"{count} members", lambda: members_at_rest(first) == count, within_s=CHANGE_S, every_s=LOOK_S)

    with Foreground(first.port, database=DATABASE) as foreground:
        for node in (cluster.add(), cluster.add()):
            wait_until(f"{node.name} listens", node.connect, every_s=0.1)
        _probe("3 to 5 nodes", cluster, lambda: wait_for(5))
        leaving = [node.id for node in cluster.nodes[1:3]]
        _probe("5 to 3 nodes", cluster, lambda: first.ask("RESPKV", "LEAVE", *leaving), lambda: wait_for(3))
        latencies, failed = foreground.stop()
    print(f"{failed} of {len(latencies) + failed:,} requests failed meanwhile")


def _processor_s(pid: int) -> float:
    """Return the processor time of a node's main thread. Unlike the clock, it does not count other processes."""
    return int(Path(f"/proc/{pid}/schedstat").read_text(encoding="ascii").split()[0]) / 1e9


def longest_turn_s(cluster: Cluster, *steps: Callable[[], object]) -> float:
    """Return the longest turn of any node while some steps run."""
    probes = [Probe(node.port, clock=partial(_processor_s, node.pid)) for node in cluster.nodes]
    for step in steps:
        step()
    return max(probe.stop() for probe in probes)


def _probe(title: str, cluster: Cluster, *steps: Callable[[], object]) -> None:
    started = time.monotonic()
    longest_ms = 1000 * longest_turn_s(cluster, *steps)
    print(f"{title}: {time.monotonic() - started:.0f} s, longest turn {longest_ms:.0f} ms", flush=True)
