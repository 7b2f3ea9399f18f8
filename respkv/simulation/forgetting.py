"""A node is away and is forgotten. Its keys are deleted, reaped and used again. Then it returns with its old directory.

Random clients never leave a key alone until its tombstone is reaped, so this has keys of its own, which begin with `f`.
It runs alongside the load and the faults. Every command may be repeated without changing the result, except INCR.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import NamedTuple

from respkv import formats
from respkv.databases import stored
from respkv.simulation.checks.copies import held_record
from respkv.simulation.clients import Reader
from respkv.simulation.process import Process
from respkv.simulation.world import World

KEYS = 24
PATIENCE_S = 120.0
"""Other faults may keep the ring from changing, or tombstones from being reaped. Then the node returns earlier."""
RETRY_S = 0.5
WRITE_PAUSE_S = 0.03
OLD_COUNT = 1_000_000


class Use(NamedTuple):
    """The commands for one key, whose name stands in the place of %k."""

    first: tuple[bytes, ...]
    again: bytes
    read: bytes


OLD_ELEMENTS = b" ".join(b"old%d" % number for number in range(10))
USES = (
    Use((b"RPUSH %k old",), b"RPUSH %k new", b"LRANGE %k 0 -1"),
    Use((b"SADD %k " + OLD_ELEMENTS,), b"SADD %k new", b"SMEMBERS %k"),
    Use((b"HSET %k old 1", b"EXPIRE %k 100000"), b"HSET %k new 1", b"HKEYS %k"),
    Use((b"ZADD %k 1 old",), b"ZADD %k 2 new", b"ZRANGE %k 0 -1"),
    Use((b"XADD %k * old 1",), b"XADD %k * new 1", b"XRANGE %k - +"),
    Use((b"INCRBY %%k %d" % OLD_COUNT,), b"INCR %k", b"GET %k"),
    Use((b"SET %%k %d EX 100000" % OLD_COUNT,), b"INCR %k", b"GET %k"),
    Use((b"SET %k old",), b"SET %k new", b"GET %k"),
)


class Forgetting:
    """The operator, and a client that uses names again."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        self._uses = {b"F%d" % number: USES[number % len(USES)] for number in range(KEYS)}
        """The names belong to no family of the other clients (see `history`)."""
        scenario = world.scenario
        self._database = scenario.databases[-1] if formats.DATABASES.is_in(scenario.first_format) else 0
        self._unreachable: Process | None = None
        self._reaped: list[bytes] = []
        """The keys of which no node but the forgotten one had a record."""
        self._used: set[bytes] = set()
        """The keys in `_reaped` whose second use was acknowledged."""

    def play(self) -> None:
        """Let time pass until the node has joined again, or the others have failed to forget it."""
        world, rng = self._world, self._rng
        self._repeat([_words(line, key) for key, use in self._uses.items() for line in use.first])
        victim = rng.choice(world.processes)
        if not self._wait(lambda: victim.node is not None and world.is_connected()):
            return
        self._unreachable = victim
        is_cut_off = rng.random() < 0.3
        pairs = [
            pair
            for other in world.processes
            if other is not victim
            for pair in ((victim.index, other.index), (other.index, victim.index))
        ]
        world.trace.note(f"n{victim.index} is away, and will be forgotten")
        if is_cut_off:
            world.network.cut(pairs, breaks=True)
        else:
            victim.kill()
        removed_at = world.schedule.now
        if self._repeat([[b"RESPKV", b"LEAVE", victim.me.encode()]]) and self._repeat(
            [[b"CLUSTER", b"FORGET", victim.me.encode()]]
        ):
            self._delete()
        # A third of the names is used again before the return, a third during it, and the others stay deleted.
        names = rng.sample(self._reaped, len(self._reaped))
        self._use(names[0::3])
        if is_cut_off:
            world.network.mend(pairs, breaks=True)
        victim.start()
        self._wait(lambda: all(victim.me in node.live.usable() for _, node in world.nodes()), step_s=WRITE_PAUSE_S)
        if is_cut_off:
            world.outcast = victim.index, removed_at, world.schedule.now
        for key in names[1::3]:
            self._use([key])
            world.schedule.run_until(world.schedule.now + WRITE_PAUSE_S)
        self._unreachable = None

    def _delete(self) -> None:
        def reaped() -> list[bytes]:
            others = self._others()
            is_whole = len(others) == len(self._world.processes) - 1
            prefix = self._world.scenario.prefix(self._database)
            return [
                key
                for key in self._uses
                if is_whole and not any(held_record(process, stored(prefix, key)) for process in others)
            ]

        if self._repeat([[b"DEL", key] for key in self._uses]):
            self._wait(lambda: len(reaped()) == KEYS)
            self._reaped = reaped()

    def _use(self, keys: list[bytes]) -> None:
        replies = self._ask([_words(self._uses[key].again, key) for key in keys]) if keys else []
        self._used.update(key for key, reply in zip(keys, replies, strict=True) if _is_done(reply))

    def check(self) -> Iterator[str]:
        """Check that a cluster at rest has the second use of each name, and nothing of the first."""
        for key in self._reaped:
            found, ttl = self._ask([_words(self._uses[key].read, key), [b"TTL", key]])
            is_old_count = isinstance(found, bytes) and found.isdigit() and int(found) >= OLD_COUNT
            if "old" in repr(found) or is_old_count or ttl not in {-1, -2}:
                yield f"{key!r}: deleted data is back after a forgotten node has returned: {found!r}, TTL {ttl}"
            elif key in self._used and not found:
                yield f"{key!r}: an acknowledged write is lost after a forgotten node has returned"

    def _others(self) -> list[Process]:
        return [process for process, _ in self._world.nodes() if process is not self._unreachable]

    def _ask(self, commands: list[list[bytes]]) -> list[object]:
        """Send commands to a node that is not away. None stands for a missing reply."""
        self._wait(lambda: bool(self._others()))
        reader = Reader(self._world, self._rng.choice(self._others()))
        selects = [[b"SELECT", b"%d" % self._database]] if self._database else []
        replies = reader.ask(*selects, *commands)[len(selects) :]
        reader.close()
        return replies

    def _repeat(self, commands: list[list[bytes]]) -> bool:
        """Send commands until all of them succeed together. Returns False if they never did."""
        return self._wait(lambda: all(map(_is_done, self._ask(commands))))

    def _wait(self, condition: Callable[[], bool], *, step_s: float = RETRY_S) -> bool:
        schedule = self._world.schedule
        end = schedule.now + PATIENCE_S
        while not condition():
            if schedule.now >= end:
                return False
            schedule.run_until(schedule.now + step_s)
        return True


def _words(line: bytes, key: bytes) -> list[bytes]:
    return line.replace(b"%k", key).split()


def _is_done(reply: object) -> bool:
    return reply is not None and not isinstance(reply, Exception)
