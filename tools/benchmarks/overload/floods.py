"""The loads of `--overload`, and what is measured while one of them runs.

The *capacity* of a system is what it answers to 50 connections with pipelines of `DEPTH`. Loads are given in multiples
of it, or in seconds of *work*: the commands under way, divided by the capacity. *Goodput* counts the commands that get
a reply other than an error before their client gives up.
"""

from __future__ import annotations

import contextlib
import hashlib
import multiprocessing
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from tools.benchmarks.loads.bench import System
from tools.benchmarks.overload.crowd import Crowd, Period
from tools.benchmarks.rows import RowTimeoutError, percentile
from tools.cluster.wire import Word, packed, wire_to

DEPTH = 32
USUAL_CLIENTS = 50
KEYS = 10_000
VALUE = "v" * 100
QUIET_DATABASE = 3
QUIET_PAUSE_S = 0.01
SILENT_S_MAX = 10.0
QUIET_COMMANDS: dict[str, Sequence[Word]] = {
    "HSET": ("HSET", "quiet", "f", 1),
    "PING": ("PING",),
    "ready": ("INFO", "respkv", "quorum", "sentinel"),
    "status": ("RESPKV", "STATUS"),
}
"""The last two are what `respkv ready` and `respkv status` send."""
# It adds a job to one of many queues, and ends the oldest one once ten wait.
JOB = """
    local number = redis.call('INCR', KEYS[1])
    redis.call('HSET', KEYS[2], number, ARGV[1])
    if redis.call('LPUSH', KEYS[3], number) > 10 then redis.call('HDEL', KEYS[2], redis.call('RPOP', KEYS[3])) end
    for _ = 1, tonumber(ARGV[2]) do redis.call('HLEN', KEYS[2]) end
    return number
"""
QUEUES = 500


def _job(number: int, *, extra_calls: int = 0) -> Sequence[Word]:
    keys = [f"{{queue{number % QUEUES}}}{name}" for name in ("last", "jobs", "waiting")]
    return "EVALSHA", hashlib.sha1(JOB.encode()).hexdigest(), len(keys), *keys, VALUE, extra_calls


class Load(NamedTuple):
    """Commands on random keys."""

    title: str
    command: Callable[[int], Sequence[Word]]
    """It gets a random number below twice `KEYS`."""
    create: Callable[[int], Sequence[Word]] = lambda number: ("SET", f"s{number}", VALUE)
    """It gets each number below `KEYS`, before the load begins."""

    def commands(self) -> list[bytes]:
        rng = Random(0)
        return [packed(*self.command(rng.randrange(2 * KEYS))) for _ in range(2 * KEYS)]


LOADS = {
    "set": Load("SET and GET", lambda n: ("SET", f"s{n}", VALUE) if n < KEYS else ("GET", f"s{n - KEYS}")),
    "hset": Load("HSET", lambda n: ("HSET", f"h{n % KEYS}", "f", VALUE)),
    "jobs": Load("a job queue", _job),
}


def _use_hash(number: int) -> Sequence[Word]:
    """Mostly read. Several readers of a hash meet its writer, because there are few hashes."""
    key, kind = f"r{number % 1000}", number // 1000
    return ("HSET", key, "f0", VALUE) if kind < 2 else ("HGETALL", key) if kind < 8 else ("HGET", key, "f0")


READS = Load("reads of hashes", _use_hash, lambda n: ("HSET", f"r{n % 1000}", f"f{n // 1000}", VALUE))


def heavy_jobs(extra_calls: int) -> Load:
    """Return scripts that are so slow that clients without pipelines overload the cluster."""
    return Load("slow scripts", lambda number: _job(number, extra_calls=extra_calls))


@dataclass(frozen=True)
class Measured:
    """A period, with the CPU time of all servers."""

    period: Period
    processor_s: float

    def __add__(self, later: Measured) -> Measured:
        one, other = self.period, later.period
        whole = Period(
            one.seconds + other.seconds,
            one.good + other.good,
            one.failed + other.failed,
            one.latencies_s + other.latencies_s,
        )
        return Measured(whole, self.processor_s + later.processor_s)

    @property
    def rate(self) -> float:
        return self.period.good / self.period.seconds

    @property
    def efficiency(self) -> float:
        """The goodput for a CPU second."""
        return self.period.good / self.processor_s

    def latency_s(self, ratio: float) -> float:
        return percentile(self.period.latencies_s, ratio) if self.period.latencies_s else self.period.seconds

    def share_of(self, failure: str) -> float:
        return self.period.failed[failure] / max(self.period.good + self.period.failed.total(), 1)


class Flooder:
    """Sends one load to one database of a system."""

    def __init__(self, system: System, load: Load, *, database: int) -> None:
        self.system, self._database, self._commands = system, database, load.commands()
        with wire_to(system.ports[0]) as wire:
            wire.ask_all([("SELECT", database), ("SCRIPT", "LOAD", JOB)])
            wire.ask_all([load.create(number) for number in range(KEYS)])

    @contextlib.contextmanager
    def crowd(self, *, depth: int, size: int) -> Iterator[Crowd]:
        """Open connections. Afterwards, wait until the servers have worked off what is left."""
        crowd = Crowd(self.system.ports, self._commands, database=self._database, depth=depth, size=size)
        try:
            yield crowd
        finally:
            crowd.close()
        self.system.wait_quiet()

    def measure(self, crowd: Crowd, seconds: float, *, busy: int = 0, rate: float = 0.0) -> Measured:
        before_s = self.system.processor_s()
        period = crowd.run(seconds, busy=busy, rate=rate)
        return Measured(period, self.system.processor_s() - before_s)

    def capacity(self, seconds: float, *, depth: int = DEPTH) -> Measured:
        """Other figures are divided by this one. So a period that is too short for any reply is repeated, longer."""
        with self.crowd(depth=depth, size=USUAL_CLIENTS) as crowd:
            crowd.run(seconds / 2, busy=USUAL_CLIENTS)
            while (found := self.measure(crowd, seconds, busy=USUAL_CLIENTS)).rate <= 0:
                if seconds > SILENT_S_MAX:
                    raise RowTimeoutError(f"no command has succeeded in {seconds:.0f} s")
                seconds *= 2
            return found


class Quiet(NamedTuple):
    """How a quiet client has fared with one command."""

    p90_s: float
    errors_count: int


def _ask_quietly(ports: Sequence[int], names: Sequence[str], seconds: float) -> dict[str, Quiet]:
    waits: dict[str, list[float]] = {name: [] for name in names}
    errors, end = dict.fromkeys(names, 0), time.monotonic() + seconds
    with contextlib.ExitStack() as stack:
        began = time.monotonic()
        try:
            wires = [stack.enter_context(wire_to(port)) for port in ports]
            for wire in wires:
                wire.ask("SELECT", QUIET_DATABASE)
        except OSError:
            # A flooded server may accept no further connection.
            return dict.fromkeys(names, Quiet(time.monotonic() - began, 1))
        while time.monotonic() < end or not waits[names[0]]:
            for name in names:
                began = time.monotonic()
                try:
                    reply = wires[len(waits[name]) % len(wires)].ask(*QUIET_COMMANDS[name])
                except OSError as error:
                    reply = error
                errors[name] += isinstance(reply, Exception)
                waits[name].append(time.monotonic() - began)
                time.sleep(QUIET_PAUSE_S)
    return {name: Quiet(percentile(waits[name], 0.9), errors[name]) for name in names}


@contextlib.contextmanager
def quiet_client() -> Iterator[Callable[[Sequence[int], Sequence[str], float], Future[dict[str, Quiet]]]]:
    """Run a process, and return a function that lets it send `QUIET_COMMANDS` to some ports for some seconds."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(_ask_quietly, [], [], -1.0).exception()  # Its start would otherwise fall into a measurement.
        yield lambda ports, names, seconds: pool.submit(_ask_quietly, ports, names, seconds)
