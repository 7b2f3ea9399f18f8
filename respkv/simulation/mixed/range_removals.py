"""Clients that remove ranges of sorted sets in slices, what happens between the slices, and the checks.

While these clients run, a command may gather only a few sections, so their small keys count as too large. Each round
fills a new key and removes a range. Once a second client sees the range shrink, it writes members, ends the key, or
causes a fault of its leader.

Rule 1: After the reply, no member of the range is left, except those that were written meanwhile. That holds for the
next command of the pipeline, and at rest, unless another region's write has undone an expiry of the key.
Rule 2: No member outside the range is lost, and none that was written after the removal had begun.
Rule 3: A refused removal has removed nothing. One that is sent alone is not refused for its size.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from respkv.databases import stored
from respkv.keyspace.limits import FEW_ELEMENTS_MAX, TOO_LARGE
from respkv.node.turns import Departures
from respkv.simulation.checks.promises import Order, is_excused, is_fresh, may_be_lost
from respkv.simulation.faults import Faults
from respkv.simulation.features import Encounter
from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet, Program, Programs, Wait, send
from respkv.simulation.world import World

GATHERED_BYTES: Final = 1200
FEW_ELEMENTS: Final = 4
NAME_BYTES: Final = 100
COUNT: Final = 24
LENGTHS: Final = (12, 18)
"""A key has `COUNT` members, of which a range has this many: more than fit, and too few to replace the key."""
ROUNDS: Final = 3
"""About this many in each database."""
POLL_S: Final = 0.001
TTL_MS: Final = 5


@dataclass(slots=True)
class _Round:
    """What clients did with one key."""

    database: int
    key: bytes
    region: str
    names: list[bytes]
    start: int
    stop: int
    fill: Request
    removal: Request | None = None
    read_behind: Request | None = None
    """A ZMSCORE of the range, in the pipeline of the removal."""
    is_over: bool = False
    writes: list[tuple[bytes, Request]] = field(default_factory=list)
    """The members that were written after the removal had begun."""
    ended_at: float = -NEVER
    """Earlier writes may be gone, because the key was deleted or has expired."""
    may_expire: bool = False

    def in_range(self) -> list[bytes]:
        return self.names[self.start : self.stop]

    def may_be_undone(self) -> bool:
        """A region that writes the key without knowing that it has expired keeps its own copy, with all members."""
        regions = {write.region for _, write in self.writes if write.outcome is not Outcome.REFUSED}
        return self.may_expire and bool(regions - {self.region})


class RangeRemovals(Programs):
    """Plays rounds in each available database, if the seed has drawn slices."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"range removals {world.scenario.seed}"))
        self._rounds: list[_Round] = []
        self._numbers = itertools.count(1)
        self._flushed_at = -NEVER
        """Earlier writes to the database `sliced` may be gone."""
        self._faults = Faults(world, self.rng)
        self._is_limited = False
        for process in world.processes if world.scenario.slice_members else ():
            process.on_turn = partial(self._on_turn, process, process.on_turn)

    def _on_turn(self, process: Process, earlier_hook: Callable[[Departures], None], departures: Departures) -> None:
        earlier_hook(departures)
        if self._is_limited and process.node is not None:
            limits = process.node.executor.limits
            limits.gathered_bytes_max, limits.few_elements_max = GATHERED_BYTES, FEW_ELEMENTS

    def programs(self) -> list[Program]:
        return [self._with_low_limit(), self._heal()] if self.world.scenario.slice_members else []

    def _with_low_limit(self) -> Program:
        """The checks at rest read whole keys, so the usual limit returns after the last round."""
        scenario = self.world.scenario
        self._faults, self._is_limited = Faults(self.world, self.rng), True
        yield [self._use(each) for each in (*scenario.databases, scenario.sliced) if each not in {None, scenario.cache}]
        self._is_limited = False
        for _, node in self.world.nodes():
            node.executor.limits.apply_settings(node.context.settings)
            node.executor.limits.few_elements_max = FEW_ELEMENTS_MAX

    def _heal(self) -> Program:
        yield self.end - self.world.schedule.now
        self._faults.end()

    def _use(self, database: int) -> Program:
        rng = self.rng
        while (yield self.pause(ROUNDS)) is None and not self.is_over:
            key, by = b"Z%d" % next(self._numbers), rng.choice((b"SCORE", b"RANK", b"LEX"))
            names = [(b"%02d" % place).ljust(NAME_BYTES, b"m") for place in range(COUNT)]
            pairs = [word for place, name in enumerate(names) for word in (_score(place, by), name)]
            requests = yield from self.call(database, [[b"ZADD", key, *pairs]])
            if requests and requests[0].outcome is Outcome.DONE:
                length = rng.randint(*LENGTHS)
                start = rng.randint(0, COUNT - length)
                played = _Round(database, key, requests[0].region, names, start, start + length, requests[0])
                self._rounds.append(played)
                yield [self._remove(played, by), self._disturb(played, by)]

    def _remove(self, played: _Round, by: bytes) -> Program:
        ends = (played.start, played.stop - 1)
        bounds = [b"[" + played.names[place] if by == b"LEX" else b"%d" % place for place in ends]
        packet: Packet = [[b"ZREMRANGEBY" + by, played.key, *bounds]]
        if self.rng.random() < 0.5:
            packet.append([b"ZMSCORE", played.key, *played.in_range()])
        requests = yield from self.call(played.database, packet, region=played.region)
        played.removal, played.read_behind = (*requests, None, None)[:2]
        played.is_over = True

    def _disturb(self, played: _Round, by: bytes) -> Program:
        if not (yield from self._has_begun(played)):
            return
        rng, encounters = self.rng, self.world.effects.encounters
        if rng.random() < 0.4 and self._faults.harm(self._leader_of(played)):
            encounters.add(Encounter.SLICES_FAULT)
        if rng.random() < 0.4:
            encounters.add(Encounter.SLICES_ENDING)
            yield from self._end_key(played)
        # The last members are most likely still ahead of the slices.
        for place in rng.sample(range(played.stop - 4, played.stop), rng.randint(1, 3)):
            name = played.names[place] if rng.random() < 0.7 else played.names[place - 1] + b"new"
            words = rng.choice(([b"ZADD", played.key, _score(place, by)], [b"ZINCRBY", played.key, b"0"]))
            for request in (yield from self.call(played.database, [[*words, name]])):
                played.writes.append((name, request))
                if request.outcome is Outcome.DONE and not played.is_over:
                    encounters.add(Encounter.SLICES_WRITE)

    def _has_begun(self, played: _Round) -> Generator[Wait, None, bool]:
        """Wait until some of the range is gone, and return whether the removal was still running."""
        reader = yield from self.connect(played.database, region=played.region)
        pause_s, has_shrunk = POLL_S, False
        while reader is not None and reader.is_open and not (played.is_over or has_shrunk):
            (request,) = yield from send(reader, [[b"ZCARD", played.key]])
            has_shrunk = isinstance(request.reply, int) and 0 < request.reply < COUNT
            yield pause_s
            pause_s *= 1.3
        if reader is not None:
            reader.close()
        return has_shrunk and not played.is_over

    def _leader_of(self, played: _Round) -> Process | None:
        world, key = self.world, stored(self.world.scenario.prefix(played.database), played.key)
        nodes = [node for process, node in world.nodes() if process.region == played.region]
        index = world.index_of.get(nodes[0].executor.leader_of(key)) if nodes else None
        return None if index is None else world.processes[index]

    def _end_key(self, played: _Round) -> Program:
        """Delete the key, let it expire or flush it, and wait until later writes are sure to stay."""
        world = self.world
        endings = [([b"DEL", played.key], 0.0), ([b"PEXPIRE", played.key, b"%d" % TTL_MS], 2 * TTL_MS / 1000)]
        words, wait_s = self.rng.choice(endings)
        wait_s += world.skew_s() if wait_s else 0.0
        if played.database == world.scenario.sliced and self.rng.random() < 0.6:
            words, wait_s = [b"FLUSHDB"], Order(world).flush_slack_s
        for request in (yield from self.call(played.database, [words], region=played.region)):
            if request.outcome is not Outcome.REFUSED:
                played.ended_at = request.replied + wait_s if request.outcome is Outcome.DONE else NEVER
                played.may_expire = words[0] == b"PEXPIRE"
                if words == [b"FLUSHDB"]:
                    self._flushed_at = max(self._flushed_at, played.ended_at)
        yield wait_s + POLL_S

    # --- checks

    def check(self) -> Iterator[str]:
        for played in self._rounds:
            (found,) = self.read_at_rest(played.database, [[b"ZRANGE", played.key, b"0", b"-1"]])
            place = f"{played.key!r} of database {played.database}"
            if not isinstance(found, list):
                yield f"{place} cannot be read at rest: {found!r}"
            elif played.removal is not None:
                for violation in itertools.chain(self._lost(played, found), self._left(played, found)):
                    yield f"{place}: {violation}, with {played.removal}"

    def _is_kept(self, played: _Round, write: Request) -> bool:
        """Return whether a write was acknowledged, and only a removal of the range can have undone it."""
        world, ended_at = self.world, played.ended_at
        if played.database == world.scenario.sliced:
            ended_at = max(ended_at, self._flushed_at)
        return write.outcome is Outcome.DONE and write.invoked > ended_at and not is_excused(world, write)

    def _lost(self, played: _Round, found: list[bytes]) -> Iterator[str]:
        assert played.removal is not None
        spared = played.names[: played.start] + played.names[played.stop :]
        filled = played.names if played.removal.outcome is Outcome.REFUSED else spared
        for name, write in [*[(name, played.fill) for name in filled], *played.writes]:
            if name not in found and self._is_kept(played, write):
                yield f"the member {name[:2]!r} of {write} is lost"

    def _left(self, played: _Round, found: list[bytes]) -> Iterator[str]:
        world, removal, behind = self.world, played.removal, played.read_behind
        assert removal is not None
        if behind is None and TOO_LARGE in str(removal.reply):
            yield "the removal was refused for its size"
        # A leader removes only the members that it has.
        is_calm = not world.scenario.faults and not world.scenario.moves and not world.scenario.factors
        if removal.outcome is not Outcome.DONE or may_be_lost(world, played.fill):
            return
        if not (is_fresh(world, removal) or (is_calm and removal.reply == len(played.in_range()))):
            return
        written = {name for name, write in played.writes if write.outcome is not Outcome.REFUSED}
        counts = range(len(set(played.in_range()) - written), len(played.in_range()) + 1)
        if removal.reply not in counts and self._is_kept(played, played.fill):
            yield f"the reply is not from {counts[0]} to {counts[-1]}"
        if may_be_lost(world, removal):
            return
        seen = {} if played.may_be_undone() else {"at rest": found}
        if behind is not None and isinstance(behind.reply, list) and is_fresh(world, behind):
            seen["in its pipeline"] = [
                name for name, score in zip(played.in_range(), behind.reply, strict=True) if score
            ]
        for where, names in seen.items():
            if left := [name[:2] for name in played.in_range() if name in names and name not in written]:
                yield f"the members {left} have survived {where}"


def _score(place: int, by: bytes) -> bytes:
    return b"0" if by == b"LEX" else b"%d" % place
