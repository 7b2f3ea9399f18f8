"""Clients that add, combine and move members that expire while a replica is down, and the checks.

Each round fills new keys. Then a replica may be harmed, so that a key can have two leaders, and clients of any node
send their commands at once. The deadlines are fixed times in the far future, so they can be compared at the end.

Rule 1: SADD of a member that exists does not undo a concurrent SPEXPIREAT.
Rule 2: SINTERSTORE leaves out expired members, and stores the earliest deadline of the others.
Rule 3: SMOVE carries the deadline of its member.
Rule 4: If a key is written as a set and as a hash at once, the type that wins keeps its own deadline.
Rule 5: A blocked client gets an element whose list expires a millisecond after the push.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.simulation.checks.promises import SAME_MOMENT_S, is_excused, is_fresh
from respkv.simulation.clients import Reader
from respkv.simulation.faults import Faults
from respkv.simulation.history import Outcome, Request
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World

EARLY_MS, LATE_MS = 1 << 44, 1 << 45
BRIEF_MS: Final = 100
GONE, LASTS = -2, -1
"""The replies of SPEXPIRETIME for a missing member, and for one without a deadline."""
FILLS: Final = (
    f"SADDEX %left PXAT {EARLY_MS} MEMBERS 3 common extended moved",
    f"SADDEX %left PX {BRIEF_MS} MEMBERS 1 brief",
    f"SADDEX %right PXAT {LATE_MS} MEMBERS 2 common brief",
)
COMMANDS: Final = {
    "add": "SADD %left extended",
    "extend": f"SPEXPIREAT %left {LATE_MS} MEMBERS 1 extended",
    "intersect": "SINTERSTORE %stored %right %left",
    "move": "SMOVE %left %target moved",
    "set": f"SADDEX %both PXAT {EARLY_MS} MEMBERS 1 name",
    "hash": f"HSETEX %both PXAT {LATE_MS} FIELDS 1 name 1",
}
"""In these patterns, % stands for the prefix of the keys of a round."""
ROUNDS: Final = 3


@dataclass(slots=True)
class _Round:
    """What clients did with one group of keys."""

    prefix: str
    fills: list[Request] = field(default_factory=list)
    sent: dict[str, Request] = field(default_factory=dict)
    """By their names in `COMMANDS`."""

    def words(self, pattern: str) -> list[bytes]:
        return pattern.replace("%", self.prefix).encode().split()


class ExpiringSets(Programs):
    """Plays rounds in database 0 of seeds in which members expire."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"expiring sets {world.scenario.seed}"))
        self._rounds: list[_Round] = []
        self._numbers = itertools.count(1)
        self._faults = Faults(world, self.rng)

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        is_available = 0 in scenario.databases and scenario.linearizable != 0 and not scenario.is_sharded(0)
        if not (scenario.members_expire and is_available) or scenario.cache == 0 or scenario.forgets:
            return []
        self._faults = Faults(self.world, self.rng)
        return [self._heal(), self._use()]

    def _heal(self) -> Program:
        yield self.end - self.world.schedule.now
        self._faults.end()

    def _use(self) -> Program:
        while (yield self.pause(ROUNDS)) is None and not self.is_over:
            played = _Round(f"E{next(self._numbers)}:")
            played.fills = yield from self.call(0, [played.words(each) for each in FILLS])
            if played.fills and all(each.outcome is Outcome.DONE for each in played.fills):
                self._rounds.append(played)
                self._harm_replica(played.words(self.rng.choice(("%left", "%both")))[0])
                yield self.rng.choice((0.0, 0.5, 1.5))
                yield [self._send(played, name) for name in COMMANDS]

    def _harm_replica(self, key: bytes) -> None:
        exposed = self.exposed()
        if not self.is_over and (replicas := [each for each in self.world.primaries(key) if each in exposed]):
            self._faults.harm(self.rng.choice(replicas[:2]))

    def _send(self, played: _Round, name: str) -> Program:
        yield self.rng.uniform(0.0, 0.05)
        region = played.fills[0].region if name == "intersect" else None
        for request in (yield from self.call(0, [played.words(COMMANDS[name])], region=region)):
            played.sent[name] = request

    def check(self) -> Iterator[str]:
        for played in self._rounds:
            if not any(is_excused(self.world, each) for each in (*played.fills, *played.sent.values())):
                for line, allowed, cause in self._expectations(played):
                    (found,) = self.read_at_rest(0, [played.words(line)])
                    if found not in [[each] for each in allowed]:
                        yield f"{played.words(line)} gives {found!r} instead of one of {allowed}, after {cause}"
                yield from self._check_count(played)

    def check_signal(self) -> Iterator[str]:
        """Wake a client as some locks do (rule 5). That leaves a tombstone, so call it after the checks at rest."""
        database, process = self.rng.choice(self.world.scenario.databases), self.rng.choice(self.world.present)
        waiter, pusher = Reader(self.world, process), Reader(self.world, process)
        for reader in waiter, pusher:
            reader.select(database)
        waiter.send([[b"BLPOP", b"Esignal", b"5"]])
        self.world.schedule.run_until(self.world.schedule.now + 1.0)
        pushed = pusher.ask([b"MULTI"], [b"LPUSH", b"Esignal", b"1"], [b"PEXPIRE", b"Esignal", b"1"], [b"EXEC"])
        self.world.wait(lambda: "waiting" * len(waiter.waiting), 10.0)
        if pushed[-1] == [1, 1] and waiter.replies[-1] != [b"Esignal", b"1"]:
            yield f"a client of db{database} has missed an element that expired at once: {waiter.replies[-1]!r}"

    def _expectations(self, played: _Round) -> Iterator[tuple[str, list[int], Request]]:
        """Yield reads of a deadline, each with the replies that it may get at rest, and the request that set it."""
        done = {name: each for name, each in played.sent.items() if each.outcome is Outcome.DONE}
        replies = {name: each.reply for name, each in done.items()}
        if replies.get("extend") == [1] and replies.get("add") == 0:
            # A first attempt of the SADD may have reached a leader that lacked the member.
            allowed = [LATE_MS] if self.world.scenario.is_healthy else [LATE_MS, LASTS]
            yield "SPEXPIRETIME %left MEMBERS 1 extended", allowed, done["extend"]
        if "intersect" in done:
            allowed = [EARLY_MS] if is_fresh(self.world, done["intersect"]) else [EARLY_MS, GONE]
            yield "SPEXPIRETIME %stored MEMBERS 1 common", allowed, done["intersect"]
        if replies.get("move") == 1:
            yield "SPEXPIRETIME %target MEMBERS 1 moved", [EARLY_MS], done["move"]
            # If the source gets a new leader that lacks the member, the move removes nothing.
            allowed = [GONE] if is_fresh(self.world, done["move"]) else [GONE, EARLY_MS]
            yield "SPEXPIRETIME %left MEMBERS 1 moved", allowed, done["move"]
        if written := done.get("set") or done.get("hash"):
            if self.read_at_rest(0, [played.words("TYPE %both")]) == [b"set"]:
                yield "SPEXPIRETIME %both MEMBERS 1 name", [EARLY_MS], written
            else:
                yield "HPEXPIRETIME %both FIELDS 1 name", [LATE_MS], written

    def _check_count(self, played: _Round) -> Iterator[str]:
        """Check the reply of SINTERSTORE. At rest, a member that had expired is invisible even if it was stored."""
        request = played.sent.get("intersect")
        expired_s = played.fills[1].replied + BRIEF_MS / 1000 + self.world.skew_s() + SAME_MOMENT_S
        if request is not None and request.invoked > expired_s and request.reply == 2:
            yield f"an expired member is counted: {request}"
