"""Commands of several steps on keys that are written once, and the check that "nothing was done" is true.

Each key is written only once, so its presence at the end shows which commands took effect. That exposes a command that
was reported as refused but has changed something.

Rule 1: an acknowledged key is there in the end, unless a command that may remove it was not refused. This also holds if
its database has changed between available and linearizable meanwhile, or has got other shards.
Rule 2: a refused command has written no key, and has caused no keyspace event.
Rule 3: a value that moves to another key is in at least one of the two.
Rule 4: a cluster at rest can change its ring.
Rule 5: the first three rules also hold in a cut, for the keys that were acknowledged before it. Flushed keys are gone,
unless the cut lacks all nodes that had to confirm the flush: in an available database, FLUSHDB needs no quorum.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import Final

from respkv.cluster.state import FLUSH_LEAD_MS
from respkv.databases import DATABASES
from respkv.ids import NodeId
from respkv.simulation.backups.cut_promises import is_fresh
from respkv.simulation.checks.promises import SAME_MOMENT_S, is_excused, may_be_lost
from respkv.simulation.cuts import Snapshot
from respkv.simulation.faults import Faults
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.linearizable.sharded_scenario import SHARD_COUNTS
from respkv.simulation.long_scripts import prolonged
from respkv.simulation.mixed.subscribers import Subscribers
from respkv.simulation.programs import Packet, Program, Programs, Wait
from respkv.simulation.world import World

MOVES: Final = 5
ROUNDS: Final = 8
FILLINGS: Final = 12
"""About this many of each fit into the load."""
MOVING: Final = (
    (b"SET %k 1", b"RENAME %k %K"),
    (b"SET %k 1", b"RENAMENX %k %K"),
    (b"SET %k 1", b"MSETNX %K 1 %K+ 1"),
    (b"HSET %k 1 1 2 2 3 3 4 4 5 5", b"RENAME %k %K"),
    (b"HSET %k 1 1", b"COPY %k %K"),
    (b"SADD %k 1", b"SMOVE %k %K 1"),
    (b"SADD %k 1", b"SUNIONSTORE %K %k"),
    (b"RPUSH %k 1", b"LMOVE %k %K LEFT RIGHT"),
    (b"RPUSH %k 1", b"BLMOVE %k %K LEFT RIGHT 0.1"),
    (b"RPUSH %k 1", b"SORT %k STORE %K"),
    (b"SET %k 1", b"MOVE %k %d"),
)
"""A command that creates the key %k, and one that writes another key from it: %K, or %k in the database %d."""
WRITING: Final = (b"SET %k 1", b"SET %k 1 NX", b"SADD %k 1", b"RPUSH %k 1 2 3 4 5", b"INCR %k")
AIMED_RATIO: Final = 0.3
"""How often a fault begins just when a command of several steps does."""
READ_AGAIN_S: Final = 0.3
SPARE_DATABASE: Final = DATABASES - 1
"""No client uses it."""
Place = tuple[int, bytes]
"""A database and a key."""


@dataclass(slots=True)
class _Expected:
    """A value that has to be in one of some places."""

    write: Request
    places: list[Place]
    refusals: list[Request] = field(default_factory=list)
    """The commands that would have removed the value, but replied that they did nothing."""
    until: float = NEVER
    """When the first command was sent that may have removed the value."""


class UniqueKeys(Programs):
    """Moves values between keys, fills a cache, and fills, empties and switches a database of its own."""

    def __init__(self, world: World, rng: random.Random, subscribers: Subscribers) -> None:
        super().__init__(world, rng)
        self._subscribers = subscribers
        self._faults = Faults(world, random.Random(rng.random()))
        self._numbers = itertools.count(1)
        self._expected: dict[bytes, _Expected] = {}
        self._refused: dict[Place, Request] = {}
        self._removed: list[_Expected] = []
        self._flushed: dict[Place, tuple[Request, frozenset[NodeId]]] = {}
        """The keys that a FLUSHDB has surely removed, each with the nodes that had to confirm it."""

    def programs(self) -> list[Program]:
        return [self._run_all()]

    def _run_all(self) -> Program:
        scenario = self.world.scenario
        assert scenario.emptied is not None
        programs = [self._move(), self._fill_and_empty(scenario.emptied), self._heal()]
        if scenario.cache is not None:
            programs.append(self._fill_cache(scenario.cache))
        yield programs

    def _heal(self) -> Program:
        yield self.end - self.world.schedule.now
        self._faults.end()

    def _new_key(self) -> bytes:
        """Return a new key. The names are in no family of other clients (see `history`)."""
        return b"U%d" % next(self._numbers)

    def _aim_fault(self) -> None:
        scenario = self.world.scenario
        if scenario.random_faults and self.rng.random() < AIMED_RATIO:
            step_s = scenario.round_trip_s if scenario.regions else 2 * (scenario.delay_s[1] + scenario.turn_s[1])
            self.world.schedule.after(self.rng.uniform(0.0, 8 * step_s), self._faults.cause_one)

    def _write(self, database: int, key: bytes, packet: Packet) -> Generator[Wait, None, Request | None]:
        """Write a new key. Returns the request if it was acknowledged."""
        requests = yield from self.call(database, packet)
        write = next((each for each in requests if key in each.words), None)
        if write is not None and write.outcome is Outcome.REFUSED:
            self._refused[database, key] = write
        if write is None or write.outcome is not Outcome.DONE:
            return None
        self._expected[key] = _Expected(write, [(database, key)])
        self._note_kind(write, database)
        return write

    def _note_kind(self, request: Request, database: int) -> None:
        """Note which kind of database has replied. In a seed with shards, no other client may use that kind."""
        world, node = self.world, self.world.processes[request.node].node
        if node is None or request.outcome is not Outcome.DONE or not world.scenario.shards:
            return
        if database in node.cluster.ring.linearizable:
            world.effects.note(Feature.LINEARIZABLE if database else Feature.SHARDS, request.replied)
        elif not database:
            world.effects.note(Feature.DISTRIBUTED, request.replied)

    # --- Commands with keys in several homes.

    def _move(self) -> Program:
        rng, scenario = self.rng, self.world.scenario
        databases = [each for each in scenario.databases if each != scenario.cache]
        while (yield self.pause(MOVES)) is None and not self.is_over:
            making, moving = rng.choice(MOVING if len(databases) > 1 else MOVING[:-1])
            source, target = self._new_key(), self._new_key()
            database, *others = rng.sample(databases, len(databases))
            write = yield from self._write(database, source, [making.replace(b"%k", source).split()])
            if write is None:
                continue
            place = (others[0], source) if b"%d" in moving else (database, target)
            words = moving.replace(b"%k", source).replace(b"%K", target).replace(b"%d", b"%d" % place[0]).split()
            self._aim_fault()
            for move in (yield from self.call(database, [words], region=write.region)):
                if move.outcome is Outcome.REFUSED:
                    self._refused[place] = move
                    self._expected[source].refusals.append(move)
                elif may_be_lost(self.world, move) or self.world.scenario.loses_data:
                    del self._expected[source]
                else:
                    self._expected[source].places.append(place)

    def _fill_cache(self, database: int) -> Program:
        while (yield self.pause(FILLINGS)) is None and not self.is_over:
            expiry = self.rng.choice(([], [], [b"PX", b"300"]))
            yield from self.call(database, [[b"SET", self._new_key(), b"x" * 200, *expiry] for _ in range(3)])

    # --- FLUSHDB, and changes of `dbN-consistency`.

    def _fill_and_empty(self, database: int) -> Program:
        """In each round, write keys while the consistency may change, perhaps flush, and delete what is read back."""
        rng, switches = self.rng, Feature.KIND_CHANGE in self.world.scenario.features
        while (yield self.pause(ROUNDS if database else 2 * ROUNDS)) is None and not self.is_over:
            is_switching = switches and rng.random() < 0.7
            keys = [self._new_key() for _ in range(rng.randint(0, 2) if is_switching else rng.randint(2, 6))]
            writers = [self._write_soon(database, key) for key in keys]
            yield [*writers, self._switch(database)] if is_switching else writers
            if not is_switching:
                yield from self._flush(database, keys)
            yield from self._delete(database, keys)

    def _write_soon(self, database: int, key: bytes) -> Program:
        rng, scenario = self.rng, self.world.scenario
        yield rng.uniform(0.0, 0.1)
        words = rng.choice(WRITING).replace(b"%k", key).split()
        script = b"return redis.call(unpack(ARGV))"
        packets = [[words], [[b"MULTI"], words, [b"EXEC"]], [[b"EVAL", script, b"1", key, *words]]]
        if Feature.LONG_SCRIPTS in scenario.features:
            packets += [[[b"EVAL", prolonged(script, rng), b"1", key, *words]]] * 3
        if not database:
            # A plain SET in the distributed database has no leader that could refuse it, and may go to fallbacks.
            packets += [[[b"SET", key, b"1"]]] * len(packets)
        yield from self._write(database, key, rng.choice(packets))

    def _switch(self, database: int) -> Program:
        world = self.world
        # A change of database 0 has more to wait for, so it mostly begins before the writes that would prevent it.
        yield self.rng.uniform(0.0, 0.1 if database else 0.02)
        is_linearizable = any(database in node.cluster.ring.linearizable for _, node in world.nodes())
        self._aim_fault()
        words = _switching(database, to_linearizable=not is_linearizable)
        if not database and self.rng.random() < 0.5:
            words = [*_switching(0, to_linearizable=True), b"db0-shards", b"%d" % self.rng.choice(SHARD_COUNTS)]
        requests = yield from self.call(0, [words])
        if requests and requests[0].outcome is Outcome.DONE:
            world.effects.note(Feature.KIND_CHANGE, world.schedule.now, in_shards=not database)

    def _flush(self, database: int, keys: list[bytes]) -> Program:
        self._aim_fault()
        before = self._confirming_nodes(database)
        for flush in (yield from self.call(database, [[b"FLUSHDB"]])):
            views = [each[flush.node] for each in (before, self._confirming_nodes(database)) if flush.node in each]
            for key in self._expected.keys() & keys:
                self._expected[key].refusals.append(flush)
                is_earlier = self._expected[key].write.replied + self.world.skew_s() + SAME_MOMENT_S < flush.invoked
                if flush.outcome is Outcome.DONE and is_earlier:
                    self._flushed[database, key] = flush, frozenset.intersection(*views)
                if flush.outcome is not Outcome.REFUSED:
                    self._expect_until(key, flush.invoked)
        # A flush also removes what slower clocks stamp a moment later.
        yield self.world.skew_s() + FLUSH_LEAD_MS / 1000 + SAME_MOMENT_S

    def _confirming_nodes(self, database: int) -> dict[int, frozenset[NodeId]]:
        """Return for each running node which nodes would have to confirm its FLUSHDB.

        In a linearizable database all members stand for the majority, which no cut lacks.
        """
        return {
            process.index: frozenset(node.cluster.members)
            if database in node.cluster.ring.linearizable
            else node.live.near()
            for process, node in self.world.nodes()
        }

    def _delete(self, database: int, keys: list[bytes]) -> Program:
        """Delete keys once all have been read back.

        A key that is not found may only be late, so it is read again. If it never appears, the final check reports it.
        """
        while not self.is_over and (expected := [key for key in keys if key in self._expected]):
            for read in (yield from self.call(database, [[b"EXISTS", key] for key in expected])):
                if read.reply == 1:
                    self._expect_until(read.words[1], read.replied)
            if not self._expected.keys().isdisjoint(expected):
                yield READ_AGAIN_S
        if keys and not self.is_over:
            for deletion in (yield from self.call(database, [[b"DEL", *keys]])):
                self._note_kind(deletion, database)

    def _expect_until(self, key: bytes, until: float) -> None:
        self._removed.append(self._expected.pop(key))
        self._removed[-1].until = until

    # --- The checks.

    def check(self) -> Iterator[str]:
        places = sorted({*self._refused, *(place for each in self._expected.values() for place in each.places)})
        found: dict[Place, object] = {}
        for database, some in itertools.groupby(places, key=lambda place: place[0]):
            keys = [key for _, key in some]
            replies = self.read_at_rest(database, [[b"EXISTS", key] for key in keys])
            found |= {(database, key): reply for key, reply in zip(keys, replies, strict=True)}
        yield from [f"{place} cannot be read at rest: {each!r}" for place, each in found.items() if each not in {0, 1}]
        for place, request in self._refused.items():
            if found[place] == 1 or place in self._subscribers.heard:
                yield f"a refused command has written {place}, or published an event for it: {request}"
        for expected in self._expected.values():
            if all(found[place] == 0 for place in expected.places) and not is_excused(self.world, expected.write):
                refusals = "".join(f", and this has said that it did nothing: {each}" for each in expected.refusals)
                yield f"an acknowledged key is in none of {expected.places}: {expected.write}{refusals}"
        (reply,) = self.read_at_rest(0, [_switching(SPARE_DATABASE, to_linearizable=True)])
        if reply != b"OK":
            yield f"the ring of a cluster at rest cannot change: {reply!r}"

    def check_cut(self, snapshot: Snapshot) -> Iterator[str]:
        world = self.world
        for place in sorted(self._refused.keys() & snapshot.values.keys()):
            yield f"{snapshot} has {place}, which a refused command has written: {self._refused[place]}"
        if not is_fresh(world, snapshot):
            return
        for place, (flush, confirming) in self._flushed.items():
            is_due = flush.replied < snapshot.began and not confirming.issubset(snapshot.cut.missing)
            if place in snapshot.values and is_due and not may_be_lost(world, flush):
                yield f"{snapshot} has {place}, which was flushed: {flush}"
        for expected in [*self._expected.values(), *self._removed]:
            is_due = expected.write.replied < snapshot.began and snapshot.ended < expected.until
            is_due = is_due and not is_excused(world, expected.write)
            if is_due and snapshot.values.keys().isdisjoint(expected.places):
                yield f"{snapshot} has an acknowledged key in none of {expected.places}: {expected.write}"


def _switching(database: int, *, to_linearizable: bool) -> list[bytes]:
    return [b"CONFIG", b"SET", b"db%d-consistency" % database, b"linearizable" if to_linearizable else b"available"]
