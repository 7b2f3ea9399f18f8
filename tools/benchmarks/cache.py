"""Measure a cache under a skewed load of ten times its limit, for tools/benchmark.py.

A client reads keys with a Zipf distribution, and writes those that it misses. redis-server gets the same requests, with
a limit under which it holds as many keys. Meanwhile jobs are pushed to a list in another database.

The limit is on database 1 of three nodes (N=3, R=W=2), which the client uses in turn. The Zipf exponent is 0.99, and
values have 500 bytes. Both systems get the requests at the same pace, and the hit rate is that of their second half.

The nodes have `tombstone-grace 5` and `memtable-size 4mb`, so that memory and disk reach their levels within minutes.
The environment variables CACHE_KEYS and CACHE_REQUESTS scale the run.
"""

from __future__ import annotations

import os
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any

import redis

from tools.benchmarks.servers import redis_server
from tools.cluster.harness import Cluster, running_cluster

KEPT_KEYS = int(os.environ.get("CACHE_KEYS", "20000"))
REQUESTS_PER_PART = int(os.environ.get("CACHE_REQUESTS", "500000"))
PARTS = 6
"""The hit rate is that of the second half."""
KEYS_COUNT = 10 * KEPT_KEYS
VALUE = b"x" * 500
KEY_BYTES = 700
"""What respkv counts for a key with this value."""
ZIPF_EXPONENT = 0.99
PIPELINE = 100
SMALL_FILES = ("--tombstone-grace", "5", "--memtable-size", "4mb")
"""With these, a run of minutes shows the levels that take longer to reach with the defaults."""


def run(policies: Sequence[str] = ("allkeys-lru", "allkeys-lfu")) -> None:
    """Compare the hit rates of both servers."""
    rng = random.Random(1)
    weights = list(accumulate(rank**-ZIPF_EXPONENT for rank in range(1, KEYS_COUNT + 1)))
    names = [b"key:%08d" % number for number in range(KEYS_COUNT)]
    parts = [rng.choices(names, cum_weights=weights, k=REQUESTS_PER_PART) for _ in range(PARTS)]
    for policy in policies:
        with tempfile.TemporaryDirectory() as name:
            print(f"\n{policy}: {KEYS_COUNT:,} keys, room for {KEPT_KEYS:,}, three nodes", flush=True)
            with running_cluster(Path(name) / "respkv", count=3, directives=SMALL_FILES) as cluster:
                ours, our_keys, part_s = _measure_respkv(cluster, policy, parts)
            with redis_server(Path(name) / "redis") as port:
                theirs, their_keys = _measure_redis(port, policy, parts, keys_count=our_keys, part_s=part_s)
            print(f"hits: respkv {ours:.1%} with {our_keys:,} keys, redis-server {theirs:.1%} with {their_keys:,}")


def _play(clients: Sequence[Any], keys: list[bytes], after_each: Callable[[int], object]) -> float:
    """Return the hit rate. The clients take turns, and `after_each` gets the number of requests so far."""
    misses_count = 0
    for start in range(0, len(keys), PIPELINE):
        some = keys[start : start + PIPELINE]
        pipeline = clients[start // PIPELINE % len(clients)].pipeline(transaction=False)
        for key in some:
            pipeline.get(key)
        missed = [key for key, value in zip(some, pipeline.execute(), strict=True) if value is None]
        for key in dict.fromkeys(missed):
            pipeline.set(key, VALUE)
        pipeline.execute()
        misses_count += len(missed)
        after_each(start + len(some))
    return 1 - misses_count / len(keys)


def _second_half(rates: list[float]) -> float:
    return sum(rates[PARTS // 2 :]) / (PARTS - PARTS // 2)


def _measure_respkv(cluster: Cluster, policy: str, parts: list[list[bytes]]) -> tuple[float, int, float]:
    """Return the hit rate, the number of keys at the end, and how long a part took."""
    clients, queue = [node.client(db=1) for node in cluster.nodes], cluster[0].client(db=2)
    clients[0].config_set("db1-maxmemory", KEPT_KEYS * KEY_BYTES, "db1-maxmemory-policy", policy)
    pushed: list[int] = []

    def push(_: int) -> None:
        queue.rpush("jobs", len(pushed))
        pushed.append(len(pushed))

    rates, started = [], time.monotonic()
    print("  seconds   hits     keys   evicted  records MB  resident MB  disk MB  (of the largest node)")
    for part in parts:
        rates.append(_play(clients, part, push))
        infos = [node.info() for node in cluster.nodes]
        evicted = sum(int(info["evicted_keys"]) for info in infos)
        records = max(int(info["used_memory_dataset"]) for info in infos)
        disk = max(
            int(info["respkv_disk_log_bytes_on_disk"]) + int(info["respkv_disk_tables_bytes_on_disk"]) for info in infos
        )
        print(
            f"{time.monotonic() - started:9.0f} {rates[-1]:6.1%} {clients[0].dbsize():8,} {evicted:9,} "
            f"{records / 1e6:11.1f} {max(node.rss_bytes() for node in cluster.nodes) / 1e6:12.0f} {disk / 1e6:8.1f}",
            flush=True,
        )
    is_whole = [int(job) for job in queue.lrange("jobs", 0, -1)] == pushed
    print(f"queue: {len(pushed):,} jobs pushed, {'all' if is_whole else 'NOT all'} are there")
    return _second_half(rates), clients[0].dbsize(), (time.monotonic() - started) / PARTS


def _measure_redis(
    port: int, policy: str, parts: list[list[bytes]], *, keys_count: int, part_s: float
) -> tuple[float, int]:
    """Return the hit rate and the number of keys. Redis tells use apart by seconds, so it gets no faster a load."""
    with redis.Redis(port=port, socket_timeout=60) as client:
        client.config_set("appendonly", "no", "maxmemory-policy", policy)
        _play([client], [b"key:%08d" % number for number in range(keys_count)], lambda _: None)
        limit = client.info("memory")["used_memory"]
        client.flushall()
        client.config_set("maxmemory", limit)
        rates = []
        for part in parts:
            started = time.monotonic()

            def pace(count: int, started: float = started) -> None:
                time.sleep(max(started + part_s * count / REQUESTS_PER_PART - time.monotonic(), 0))

            rates.append(_play([client], part, pace))
        return _second_half(rates), client.dbsize()
