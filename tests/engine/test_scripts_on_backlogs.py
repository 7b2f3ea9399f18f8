"""A script that alternates between writes and undeclared keys on disk finishes, even beside a queue above memory."""

from __future__ import annotations

import itertools

import pytest

from respkv.storage import store_loading
from respkv.storage.freeze import from_tables
from tests.support.harness import Process, World

JOBS_COUNT = 130
"""More than any script may restart."""
TAKE_JOBS = """
local sum = 0
for _ = 1, ARGV[1] do
    local job = '{q}' .. redis.call('LPOP', KEYS[1])
    sum = sum + redis.call('HGET', job, 'size')
    redis.call('DEL', job)
end
return sum
"""
"""Fails if a job seems to be missing, and learns each name by a write."""


def move_to_disk(process: Process) -> None:
    process.flush_to_tables()
    node = process.node
    node.store.elements.cache.connect(lambda number, key: process.tables[from_tables(number)[0]].get(key))
    node.executor.limits.gathered_bytes_max = 1000
    # The jobs take longer than a script with few keys may.
    ticks = itertools.count()
    node.scripts.clock = lambda: next(ticks) * 0.002


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("nodes", "database", "is_in_transaction"), [(1, 0, False), (3, 1, False), (1, 1, True), (1, 2, False)]
)
def test_a_script_takes_jobs_from_the_disk(nodes: int, database: int, *, is_in_transaction: bool) -> None:
    world = World(nodes, db2_consistency="linearizable")
    client = world.connect()
    client("SELECT", database)
    client.ask(*[f"HSET {{q}}{number} size {number}" for number in range(JOBS_COUNT + 1)])
    assert client("RPUSH", "{q}", *range(2000)) == 2000
    world.run(0.1)
    for process in world.processes:
        move_to_disk(process)
    assert "fits in maxmemory" in str(client("LRANGE", "{q}", 0, -1))

    words, total = ["EVAL", TAKE_JOBS, 1, "{q}", JOBS_COUNT], sum(range(JOBS_COUNT))
    if is_in_transaction:
        client("MULTI")
        client(*words)
        assert client("EXEC") == [total]
    else:
        assert client(*words) == total
    assert client("LLEN", "{q}") == 2000 - JOBS_COUNT
    assert client("EXISTS", *[f"{{q}}{number}" for number in range(JOBS_COUNT + 1)]) == 1


def test_a_script_that_uses_ever_more_keys_beside_a_large_queue_is_ended() -> None:
    world = World()
    client = world.connect()
    client("RPUSH", "{q}", *range(2000))
    world.run(0.1)
    move_to_disk(world.processes[0])
    endless = "redis.call('LPOP', KEYS[1]) for n = 1, math.huge do redis.call('EXISTS', KEYS[1] .. n) end"
    assert "it took longer than" in str(client("EVAL", endless, 1, "{q}"))
    assert client("LLEN", "{q}") == 2000


def test_a_blocking_read_does_not_overtake_a_request_that_waits_for_the_key() -> None:
    world = World()
    world.connect().ask("SET awaited 1", "SET other 2")
    (process,) = world.processes
    move_to_disk(process)
    store = process.node.store
    assert not process.node.load_queue.when_loaded([b"awaited"], lambda: None)
    assert not store_loading.load_blocking(store, b"awaited")
    assert store_loading.load_blocking(store, b"other")
    assert [key for _, key in store_loading.cold(store, [b"awaited", b"other"])] == [b"awaited"]
