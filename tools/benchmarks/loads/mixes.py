"""The loads: their keys, and the operations on them. No operation gets an empty reply once the keys are written."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from tools.benchmarks.replay import CLIENTS, Command, Operation
from tools.cluster.wire import Wire

ZIPF_EXPONENT = 0.99
"""As in YCSB."""
TTL_S = 3600

COUNT_REQUEST = """
    local requests = redis.call('INCR', KEYS[1])
    if requests == 1 then
        redis.call('PEXPIRE', KEYS[1], ARGV[1])
    end
    return requests
"""
# Job libraries compute the key of a job inside their scripts, so they cannot declare it.
ADD_JOB = """
    local number = redis.call('INCR', KEYS[1])
    local job = ARGV[1] .. number
    redis.call('HSET', job, 'name', 'resize', 'data', ARGV[2], 'options', '{}', 'created', number)
    redis.call('LPUSH', KEYS[2], number)
    return redis.call('XADD', KEYS[3], 'MAXLEN', '~', 10000, '*', 'event', 'waiting', 'job', number)
"""
START_JOB = """
    local job = ARGV[1] .. redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
    redis.call('SET', job .. ':lock', 'worker', 'PX', 30000)
    redis.call('HINCRBY', job, 'starts', 1)
    return redis.call('HGETALL', job)
"""
END_JOB = """
    local number = redis.call('RPOP', KEYS[1])
    local job = ARGV[1] .. number
    redis.call('DEL', job, job .. ':lock')
    return redis.call('XADD', KEYS[2], 'MAXLEN', '~', 10000, '*', 'event', 'done', 'job', number)
"""
DIGESTS = {script: hashlib.sha1(script.encode()).hexdigest() for script in (COUNT_REQUEST, ADD_JOB, START_JOB, END_JOB)}


class Draws:
    """The choices of a load. They are the same in each run."""

    def __init__(self, keys: int, *, is_skewed: bool) -> None:
        exponent = ZIPF_EXPONENT if is_skewed else 0.0
        self._random = Random(0)
        self._numbers = range(keys)
        self._weights = list(itertools.accumulate(1 / rank**exponent for rank in range(1, keys + 1)))
        self.ticks = itertools.count()

    def key(self) -> int:
        return self._random.choices(self._numbers, cum_weights=self._weights)[0]

    def below(self, bound: int) -> int:
        return self._random.randrange(bound)

    def happens(self, percent: int) -> bool:
        return self.below(100) < percent


@dataclass(frozen=True, kw_only=True)
class Mix:
    """A load."""

    title: str
    keys: int
    keys_min: int = 1
    """Also at the smallest scale."""
    create: Callable[[int], Operation] | None = None
    """Writes the key with a number, before the measurement."""
    operate: Callable[[Draws], Operation]
    is_skewed: bool = False
    operations: int
    """In one round, which should take about a second, or half of that with pipelines."""
    depth: int = 1
    """How many operations a client sends together."""
    check: Callable[[Wire, Sequence[Operation]], None] | None = None
    """Asserts that the operations of all rounds have had their effect."""

    def endless(self, keys: int) -> Iterator[Operation]:
        draws = Draws(keys, is_skewed=self.is_skewed)
        while True:
            yield self.operate(draws)


def _text(length: int) -> bytes:
    return b"x" * length


def _script(script: str, keys: list[str], *arguments: str | bytes | int) -> Command:
    return ("EVALSHA", DIGESTS[script], len(keys), *keys, *arguments)


def _fields(prefix: str, *, count: int, length: int) -> list[str | bytes]:
    return [word for number in range(count) for word in (f"{prefix}{number}", _text(length))]


def string_name(number: int) -> str:
    return f"key:{number:012}"


def set_string(number: int) -> Operation:
    return [("SET", string_name(number), _text(64))]


def increment(number: int) -> Operation:
    return [("INCR", f"count:{number:010}")]


def set_page(number: int) -> Operation:
    return [("SET", f"page:{number}", _text(200), "EX", TTL_S)]


def _use_cache(draws: Draws) -> Operation:
    return [("GET", f"page:{draws.key()}")] if draws.happens(80) else set_page(draws.key())


def _create_user(number: int) -> Operation:
    return [("HSET", f"user:{number}", *_fields("field", count=10, length=100))]


def _use_user(draws: Draws, *, reads_percent: int) -> Operation:
    key = f"user:{draws.key()}"
    return [("HGETALL", key) if draws.happens(reads_percent) else ("HSET", key, f"field{draws.below(10)}", _text(100))]


def _use_wide_hash(draws: Draws) -> Operation:
    key = f"wide:{draws.key()}"
    return [("HGET", key, "f7") if draws.happens(80) else ("HSET", key, "f7", _text(16))]


def _use_feed(draws: Draws) -> Operation:
    key = f"feed:{draws.key()}"
    return [("LRANGE", key, 0, 19)] if draws.happens(50) else [("LPUSH", key, _text(64)), ("LTRIM", key, 0, 99)]


def _use_board(draws: Draws) -> Operation:
    player, percent = f"player:{draws.key()}", draws.below(100)
    if percent < 50:
        return [("ZINCRBY", "scores", draws.below(100), player)]
    return [("ZREVRANK", "scores", player) if percent < 80 else ("ZREVRANGE", "scores", 0, 9, "WITHSCORES")]


def _slide_window(draws: Draws) -> Operation:
    """Time is counted in operations, so that the sets have the same sizes on a server of any speed."""
    key, now = f"window:{draws.key()}", next(draws.ticks)
    return [
        ("MULTI",),
        ("ZREMRANGEBYSCORE", key, 0, now - 50_000),
        ("ZADD", key, now, now),
        ("ZCARD", key),
        ("EXPIRE", key, TTL_S),
        ("EXEC",),
    ]


JOB_STEPS = (
    _script(ADD_JOB, ["{jobs}:count", "{jobs}:waiting", "{jobs}:events"], "{jobs}:", _text(200)),
    _script(START_JOB, ["{jobs}:waiting", "{jobs}:started"], "{jobs}:"),
    _script(END_JOB, ["{jobs}:started", "{jobs}:events"], "{jobs}:"),
)

QUEUE = Mix(
    title="a job queue with scripts",
    # This many jobs wait, and this many have started. Clients overtake each other, and must find neither list empty.
    keys=150,
    keys_min=CLIENTS + 1,
    create=lambda _: [JOB_STEPS[0], JOB_STEPS[0], JOB_STEPS[1]],
    operate=lambda draws: [JOB_STEPS[next(draws.ticks) % len(JOB_STEPS)]],
    operations=3000,
)
LIMITER_MULTI = Mix(title="a rate limiter with MULTI", keys=600, operate=_slide_window, operations=5000)
LIMITER_SCRIPT = Mix(
    title="a rate limiter with a script",
    keys=3000,
    operate=lambda draws: [_script(COUNT_REQUEST, [f"caller:{draws.key()}"], 1000 * TTL_S)],
    is_skewed=True,
    operations=15_000,
)
MGET = Mix(
    title="MGET of 20",
    keys=30_000,
    create=set_string,
    operate=lambda draws: [("MGET", *(string_name(draws.key()) for _ in range(20)))],
    operations=10_000,
)
YCSB_A, YCSB_B = (
    Mix(
        title=title,
        keys=3000,
        create=_create_user,
        operate=partial(_use_user, reads_percent=reads_percent),
        is_skewed=True,
        operations=20_000,
    )
    for title, reads_percent in (("YCSB-A", 50), ("YCSB-B", 95))
)
FEEDS = Mix(
    title="feeds",
    keys=600,
    create=lambda number: [("RPUSH", f"feed:{number}", *[_text(64)] * 100)],
    operate=_use_feed,
    operations=12_000,
)
WIDE_HASHES = Mix(
    title="wide hashes",
    keys=900,
    create=lambda number: [("HSET", f"wide:{number}", *_fields("f", count=100, length=16))],
    operate=_use_wide_hash,
    operations=15_000,
)
BOARD = Mix(
    title="a leader board",
    keys=15_000,
    create=lambda number: [("ZADD", "scores", number, f"player:{number}")],
    operate=_use_board,
    operations=20_000,
)
CACHE = Mix(
    title="a cache with TTLs", keys=6000, create=set_page, operate=_use_cache, is_skewed=True, operations=30_000
)
LARGE_CACHE = Mix(
    title="a cache above maxmemory",
    keys=20_000,
    create=set_page,
    operate=_use_cache,
    is_skewed=True,
    operations=15_000,
)

# Single commands, for pipelines.
GET = Mix(
    title="GET",
    keys=30_000,
    create=set_string,
    operate=lambda draws: [("GET", string_name(draws.key()))],
    operations=50_000,
)
SET = Mix(title="SET", keys=30_000, create=set_string, operate=lambda draws: set_string(draws.key()), operations=30_000)
INCR = Mix(title="INCR", keys=10_000, create=increment, operate=lambda draws: increment(draws.key()), operations=10_000)
HSET = Mix(title="HSET", keys=3000, create=_create_user, operate=partial(_use_user, reads_percent=0), operations=5000)
