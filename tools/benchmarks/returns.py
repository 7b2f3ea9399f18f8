"""Measure latency while a node catches up that missed more than its hints hold, or that lost its directory.

There are three nodes, and each key is on all of them. A few clients read and write at a low fixed rate through one
node. Another client writes what the third node misses.

The 99th percentile of a few thousand requests changes by half within a minute, even if nothing else runs. So there are
several rounds, each with a new cluster, and the percentiles of all rounds together are compared.
"""

from __future__ import annotations

import math
import multiprocessing
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import chain
from multiprocessing.connection import Connection
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tools.benchmarks.repair import write
from tools.cluster.harness import HOST, Cluster, running_cluster, wait_until

ROUNDS = 3
PRELOAD_KEYS = 200_000
RATE = 200
CLIENTS = 9
MISSED_KEYS = 10 * 60 * RATE
"""Ten minutes of writes at that rate."""
USUAL_S = 30.0
SETTLE_S = 5.0
LOOK_S = 0.25
FEW_HINTS = ("--max-hints-size", "1mb")
UNREACHABLE, EMPTIED = f"away for {MISSED_KEYS:,} writes", "its directory deleted"


Request = Callable[[redis.Redis, int], None]
"""It sends the request with this number, and raises `redis.RedisError` if that fails. It must be picklable."""


def _get_or_set(client: redis.Redis, number: int) -> None:
    key = b"foreground:%d" % (number % 1000)
    if number % 2:
        client.get(key)
    else:
        client.set(key, b"v" * 64)


class Foreground:
    """Clients that together have a fixed rate. Latencies are measured from the time at which a request was due."""

    def __init__(self, port: int, *, database: int = 0, request: Request = _get_or_set) -> None:
        context = multiprocessing.get_context("spawn")
        self._end, theirs = context.Pipe()
        self._process = context.Process(target=_request_at_a_rate, args=(port, database, request, theirs), daemon=True)
        self.failures: list[str] = []
        """The error of each request that has failed. `stop` fills it."""

    def __enter__(self) -> Foreground:
        self._process.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._process.kill()
        self._process.join()

    def stop(self) -> tuple[list[tuple[float, float]], int]:
        """Stop the client. Return for each request when it was due and its latency, and how many requests failed."""
        self._end.send(None)
        latencies, self.failures = self._end.recv()
        return latencies, len(self.failures)


def _request_at_a_rate(port: int, database: int, request: Request, end: Connection) -> None:
    """Let several clients take turns.

    A single one could not keep the rate once requests take longer than the time between two of them.
    """
    is_over = threading.Event()
    started = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [
            pool.submit(_request_in_turn, port, number, started, is_over, database=database, request=request)
            for number in range(CLIENTS)
        ]
        end.recv()
        is_over.set()
    results = [client.result() for client in clients]
    latencies = sorted(chain.from_iterable(some for some, _ in results))
    end.send((latencies, [failure for _, failures in results for failure in failures]))


def _request_in_turn(
    port: int, number: int, started: float, is_over: threading.Event, *, database: int, request: Request
) -> tuple[list[tuple[float, float]], list[str]]:
    """Send each request whose number belongs to this client when it is due."""
    # A retry would hide an error.
    client = redis.Redis(HOST, port, db=database, socket_timeout=10, retry=Retry(NoBackoff(), 0))
    latencies: list[tuple[float, float]] = []
    failures = []
    while not is_over.is_set():
        due = started + number / RATE
        time.sleep(max(due - time.monotonic(), 0))
        try:
            request(client, number)
        except redis.RedisError as error:
            failures.append(str(error))
        latencies.append((due, time.monotonic() - due))
        number += CLIENTS
    return latencies, failures


@dataclass
class Round:
    """The measurements of one round."""

    spans: dict[str, list[tuple[float, float]]] = field(default_factory=dict)
    """The begin and the end of each phase, by its title."""
    latencies: list[tuple[float, float]] = field(default_factory=list)
    failed: int = 0
    whole_s: dict[str, float] = field(default_factory=dict)
    """How long it took until the node had all keys and counted, by the title of the phase."""

    def of(self, title: str) -> list[float]:
        """Return the latencies of the requests that were due in this phase."""
        spans = self.spans[title]
        return [latency for due, latency in self.latencies if any(start <= due <= end for start, end in spans)]


def p99_ms(latencies: list[float]) -> float:
    """Return the 99th percentile in milliseconds, or NaN if a busy machine has left too few requests for it."""
    return statistics.quantiles(latencies, n=100)[98] * 1000 if len(latencies) > 1 else math.nan


def run() -> None:
    """Measure both cases in several rounds, and print the results of all rounds together."""
    rounds = []
    for number in range(ROUNDS):
        rounds.append(_round())
        usual_ms = p99_ms(rounds[-1].of("usual"))
        told = [f"round {number + 1}: usual p99 {usual_ms:.2f} ms"]
        for title in (UNREACHABLE, EMPTIED):
            p99 = p99_ms(rounds[-1].of(title))
            told.append(f"{title}: {rounds[-1].whole_s[title]:.1f} s, p99 {p99:.2f} ms ({p99 / usual_ms:.2f})")
        print("; ".join(told), flush=True)
    usual_ms = p99_ms([latency for each in rounds for latency in each.of("usual")])
    failed = sum(each.failed for each in rounds)
    print(f"all rounds: usual p99 {usual_ms:.2f} ms at {RATE} requests/s; {failed} requests failed", flush=True)
    for title in (UNREACHABLE, EMPTIED):
        p99 = p99_ms([latency for each in rounds for latency in each.of(title)])
        seconds = sorted(each.whole_s[title] for each in rounds)
        print(
            f"{title}: complete after {seconds[0]:.1f} to {seconds[-1]:.1f} s; "
            f"meanwhile p99 {p99:.2f} ms, {p99 / usual_ms:.2f} of the usual",
            flush=True,
        )


def _round() -> Round:
    found = Round()
    with tempfile.TemporaryDirectory() as name, running_cluster(Path(name), count=3, directives=FEW_HINTS) as cluster:
        first, third = cluster[0], cluster[2]
        write(first.port, "key", PRELOAD_KEYS)
        with Foreground(first.port) as foreground:
            _usual(found, cluster)
            third.kill()
            write(first.port, "missed", MISSED_KEYS)
            _returns(found, UNREACHABLE, cluster)
            _usual(found, cluster)
            third.kill()
            shutil.rmtree(third.folder)
            _returns(found, EMPTIED, cluster)
            found.latencies, found.failed = foreground.stop()
    return found


def _usual(found: Round, cluster: Cluster) -> None:
    """Let time pass, and ask the node as often as while it catches up, because that costs time too."""
    time.sleep(SETTLE_S)
    started = time.monotonic()
    asked = [redis.Redis(port=node.port, socket_timeout=10) for node in (cluster[0], cluster[2])]
    while time.monotonic() < started + USUAL_S:
        for node in asked:
            _held(node)
        time.sleep(LOOK_S)
    found.spans.setdefault("usual", []).append((started, time.monotonic()))


def _returns(found: Round, title: str, cluster: Cluster) -> None:
    cluster[2].start()
    wait_until("it answers", lambda: cluster[2].ask("PING") == b"PONG")
    # Starting any process takes a core for a moment. That is not counted.
    started = time.monotonic()
    first, third = (redis.Redis(port=node.port, socket_timeout=10) for node in (cluster[0], cluster[2]))
    wait_until(
        "it has all keys",
        lambda: _held(third) >= _held(first) > PRELOAD_KEYS + MISSED_KEYS,
        within_s=300,
        every_s=LOOK_S,
    )
    wait_until("it counts again", lambda: cluster[0].info("respkv")["respkv_nodes_counting"] == "3", every_s=LOOK_S)
    found.whole_s[title] = time.monotonic() - started
    found.spans[title] = [(started, time.monotonic())]


def _held(node: redis.Redis) -> int:
    """Return how many keys a node has copies of."""
    return int(node.info("keyspace").get("db0", {}).get("keys", 0))
