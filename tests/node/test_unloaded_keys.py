"""A node that has records only in its tables gives the same replies, and other keys do not pay for them."""

from __future__ import annotations

import random

import pytest

from respkv.node.clients.session import Session
from respkv.storage import store_loading
from respkv.storage.cached_rows import ReadCached
from respkv.versions.records import ABSENT
from tests.support.harness import Process, World, split_replies

SHORT = ("SET k v", "GET k", "INCR n", "HSET h f v", "MGET k n h", "SETEX e 100 v", "EVAL return(1) 1 k")
LINES = (
    *("SET K 1", "SET K 2 EX 1000", "GET K", "MGET K K", "MSET K 3 K 4", "INCR K", "INCR K", "APPEND K 1", "DEL K"),
    *("HSET K f v", "HGET K f", "RPUSH K v", "LPOP K", "SETNX K 5", "EXISTS K", "TYPE K"),
    "EVAL return(redis.pcall('INCR',KEYS[1])) 1 K",
    "EVAL return(redis.pcall('INCR',KEYS[2])) 2 K K",
    "EVAL return(redis.call('INCR','{a}undeclared')) 1 {a}0",
)


def cache_of(process: Process, rng: random.Random, ratio: float) -> ReadCached:
    return lambda partition, key: process.tables[partition].get(key, ABSENT) if rng.random() < ratio else None


def play(seed: int, nodes: int, *, cached_ratio: float | None) -> list[tuple[str, bytes]]:
    """Send random pipelines, and return the replies. With a ratio, nodes unload all their records in between."""
    rng, disks, world = random.Random(seed), random.Random(seed), World(nodes)
    clients = [world.connect(index) for index in range(nodes)]
    seen: list[tuple[str, bytes]] = []
    for _ in range(60):
        for process in world.processes if cached_ratio is not None else ():
            process.node.store.cached_rows.connect(cache_of(process, disks, cached_ratio or 0))
            if disks.random() < 0.5:
                process.flush_to_tables()
        lines = [rng.choice(LINES).split() for _ in range(rng.randint(1, 6))]
        texts = [" ".join(f"{{a}}{rng.randrange(4)}" if word == "K" else word for word in line) for line in lines]
        seen += zip(texts, split_replies(rng.choice(clients).ask(*texts)), strict=True)
        world.run(0.01)
    assert cached_ratio is None or not any(process.node.store.residency.resident for process in world.processes)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "nodes"), list(enumerate((1, 1, 3, 3))))
def test_replies_do_not_depend_on_where_the_records_are(seed: int, nodes: int) -> None:
    in_memory = play(seed, nodes, cached_ratio=None)
    for ratio in (0, 0.5, 1):
        assert play(seed, nodes, cached_ratio=ratio) == in_memory


def unloaded_world(nodes: int) -> World:
    """Return a cluster whose only key, `cold`, is not in memory."""
    world = World(nodes)
    assert world.connect(0)("INCR", "cold") == 1
    world.run(0.1)
    for process in world.processes:
        process.flush_to_tables()
    return world


@pytest.mark.parametrize("nodes", [1, 3])
def test_keys_in_memory_keep_their_shortcuts(monkeypatch: pytest.MonkeyPatch, nodes: int) -> None:
    world = unloaded_world(nodes)
    client = world.connect(0)
    client.ask(*SHORT)
    monkeypatch.setattr(Session, "_begin", lambda _, command, words, **__: pytest.fail(f"the general path: {words}"))
    for line in SHORT:
        assert not client.ask(line).startswith(b"-")
    assert store_loading.cold(world.processes[0].node.store, [b"cold"])


def test_only_a_key_in_memory_has_a_version_to_forward() -> None:
    world = unloaded_world(3)
    leader = world.leader_of(b"cold")
    client, statistics = world.connect((leader + 1) % 3), world.processes[leader].node.coordinator.statistics
    assert client("INCR", "{cold}other") == 1
    world.run(0.005)
    before = statistics.reads_total
    assert client("INCR", "{cold}other") == 2
    assert statistics.reads_total == before
    assert client("INCR", "cold") == 2
    assert statistics.reads_total == before + 1
