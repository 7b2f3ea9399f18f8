"""Clients that cut a sorted set to its best members while other leaders write it, and the checks.

The leader replaces such a set with what is kept (`Collection.keep_only`), unless the removal needs receipts. Each round
fills a new key. Then a cut may give the key a second leader, and clients of any node trim the key and write to it.

Rule 1: The best members are never lost, nor is a member that was added outside the removed range.
Rule 2: A trim that has counted the whole range has removed it. A member comes back only by a later or concurrent
increment, and then has only the score of such increments.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.databases import stored
from respkv.simulation.checks.promises import is_excused, may_be_lost
from respkv.simulation.faults import Faults
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World

REMOVED: Final = [b"m%d" % number for number in range(36)]
"""They are more than eight times as many as the kept members, so that the set is replaced."""
LOW, HIGH = 100, 1000
"""The first scores of the removed members and of the kept ones."""
ROUNDS: Final = 3
"""About this many in each database."""


@dataclass(slots=True)
class _Round:
    """What clients did with one key."""

    database: int
    key: bytes
    fills: list[Request] = field(default_factory=list)
    trim: Request | None = None
    kept: dict[bytes, Request] = field(default_factory=dict)
    incremented: list[bytes] = field(default_factory=list)
    """A member of the range for each increment by 1 that may have taken effect."""


class TrimmedSets(Programs):
    """Plays rounds in the databases of mixed seeds with large collections."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"trimmed sets {world.scenario.seed}"))
        self._rounds: list[_Round] = []
        self._numbers = itertools.count(1)
        self._faults = Faults(world, self.rng)

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        # A set that exceeds the low gathering limit of seeds with slices may lose its receipts.
        if Feature.LARGE_COLLECTIONS not in scenario.features or scenario.slice_members:
            return []
        self._faults = Faults(self.world, self.rng)
        return [self._heal(), *[self._use(each) for each in scenario.databases if each != scenario.cache]]

    def _heal(self) -> Program:
        yield self.end - self.world.schedule.now
        self._faults.end()

    def _use(self, database: int) -> Program:
        while (yield self.pause(ROUNDS)) is None and not self.is_over:
            played = _Round(database, b"Y%d" % next(self._numbers))
            yield from self._fill(played)
            if len(played.fills) == 2 and all(each.outcome is Outcome.DONE for each in played.fills):
                self._rounds.append(played)
                played.kept[b"best"] = played.fills[1]
                if self.rng.random() < 0.5 and self._harm_leader(played):
                    yield self.rng.choice((0.0, 0.5, 1.5))
                yield [self._trim(played), self._write(played, b"new1"), self._write(played, b"new2")]

    def _fill(self, played: _Round) -> Program:
        """Write the members. In half of the rounds, the score of the first one is a total."""
        first = [self.rng.choice((b"ZADD", b"ZINCRBY")), played.key, b"%d" % LOW, REMOVED[0]]
        pairs = [word for name in REMOVED[1:] for word in (b"%d" % LOW, name)]
        played.fills = yield from self.call(
            played.database, [first, [b"ZADD", played.key, b"%d" % HIGH, b"best", *pairs]]
        )

    def _harm_leader(self, played: _Round) -> bool:
        world, key = self.world, stored(self.world.scenario.prefix(played.database), played.key)
        leaders = [world.index_of.get(node.executor.leader_of(key)) for _, node in world.nodes()]
        index = self.rng.choice(leaders) if leaders else None
        return index is not None and self._faults.harm(world.processes[index])

    def _trim(self, played: _Round) -> Program:
        yield self.rng.uniform(0.0, 0.05)
        words = [b"ZREMRANGEBYSCORE", played.key, b"%d" % LOW, b"(%d" % HIGH]
        for request in (yield from self.call(played.database, [words])):
            played.trim = request

    def _write(self, played: _Round, added: bytes) -> Program:
        yield self.rng.uniform(0.0, 0.1)
        name = self.rng.choice(REMOVED[:2])
        packet = [[b"ZADD", played.key, b"%d" % HIGH, added], [b"ZINCRBY", played.key, b"1", name]]
        requests = yield from self.call(played.database, packet)
        if requests:
            played.kept[added] = requests[0]
            played.incremented += [name] * (requests[1].outcome is not Outcome.REFUSED)

    def check(self) -> Iterator[str]:
        for played in self._rounds:
            (found,) = self.read_at_rest(played.database, [[b"ZRANGE", played.key, b"0", b"-1", b"WITHSCORES"]])
            place = f"{played.key!r} of database {played.database}"
            if not isinstance(found, list):
                yield f"{place} cannot be read at rest: {found!r}"
                continue
            for violation in self._violations(played, dict(zip(found[::2], map(float, found[1::2]), strict=True))):
                yield f"{place}: {violation}, with {played.trim}"

    def _violations(self, played: _Round, scores: dict[bytes, float]) -> Iterator[str]:
        world, trim = self.world, played.trim
        for name, write in played.kept.items():
            if write.outcome is Outcome.DONE and scores.get(name) != HIGH and not is_excused(world, write):
                yield f"the member {name!r} of {write} is lost"
        if (
            trim is None
            or trim.reply != len(REMOVED)
            or any(may_be_lost(world, each) for each in (trim, *played.fills))
        ):
            return
        for name in REMOVED:
            if name in scores and not 0 < scores[name] <= played.incremented.count(name):
                yield f"the member {name!r} is back with the score {scores[name]}"
