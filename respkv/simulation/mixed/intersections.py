"""Clients that combine a small set with a sorted set of another leader while that is written, and the checks.

The client's node then reads its own copy of the sorted set, or fetches a part of it (see `engine.plans.own_copies` and
`engine.plans.excerpts`). Each round has new keys, and adds or removes each member of the small set once.

Rule 1: If its quorums overlap, a command sees the additions and removals that were acknowledged before it was sent.
Rule 2: It never sees a member whose addition was sent after its reply.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.simulation.checks.promises import is_excused, is_fresh
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World

FILLED: Final = [b"m%d" % number for number in range(30)]
REMOVED: Final = FILLED[:2]
ADDED: Final = [b"new0", b"new1"]
PROBED: Final = REMOVED + ADDED
"""The members of the small set. In the sorted set, only they have the score 1."""
ROUNDS: Final = 3
READS: Final = 4
"""In each round."""


@dataclass(slots=True)
class _Round:
    """What clients did with one pair of keys."""

    large: bytes
    small: bytes
    fills: list[Request] = field(default_factory=list)
    writes: dict[bytes, Request] = field(default_factory=dict)
    reads: list[Request] = field(default_factory=list)


class Intersections(Programs):
    """Plays rounds in database 0 of mixed seeds with large collections."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"intersections {world.scenario.seed}"))
        self._rounds: list[_Round] = []
        self._numbers = itertools.count(1)

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        is_available = 0 in scenario.databases and scenario.linearizable != 0 and not scenario.is_sharded(0)
        is_drawn = Feature.LARGE_COLLECTIONS in scenario.features and scenario.cache != 0
        return [self._use()] if is_available and is_drawn else []

    def _use(self) -> Program:
        while (yield self.pause(ROUNDS)) is None and not self.is_over:
            number = next(self._numbers)
            played = _Round(large=b"Xlarge%d" % number, small=b"Xsmall%d" % number)
            pairs = [word for name in FILLED for word in (b"1" if name in PROBED else b"2", name)]
            played.fills = yield from self.call(0, [[b"ZADD", played.large, *pairs], [b"SADD", played.small, *PROBED]])
            if len(played.fills) == 2 and all(each.outcome is Outcome.DONE for each in played.fills):
                self._rounds.append(played)
                yield [self._write(played), self._read(played)]

    def _write(self, played: _Round) -> Program:
        for name in self.rng.sample(PROBED, len(PROBED)):
            words = [b"ZADD", played.large, b"1", name] if name in ADDED else [b"ZREM", played.large, name]
            for request in (yield from self.call(0, [words], region=played.fills[0].region)):
                played.writes[name] = request

    def _read(self, played: _Round) -> Program:
        for _ in range(READS):
            yield self.rng.choice((0.0, 0.0, 0.02, 0.2))
            name = self.rng.choice((b"ZINTER", b"ZDIFF", b"ZINTERSTORE", b"ZRANGESTORE"))
            destination = [played.small + b"out"] if name.endswith(b"STORE") else []
            arguments = (
                [played.large, b"1", b"1", b"BYSCORE"] if name == b"ZRANGESTORE" else [b"2", played.small, played.large]
            )
            words = [name, *destination, *arguments]
            played.reads += yield from self.call(0, [words], region=played.fills[0].region)

    def check(self) -> Iterator[str]:
        world = self.world
        for played in self._rounds:
            if any(is_excused(world, each) for each in (*played.fills, *played.writes.values())):
                continue
            for read in played.reads:
                if read.outcome is Outcome.DONE and is_fresh(world, read):
                    certain, possible = _bounds(played, read)
                    if not _is_between(read, certain=certain, possible=possible):
                        yield f"{read} has to find {sorted(certain)} in both keys, and at most {sorted(possible)}"


def _bounds(played: _Round, read: Request) -> tuple[set[bytes], set[bytes]]:
    """Return the members that a command has to find in both keys, and those that it may find."""
    begun = {name for name, write in played.writes.items() if write.invoked <= read.replied}
    done = {name for name, write in played.writes.items() if write.reply == 1 and write.replied < read.invoked}
    return set(REMOVED) - begun | set(ADDED) & done, set(REMOVED) - done | set(ADDED) & begun


def _is_between(read: Request, *, certain: set[bytes], possible: set[bytes]) -> bool:
    if not isinstance(read.reply, list):
        return read.reply in range(len(certain), len(possible) + 1)
    common = set(PROBED) - set(read.reply) if read.words[0] == b"ZDIFF" else set(read.reply)
    return certain <= common <= possible
