"""Measure collections with a million elements: what one more element costs, memory, stalls, and a restart.

On three nodes, the time and the bytes for one more element are compared with those in a collection of 100.
"""

from __future__ import annotations

import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import redis

from tools.benchmarks.servers import redis_server
from tools.cluster.harness import NodeProcess, running_cluster, wait_until
from tools.cluster.wire import wire_to

ELEMENTS = 1_000_000
FEW = 100
PER_COMMAND = 500
ADDED = 2000
IDLE_S = 20.0
"""Sections that are not used are packed after two rounds of five seconds."""
PROBE_S = 0.005
ADDS: dict[str, Callable[[range], list[object]]] = {
    "SADD": lambda numbers: [b"element:%012d" % number for number in numbers],
    "HSET": lambda numbers: [word for number in numbers for word in (b"element:%012d" % number, b"12345678")],
    "ZADD": lambda numbers: [word for number in numbers for word in (number, b"element:%012d" % number)],
    "RPUSH": lambda numbers: [b"element:%012d" % number for number in numbers],
}
READS = {
    "SADD": "SSCAN {} 0 COUNT 100",
    "HSET": "HSCAN {} 0 COUNT 100",
    "ZADD": "ZRANGE {} 500000 500100",
    "RPUSH": "LRANGE {} 500000 500100",
}


class Probe(threading.Thread):
    """Sends PING to a node all the time. The longest answer shows the longest turn."""

    def __init__(self, port: int, *, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(daemon=True)
        self._clock = clock
        self._client = redis.Redis(port=port, socket_timeout=60)
        self._seconds: list[float] = []
        self._is_stopped = False
        self.start()

    def stop(self) -> float:
        """End it, and return the seconds of the longest answer."""
        self._is_stopped = True
        self.join()
        return max(self._seconds)

    def run(self) -> None:
        while not self._is_stopped:
            started = self._clock()
            try:
                self._client.ping()
            except redis.RedisError:
                return
            self._seconds.append(self._clock() - started)
            time.sleep(PROBE_S)

    def take(self) -> str:
        """Describe the answers since the last call."""
        found, self._seconds = sorted(self._seconds), []
        return (
            f"p99 {found[int(len(found) * 0.99)] * 1e3:.1f} ms, longest {found[-1] * 1e3:.0f} ms" if found else "none"
        )


def add(client: Any, name: str, key: str, numbers: range) -> None:
    """Add elements with one command."""
    client.execute_command(name, key, *ADDS[name](numbers))


def fill(client: redis.Redis, name: str, key: str, count: int) -> float:
    """Add elements, and return how many seconds that took."""
    started = time.monotonic()
    for start in range(0, count, PER_COMMAND):
        add(client, name, key, range(start, min(start + PER_COMMAND, count)))
    return time.monotonic() - started


def written(nodes: Sequence[NodeProcess]) -> tuple[int, int]:
    """Return how many bytes the nodes have logged, and sent to each other."""
    fields = [node.info("all") for node in nodes]
    return tuple(
        sum(int(found[name]) for found in fields)
        for name in ("respkv_disk_log_appended_bytes_total", "total_net_repl_output_bytes")
    )  # type: ignore[return-value]


def cost(client: redis.Redis, nodes: Sequence[NodeProcess], name: str, key: str) -> tuple[float, float, float]:
    """Return (microseconds, logged bytes, sent bytes) of one more element."""
    before = written(nodes)
    microseconds: list[float] = []
    for number in range(ELEMENTS, ELEMENTS + ADDED):
        started = time.perf_counter()
        add(client, name, key, range(number, number + 1))
        microseconds.append((time.perf_counter() - started) * 1e6)
    logged, sent = (after - earlier for after, earlier in zip(written(nodes), before, strict=True))
    return statistics.median(microseconds), logged / ADDED, sent / ADDED


def measure_memory() -> None:
    """Compare the memory that an element takes in an idle collection with redis-server."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for command in ADDS:
            with (
                redis_server(directory / f"redis-{command}") as peer,
                running_cluster(directory / command, count=1) as cluster,
            ):
                node, client = cluster[0], redis.Redis(port=peer, socket_timeout=60)
                before = int(client.info("memory")["used_memory"])
                fill(client, command, "k", ELEMENTS)
                theirs = int(client.info("memory")["used_memory"]) - before
                before_bytes = node.rss_bytes()
                fill(redis.Redis(port=node.port, socket_timeout=60), command, "k", ELEMENTS)
                time.sleep(IDLE_S)
                ours, used = node.rss_bytes() - before_bytes, node.ask("MEMORY", "USAGE", "k")
                print(
                    f"{command:6} bytes per element: {ours / ELEMENTS:.0f} resident, {used / ELEMENTS:.0f} in use, "
                    f"redis-server {theirs / ELEMENTS:.0f}, ratio {used / theirs:.2f}",
                    flush=True,
                )


def measure_small_hashes() -> None:
    """Compare the memory of the whole process for a million hashes of ten fields."""
    fields = [word for number in range(10) for word in (b"element:%012d" % number, b"12345678")]
    grown: list[int] = []
    with (
        tempfile.TemporaryDirectory() as name,
        redis_server(Path(name, "redis")) as peer,
        running_cluster(Path(name), count=1) as cluster,
    ):
        for port in (peer, cluster[0].port):
            client = redis.Redis(port=port)
            before = int(client.info("memory")["used_memory_rss"])
            with wire_to(port) as wire:
                wire.ask_all([("HSET", b"hash:%d" % number, *fields) for number in range(ELEMENTS)])
            time.sleep(IDLE_S)
            grown.append((int(client.info("memory")["used_memory_rss"]) - before) // ELEMENTS)
    print(
        f"resident bytes per hash of ten fields: {grown[1]}, redis-server {grown[0]}, ratio {grown[1] / grown[0]:.2f}"
    )


def measure_costs() -> None:
    """Measure three nodes: each command on a small and on a large collection, and what other clients notice."""
    with tempfile.TemporaryDirectory() as name, running_cluster(Path(name), count=3) as cluster:
        nodes = cluster.nodes
        client, probes = redis.Redis(port=nodes[0].port, socket_timeout=60), [Probe(node.port) for node in nodes]
        for command in ADDS:
            small, large = f"small:{command}", f"large:{command}"
            fill(client, command, small, FEW)
            seconds = fill(client, command, large, ELEMENTS)
            print(
                f"{command:6} {ELEMENTS / seconds:,.0f} elements/s; other clients: "
                f"{' | '.join(probe.take() for probe in probes)}"
            )
            few, many = cost(client, nodes, command, small), cost(client, nodes, command, large)
            for what, one, other in zip(("microseconds", "logged bytes", "sent bytes"), few, many, strict=True):
                print(
                    f"       {what} for one more element: {one:.0f} with {FEW}, "
                    f"{other:.0f} with {ELEMENTS:,}, ratio {other / one:.2f}"
                )
            for probe in probes:
                probe.take()
            for _ in range(100):
                nodes[0].ask(*READS[command].format(large).split())
            print(f"       reading ranges: {' | '.join(probe.take() for probe in probes)}", flush=True)
        nodes[2].kill()
        for command in ADDS:
            add(client, command, f"large:{command}", range(-1, 0))
        started = time.monotonic()
        nodes[2].start()
        wait_until("it serves", lambda: nodes[2].ask("PING") == b"PONG")
        print(f"restart with {len(ADDS)} of them after {time.monotonic() - started:.1f} s")
        time.sleep(IDLE_S)
        print(f"       others meanwhile: {' | '.join(probe.take() for probe in probes[:2])}")
        client.delete(*(f"large:{command}" for command in ADDS))
        time.sleep(2.0)
        print(f"       DEL: {' | '.join(probe.take() for probe in probes[:2])}")


def run() -> None:
    """Measure all of it."""
    measure_costs()
    measure_memory()
    measure_small_hashes()
