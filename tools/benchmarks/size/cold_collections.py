"""The rows of `--size` on large collections, on one node and on Kvrocks beside it.

Four rows measure large collections, at `--elements` (default: ten million) and at a tenth of that. Values have 64
bytes. Both servers are restarted before each figure, which empties their caches but not the page cache. A figure is the
mean of a tenth as many requests as there are elements, but of at most 100,000, in pipelines of 50. Hashes and sorted
sets are filled in the order in which respkv stores them, because that is much faster. It leaves their sections half
full, which makes a change somewhat cheaper than after random writes.

- `list`: `LPOP` and `RPUSH`. Then both in turn, compared with the same on a list of 1,000 elements. The goal is half of
  that speed, in CPU time.
- `hash`: `HGET` and `HSET` of random fields that exist.
- `zset`: `ZADD` of new members with random scores.
- `many`: A hundredth of `--elements` as lists, hashes and sorted sets of 1,000 elements each. Then one element is read
  from each of up to 100,000 of them.

The bytes of a write are `write_bytes` in `/proc/PID/io`, until the server is idle. They include the log and the
compactions, but not the rows of changes that are still in memory then. So the growth means little while the smaller
collection fits in memory.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

from xxhash import xxh64_intdigest

from tools.benchmarks.rows import Figures
from tools.benchmarks.size.growth import STEP, Growth, Quantity
from tools.benchmarks.size.keys import REPLY_S, SHOWN_CHARACTERS, name_of, value_of
from tools.benchmarks.size.processes import (
    STEP_S_MAX,
    Server,
    Setup,
    rows_count,
    single_servers,
    wait_idle,
    written_bytes,
)
from tools.cluster.harness import wait_until
from tools.cluster.wire import Word, is_error, packed

KEY = b"large"
BATCH_ELEMENTS = 500
PIPELINE_LEN = 50
REQUESTS_MAX = 100_000
QUEUE_IN_MEMORY = 1000
"""It is a large collection, too, but all its sections stay in use."""
SPEED_RATIO_MIN = 0.5
MANY_LENGTH = 1000
MANY_SHARE = 100
"""`--elements` divided by this is the number of collections in the row `many`."""

Request = tuple[Sequence[Word], Any]
"""A command, and its right reply."""


def _push(key: bytes, numbers: Sequence[int], _first: int = 0) -> Sequence[Word]:
    return ("RPUSH", key, *map(value_of, numbers))


def _set_fields(key: bytes, numbers: Sequence[int], _first: int = 0) -> Sequence[Word]:
    return ("HSET", key, *[word for number in numbers for word in (name_of(number), value_of(number))])


def _add_members(key: bytes, numbers: Sequence[int], first: int = 0) -> Sequence[Word]:
    return ("ZADD", key, *[word for score, number in enumerate(numbers, first) for word in (score, name_of(number))])


Adding = Callable[[bytes, Sequence[int], int], Sequence[Word]]
"""Takes a key, the numbers of new elements, and how many the key has."""


def _grow(server: Server, adding: Adding, numbers: Sequence[int], *, key: bytes = KEY) -> None:
    starts = range(0, len(numbers), BATCH_ELEMENTS)
    server.keys.send(packed(*adding(key, numbers[start : start + BATCH_ELEMENTS], start)) for start in starts)


def _in_stored_order(size: int) -> Sequence[int]:
    """Return numbers in the order in which respkv stores their names.

    In any other order, each element would cost what the rows of HSET and ZADD measure, and filling would take an hour.
    """
    return sorted(range(size), key=lambda number: xxh64_intdigest(name_of(number)))


def _make_cold(server: Server) -> None:
    """Restart a server, which empties its caches. The operating system may still have the files in its own."""
    wait_idle(server.node)
    server.stop(signal.SIGTERM)
    server.node.start()
    wait_until("it serves", lambda: server.node.ask("EXISTS", "absent") == 0, within_s=STEP_S_MAX)
    wait_idle(server.node)


def _send(server: Server, requests: Iterable[Request]) -> None:
    unsent = iter(requests)
    with server.node.connect(timeout_s=REPLY_S) as wire:
        while some := list(islice(unsent, PIPELINE_LEN)):
            for (_, right), reply in zip(some, wire.ask_all([command for command, _ in some]), strict=True):
                if reply != right:
                    server.keys.problems[str(reply)[:SHOWN_CHARACTERS] if is_error(reply) else "a wrong reply"] += 1


def _measure(
    growth: Growth,
    size: int,
    servers: Sequence[Server],
    *,
    title: str,
    requests: Sequence[Request],
    writes: bool = True,
) -> Figures:
    costs_us, sizes = [], []
    for server in servers:
        _make_cold(server)
        before_s, before_bytes = server.processor_s(), written_bytes(server.node)
        _send(server, requests)
        wait_idle(server.node)
        costs_us.append((server.processor_s() - before_s) / len(requests) * 1e6)
        sizes.append((written_bytes(server.node) - before_bytes) / len(requests))
    yield growth.figure(Quantity(f"{title}: processor time", "μs"), size, costs_us)
    if writes:
        yield growth.figure(Quantity(f"{title}: written to the disk", "bytes", floor=100), size, sizes)


def _requests_count(size: int) -> int:
    return min(size // STEP, REQUESTS_MAX)


def _queue_rate(server: Server, key: bytes, held: range, count: int) -> float:
    """Push and pop `count` jobs in turn, and return how many that were in a second of processor time."""
    requests: list[Request] = []
    for step in range(count):
        requests.append((("RPUSH", key, value_of(held.stop + step)), len(held) + 1))
        requests.append((("LPOP", key), value_of(held.start + step)))
    before_s = server.processor_s()
    _send(server, requests)
    return count / (server.processor_s() - before_s)


def _list(growth: Growth, size: int, servers: Sequence[Server]) -> Figures:
    count = _requests_count(size)
    pops = [(("LPOP", KEY), value_of(number)) for number in range(count)]
    yield from _measure(growth, size, servers, title="LPOP", requests=pops)
    pushes = [(("RPUSH", KEY, value_of(size + step)), size - count + step + 1) for step in range(count)]
    yield from _measure(growth, size, servers, title="RPUSH", requests=pushes)
    ratios = []
    for server in servers:
        _make_cold(server)
        _grow(server, _push, range(QUEUE_IN_MEMORY), key=b"short")
        in_memory = _queue_rate(server, b"short", range(QUEUE_IN_MEMORY), count)
        ratios.append(_queue_rate(server, KEY, range(count, size + count), count) / in_memory)
    line = growth.line("speed of a queue with this backlog / in memory", size, *[f"{ratio:.2f}" for ratio in ratios])
    yield line._replace(goal=f"at least {SPEED_RATIO_MIN}", is_met=ratios[0] >= SPEED_RATIO_MIN)


def _sample(size: int, *, seed: int) -> list[int]:
    return Random(seed).sample(range(size), _requests_count(size))


def _hash(growth: Growth, size: int, servers: Sequence[Server]) -> Figures:
    reads = [(("HGET", KEY, name_of(number)), value_of(number)) for number in _sample(size, seed=1)]
    yield from _measure(growth, size, servers, title="HGET", requests=reads, writes=False)
    writes = [(("HSET", KEY, name_of(number), value_of(number + 1)), 0) for number in _sample(size, seed=2)]
    yield from _measure(growth, size, servers, title="HSET", requests=writes)


def _sorted_set(growth: Growth, size: int, servers: Sequence[Server]) -> Figures:
    scores = _sample(size, seed=1)
    writes = [(("ZADD", KEY, f"{score}.5", name_of(size + step)), 1) for step, score in enumerate(scores)]
    yield from _measure(growth, size, servers, title="ZADD", requests=writes)


def _one_key(
    setup: Setup,
    folder: Path,
    *,
    name: str,
    adding: Adding,
    order: Callable[[int], Sequence[int]] = _in_stored_order,
    measure: Callable[[Growth, int, Sequence[Server]], Figures],
) -> Figures:
    growth = Growth(prefix=f"a cold {name}: ")
    for size in (setup.elements // STEP, setup.elements):
        with single_servers(folder / str(size), setup) as servers:
            numbers = order(size)
            for server in servers:
                _grow(server, adding, numbers)
            yield from measure(growth, size, servers)
            yield from growth.promises(size, servers, rows_count=rows_count(servers[0].node))


def _many(setup: Setup, folder: Path) -> Figures:
    """Write lists, hashes and sorted sets in turn, and read one element of random ones."""
    growth, addings = Growth(prefix=f"collections of {MANY_LENGTH:,} elements: "), (_push, _set_fields, _add_members)

    def read(index: int) -> Request:
        key, number = name_of(index), index * 7 % MANY_LENGTH
        return (
            (("LINDEX", key, number), value_of(number)),
            (("HGET", key, name_of(number)), value_of(number)),
            (("ZSCORE", key, name_of(number)), b"%d" % number),
        )[index % len(addings)]

    with single_servers(folder / "many", setup) as servers:
        written = 0
        for count in (setup.elements // MANY_SHARE // STEP, setup.elements // MANY_SHARE):
            for server in servers:
                commands = (addings[at % len(addings)](name_of(at), range(MANY_LENGTH)) for at in range(written, count))
                server.keys.send(packed(*command) for command in commands)
            written = count
            reads = [read(index) for index in Random(1).sample(range(count), min(count, REQUESTS_MAX))]
            yield from _measure(growth, count, servers, title="reading one element", requests=reads, writes=False)
            yield from growth.promises(count, servers, rows_count=rows_count(servers[0].node))


ROWS: dict[str, Callable[[Setup, Path], Figures]] = {
    "list": partial(_one_key, name="list", adding=_push, order=range, measure=_list),
    "hash": partial(_one_key, name="hash", adding=_set_fields, measure=_hash),
    "zset": partial(_one_key, name="sorted set", adding=_add_members, measure=_sorted_set),
    "many": _many,
}
