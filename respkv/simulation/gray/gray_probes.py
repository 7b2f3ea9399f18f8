"""Clients that ask one node for the same keys again and again, and record for how long it fails to serve them."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable
from typing import Final

from respkv.simulation.clients import Connection
from respkv.simulation.history import Outcome, Request
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet
from respkv.simulation.world import World

THINK_S: Final = (0.3, 1.2)
RETRY_S: Final = 0.03
HURRIED_PACKETS: Final = 2
READS: Final = frozenset((b"GET", b"LLEN"))
BLOCKING_POPS: Final = (b"BLPOP", b"BRPOP", b"BLMPOP")
INCREMENT: Final = b"return redis.call('INCR', KEYS[1])"


class Probe:
    """Sends one packet at a time. It pauses after a success, and soon tries again after a failure."""

    def __init__(
        self,
        world: World,
        process: Process,
        rng: random.Random,
        *,
        database: int,
        packet: Callable[[], Packet],
        think_s: tuple[float, float] = THINK_S,
    ) -> None:
        self._world = world
        self.process = process
        self._rng = rng
        self._database = database
        self._packet = packet
        self._think_s = think_s
        self.is_stopped = False
        self._connection: Connection | None = None
        self._answered: list[Request] = []
        self._due = math.inf
        self._hurried_count = 0
        self._first_unserved: Request | None = None
        self._longest: tuple[float, Request | None] = (0.0, None)

    @property
    def is_waiting(self) -> bool:
        return self._connection is not None and self._connection.is_alive and bool(self._connection.waiting)

    def hurry(self) -> None:
        """Send the next packets without a pause. Seeds stay cheap because clients are only quick when it matters."""
        self._hurried_count = HURRIED_PACKETS
        self._send_after(0.0)

    def _send_after(self, seconds: float) -> None:
        self._due = self._world.schedule.now + seconds
        self._world.schedule.at(self._due, self._send, self._due)

    def _send(self, due: float) -> None:
        world, connection = self._world, self._connection
        if due != self._due or self.is_waiting or self.is_stopped:
            return
        if self.process.node is None:
            self._send_after(THINK_S[0])
            return
        if connection is None or not connection.is_alive:
            connection = self._connection = Connection(world, self.process, world.history, self._rng)
            connection.on_replies, connection.on_closed = self._on_replies, self.hurry
            connection.has_databases = True
            connection.send([[b"SELECT", b"%d" % self._database]])
        self._answered = []
        connection.send(self._packet())
        self._first_unserved = self._first_unserved or connection.waiting[-1]

    def _on_replies(self, answered: list[Request]) -> None:
        assert self._connection is not None
        self._answered += answered
        if self._connection.waiting:
            return
        if any(request.outcome is not Outcome.DONE for request in self._answered):
            self._send_after(RETRY_S)
            return
        self._longest, self._first_unserved = self.longest_pause(), None
        self._hurried_count -= 1
        self._send_after(0.0 if self._hurried_count > 0 else self._rng.uniform(*self._think_s))

    def longest_pause(self) -> tuple[float, Request | None]:
        """Return the longest time from a request to the next packet that succeeded, and that request."""
        first = self._first_unserved
        pause_s = 0.0 if first is None else self._world.schedule.now - first.invoked
        return (pause_s, first) if pause_s > self._longest[0] else self._longest


class Packets:
    """What probes send. Each tag stands for counters, lists, a string and a lock with the same replicas."""

    def __init__(self, tags: list[bytes], rng: random.Random) -> None:
        self._tags = tags
        self._rng = rng
        self._numbers = itertools.count()

    def first(self) -> Packet:
        """Fill the queues, so that two leaders would pop the same element, and take the locks."""
        queues = [[b"RPUSH", tag + b"queue", *[b"%d" % next(self._numbers) for _ in range(60)]] for tag in self._tags]
        return queues + self.locks()

    def locks(self) -> Packet:
        return [[b"SET", tag + b"lock", b"held", b"NX", b"EX", b"600"] for tag in self._tags]

    def led(self) -> Packet:
        """Return a command for each tag that only its leader can run."""
        if self._rng.random() < 0.3:
            return [[b"LPOP", tag + b"queue"] for tag in self._tags]
        return [[b"INCR", tag + b"counter"] for tag in self._tags]

    def read(self) -> Packet:
        return [[b"LLEN", self._tags[0] + b"queue"]]

    def cold(self) -> Packet:
        """Return a command on new keys, which a leader with more data than memory has to look up on its disk."""
        keys = [self._tags[0] + b"cold%d" % next(self._numbers) for _ in range(self._rng.choice((1, 1, 100)))]
        return [[b"SUNION", *keys]]

    @property
    def jobs(self) -> bytes:
        """The list for which workers wait."""
        return self._tags[0] + b"jobs"

    def push(self) -> Packet:
        return [[b"RPUSH", self.jobs, b"%d" % next(self._numbers)]]

    def pop(self) -> Packet:
        name = self._rng.choice(BLOCKING_POPS)
        return [[name, b"1", b"1", self.jobs, b"LEFT"] if name == b"BLMPOP" else [name, self.jobs, b"1"]]

    @property
    def own_counter(self) -> bytes:
        """The key of `pipeline`, which only one client may send."""
        return self._tags[0] + b"own"

    def pipeline(self) -> Packet:
        """Return reads between commands, scripts and transactions that increment their key."""
        read, write = [b"GET", self.own_counter], [b"INCR", self.own_counter]
        script = [b"EVAL", INCREMENT, b"1", self.own_counter]
        parts = ([read], [read], [write], [script], [script, script], [[b"MULTI"], read, write, [b"EXEC"]])
        return [words for part in self._rng.choices(parts, k=4) for words in part]

    def plain(self) -> Packet:
        key = self._tags[0] + b"string"
        return [[b"SET", key, b"%d" % next(self._numbers)] if self._rng.random() < 0.5 else [b"GET", key]]
