"""A client that keeps a copy of databases by their change streams alone, and the checks.

It follows the load's databases, and one of its own. There each key is used only briefly, because a later write would
hide a name that was missed. Each request goes to another node. The copy has the values of strings, and the types of
other keys.

Rule 1: At rest the copy equals the cluster, unless a power cut may have taken back writes that the client has read.
Rule 2: Its own database gets no `rescan` without a flush, a lost log, or more names than a backlog may hold.
Rule 3: While one node is down, the expiry of a collection or an element is named within `NAMED_WITHIN_S`.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator
from typing import Any, Final

from respkv.config.change_streams import patterns_in, stream_key
from respkv.config.memory import backlog_bytes_max
from respkv.node.upkeep.backlog import size_of
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome
from respkv.simulation.programs import Packet, Program, Programs, Wait
from respkv.simulation.scenario import FOLLOWED, STREAMS
from respkv.simulation.world import World

KEYS: Final = 12
WRITES: Final = ("SET % 1", "SET % 2", "SET % 3 PX 300", "APPEND % 4", "SADD % 5", "DEL %", "PEXPIRE % 200")
EXPIRING: Final = (
    "HSET % f 1, PEXPIRE % 3000",
    "HSET % stays 1, HSETEX % PX 3000 FIELDS 1 f 1",
    "SADD % stays, SADDEX % PX 3000 MEMBERS 1 m",
)
EXPIRY_S, NAMED_WITHIN_S = 3.0, 4.0
OUTAGE_RATIO: Final = 0.3
POLLS: Final = 10
CATCH_UP_S: Final = 20.0
FLUSH_RATIO: Final = 0.15
Copy = dict[bytes, object]


class Follower(Programs):
    """Writes keys and follows the streams, in seeds that have them."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"follower {world.scenario.seed}"))
        self._patterns = patterns_in(world.settings)
        self._copies: dict[int, Copy] = {database: {} for database in self._patterns}
        self._last_ids = dict.fromkeys(self._patterns, b"0")
        self._names: list[bytes] = []
        self._rescans: list[bytes] = []
        """The keys of its own database, and the ids of the entries that have asked to scan it."""
        self._has_flushed = False

    def programs(self) -> list[Program]:
        return [self._write(), *map(self._follow, self._patterns)] if self._patterns else []

    def _write(self) -> Program:
        uses: list[Program] = [self._use(b"key%d" % (len(self._names) + number)) for number in range(KEYS)]
        yield uses + [self._flush()] * (self.rng.random() < FLUSH_RATIO)

    def _use(self, name: bytes) -> Program:
        self._names.append(name)
        yield self.rng.uniform(0.0, self.end - self.world.schedule.now)
        for line in self.rng.choices(WRITES, k=self.rng.randint(1, 3)):
            if not self.is_over:
                yield from self.call(FOLLOWED, [line.encode().replace(b"%", name).split()])

    def _flush(self) -> Program:
        yield self.pause(2)
        if not self.is_over:
            self._has_flushed = True
            yield from self.call(FOLLOWED, [[b"FLUSHDB"]])

    def _follow(self, database: int) -> Program:
        while (yield self.pause(POLLS)) is None and not self.is_over:
            yield from self._poll(database)

    def _ask(self, database: int, packet: Packet) -> Generator[Wait, None, list[Any] | None]:
        """Return the replies, or None after any failure. Only replicas count, because a fallback reports nothing."""
        scenario = self.world.scenario
        # One replica is enough if it catches up sooner or later.
        count = b"all" if scenario.loses_data or scenario.moves or scenario.factors else b"1"
        requests = yield from self.call(database, [[b"RESPKV", b"QUORUM", b"R", count, b"PR", count], *packet])
        if requests and all(each.outcome is Outcome.DONE for each in requests):
            return [each.reply for each in requests[1:]]
        return None

    def _poll(self, database: int) -> Program:
        """Apply the new entries of a stream. After a failure, the next poll gets them again."""
        read = yield from self._ask(STREAMS, [[b"XRANGE", stream_key(database), b"(" + self._last_ids[database], b"+"]])
        if not read or not (entries := read[0]):
            return
        names = {name for _, fields in entries for name in fields[::2]}
        rescans = [entry_id for entry_id, fields in entries if b"rescan" in fields[1::2]]
        found = yield from (self._scan(database) if rescans else self._read(database, sorted(names)))
        if found is None:
            return
        kept = {} if rescans else {name: value for name, value in self._copies[database].items() if name not in names}
        self._copies[database], self._last_ids[database] = kept | found, entries[-1][0]
        self._rescans += rescans if database == FOLLOWED else []
        if not self.is_over:
            in_shards = self.world.scenario.is_sharded(database)
            self.world.effects.note(Feature.CHANGE_STREAMS, self.world.schedule.now, in_shards=in_shards)

    def _scan(self, database: int) -> Generator[Wait, None, Copy | None]:
        listed = yield from self._ask(database, [[b"KEYS", self._patterns[database]]])
        return None if listed is None else (yield from self._read(database, sorted(listed[0])))

    def _read(self, database: int, names: list[bytes]) -> Generator[Wait, None, Copy | None]:
        replies = yield from self._ask(database, [[command, name] for name in names for command in (b"TYPE", b"MGET")])
        if replies is None:
            return None
        states = zip(names, replies[::2], replies[1::2], strict=True)
        return {name: (kind, value) for name, kind, (value,) in states if kind != b"none"}

    def _why_not_sent(self) -> str:
        senders = ((process.index, node.change_streams) for process, node in self.world.nodes())
        busy = (
            f"n{index} has not reported its changes: {sender.figures()}"
            for index, sender in senders
            if not sender.is_on or sender.backlog.is_waiting() or sender.backlog.sent is not None
        )
        return next(busy, "")

    def _why_not_equal(self) -> str:
        """Catch up with each stream, and compare the copy with a scan."""
        differences: list[str] = []

        def compare(database: int) -> Program:
            yield from self._poll(database)
            found, copy = (yield from self._scan(database)), self._copies[database]
            if found is None:
                differences.append(f"db{database} cannot be scanned")
            elif wrong := sorted(name for name in found.keys() | copy.keys() if found.get(name) != copy.get(name)):
                name = wrong[0]
                differences.append(f"db{database} has {name!r} as {found.get(name)}, but its copy as {copy.get(name)}")

        self.run_to_end([compare(database) for database in self._patterns])
        return next(iter(differences), "")

    def check(self) -> Iterator[str]:
        if not self._patterns:
            return
        world, scenario = self.world, self.world.scenario
        if unsent := world.wait(self._why_not_sent, CATCH_UP_S):
            yield unsent
        elif scenario.loses_power and any(process.power_cuts for process in world.processes):
            self._why_not_equal()
        elif difference := world.wait(self._why_not_equal, CATCH_UP_S, step_s=1.0):
            yield f"a change stream has missed a change: {difference}"
        # An overflow hits the database with the most names.
        may_overflow = size_of(self._names) * len(self._patterns) > backlog_bytes_max(world.settings.memory_budget)
        # A power cut right after a freeze can take the only checkpoint that is left in the log.
        may_lose_logs = scenario.loses_disks or world.wipes() or any(process.power_cuts for process in world.processes)
        if self._rescans and not (self._has_flushed or may_lose_logs or may_overflow):
            yield f"the entries {self._rescans} ask for a rescan of db{FOLLOWED} without a reason"

    def check_outage(self) -> Iterator[str]:
        """Let keys expire while a node is down (rule 3). It then starts again, so the cluster is no longer at rest."""
        world, nodes = self.world, self.world.nodes()
        if not self._patterns or self.rng.random() >= OUTAGE_RATIO:
            return
        layout = nodes[0][1].store.layout
        replicas = world.primaries_of(layout.first(FOLLOWED))
        if min(len(replicas), len(world.primaries_of(layout.first(STREAMS)))) < 3:
            return
        names = [b"key-outage%d" % number for number in range(len(EXPIRING))]
        for name, lines in zip(names, EXPIRING, strict=True):
            packet = [line.split() for line in lines.encode().replace(b"%", name).split(b",")]
            if self.read_at_rest(FOLLOWED, packet) != [1, 1]:
                return
        world.schedule.run_until(world.schedule.now + EXPIRY_S / 3)
        self.run_to_end([self._poll(FOLLOWED)])
        victim = self.rng.choice(replicas)
        victim.kill()
        world.schedule.run_until(world.schedule.now + EXPIRY_S + NAMED_WITHIN_S)
        fields: set[bytes] = set()

        def read() -> Program:
            words = [b"XRANGE", stream_key(FOLLOWED), b"(" + self._last_ids[FOLLOWED], b"+"]
            (request,) = yield from self.call(STREAMS, [words])
            assert isinstance(request.reply, list), request
            fields.update(field for _, entry in request.reply for field in entry)

        self.run_to_end([read()])
        world.start_again(victim, after_s=0.0)
        if b"rescan" not in fields and not fields.issuperset(names):
            yield f"the expiry of {sorted(set(names) - fields)} was not named while a node was down"
