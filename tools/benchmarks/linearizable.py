"""Measure a linearizable database on three nodes, beside three nodes of etcd and redis-server with appendfsync always.

One client, `load.c`, measures all three, each through its leader. LINEARIZABLE_KEYS, LINEARIZABLE_SECONDS and
LINEARIZABLE_ROUNDS scale the run.

respkv and etcd have default settings, and redis-server has no replica. All three sync a write before they reply. The
client sends SET and GET in RESP, or Put and linearizable Range in etcd's gRPC. It has 50 connections, each with one
request in flight, and stops at the first failure. All 100,000 keys are written first, with values of 64 bytes. Then
each of five rounds measures each system for two seconds, with random keys.

Then each leader is killed five times with `kill -9`, without other load. A client tries to write through another node,
with a timeout of 0.1 seconds for each attempt. The tool prints the median time until a write succeeds.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random

from tools import programs
from tools.benchmarks.databases import leader_of
from tools.benchmarks.replay import Replayer, encode
from tools.benchmarks.servers import redis_server
from tools.cluster.etcd import Etcd, etcd_cluster
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

DATABASE = 2
VALUE = "0123456789abcdef" * 4
KEYS = int(os.environ.get("LINEARIZABLE_KEYS", "100000"))
SECONDS = float(os.environ.get("LINEARIZABLE_SECONDS", "2"))
ROUNDS = int(os.environ.get("LINEARIZABLE_ROUNDS", "5"))
ATTEMPT_S = 0.1
"""The timeout of a write after the leader was killed. A write that was sent to the dead leader may never return."""


def _load(operation: str) -> bytes:
    """Return operations that use each key once, in a random order."""
    names = [b"key:%012d" % number for number in Random(operation).sample(range(KEYS), KEYS)]
    return encode([("SET", name, VALUE) if operation == "write" else ("GET", name)] for name in names)


def _summary(figures: Sequence[float]) -> str:
    return f"{statistics.median(figures):.2f} ({min(figures):.2f}-{max(figures):.2f})"


def _compare_rates(folder: Path, cluster: Cluster, etcd: Etcd, redis_port: int) -> None:
    replay = partial(Replayer(folder).play, greeting=[("SELECT", DATABASE)])
    loads = {operation: _load(operation) for operation in ("write", "read")}

    def rates(operation: str, seconds: float) -> list[float]:
        play = partial(replay, loads[operation], seconds=seconds, expected=VALUE if operation == "read" else "")
        runs = play([leader_of(cluster, DATABASE).port]), play([etcd.leader().port], is_grpc=True), play([redis_port])
        return [run.operations / run.seconds for run in runs]

    # Each key is written once, so that every read finds a value.
    rates("write", 0)
    print(f"{'':6} {'respkv':>10} {'etcd':>10} {'redis-server':>12}  {'respkv / etcd':20}  respkv / redis-server")
    for operation in ("write", "read"):
        rounds = [rates(operation, SECONDS) for _ in range(ROUNDS)]
        ours, of_etcd, of_redis = (statistics.median(column) for column in zip(*rounds, strict=True))
        to_etcd, to_redis = (_summary([each[0] / each[peer] for each in rounds]) for peer in (1, 2))
        print(f"{operation:6} {ours:8,.0f}/s {of_etcd:8,.0f}/s {of_redis:10,.0f}/s  {to_etcd:20}  {to_redis}")


def _write(node: NodeProcess, timeout_s: float) -> bool:
    with node.connect(timeout_s=timeout_s) as wire:
        return wire.ask_all([("SELECT", DATABASE), ("SET", "probe", 1)]) == [b"OK", b"OK"]


def _failover_s(
    nodes: Sequence[NodeProcess], leader: NodeProcess, write: Callable[[NodeProcess, float], bool]
) -> float:
    """Kill the leader, and return the time until a write through another node succeeds. Then start it again."""
    other = next(node for node in nodes if node is not leader)
    started = time.monotonic()
    leader.kill()
    wait_until("a write succeeds", partial(write, other, ATTEMPT_S), every_s=0.01)
    elapsed_s = time.monotonic() - started
    leader.start()
    wait_until(f"{leader.name} serves again", partial(write, leader, 10 * ATTEMPT_S))
    return elapsed_s


def _compare_failovers(cluster: Cluster, etcd: Etcd) -> None:
    ours, of_etcd = [], []
    for _ in range(ROUNDS):
        ours.append(_failover_s(cluster.nodes, leader_of(cluster, DATABASE), _write))
        cluster.wait_ready()
        of_etcd.append(_failover_s(etcd.nodes, etcd.leader(), etcd.write))
    print(f"seconds from kill -9 of the leader to a write: respkv {_summary(ours)}, etcd {_summary(of_etcd)}")


def run() -> None:
    """Print the rates of writes and reads, and what a killed leader costs."""
    program = programs.find("etcd")
    if program is None:
        raise SystemExit(programs.advice(["etcd"]))
    print(subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0])
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        directives = [f"--db{DATABASE}-consistency", "linearizable"]
        with (
            running_cluster(folder / "respkv", count=3, directives=directives) as cluster,
            etcd_cluster(program, folder / "etcd") as etcd,
            redis_server(folder / "redis", "--appendfsync", "always") as redis_port,
        ):
            wait_until("the database has a leader", partial(_write, cluster[0], 10 * ATTEMPT_S))
            _compare_rates(folder, cluster, etcd, redis_port)
            _compare_failovers(cluster, etcd)
