"""The *stock*: keys that are written before the first fault, never change, and take twice `maxmemory`, if set.

So records leave memory, and startup scans, copies and cleanups have rows to work on. Clients read and count these keys,
most often through a node that scans.

Rule 1: a read returns the value or an error. Only a fallback of a sloppy quorum may say that the key is missing.
Rule 2: DBSIZE counts the stock, and RANDOMKEY finds a key, unless they fail.
Rule 3: a node that has held the stock all along never reports its database as empty, neither in INFO nor in gossip.
Rule 4: what needs an empty database or node is refused: a change of `dbN-consistency`, and CLUSTER RESET.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Final

from respkv.cluster import published
from respkv.databases import stored
from respkv.moments.notes import is_note
from respkv.simulation.checks.copies import held_record
from respkv.simulation.clients import Reader
from respkv.simulation.disk import Disk
from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome, Request
from respkv.simulation.mixed.encounters import Encounters
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet, Program, Programs, send
from respkv.simulation.world import World

KEYS: Final = tuple(b"S%d" % number for number in range(24))
"""The names are in no family of other clients (see `history`)."""
STOCKING_S: Final = 10.0
QUESTIONS: Final = 6
"""About this many packets fit into the load, besides those to nodes that scan."""
LOOK_S: Final = 0.1


def _has_unsynced(disk: Disk) -> bool:
    """Notes for the archive do not count. An idle node logs one each second, which may always follow its sync."""
    return not all(is_note(kind, body) for kind, body in disk.log[max(disk.synced - disk.log_start, 0) :])


class Stock(Programs):
    """Writes, reads and counts the stock."""

    def __init__(self, world: World, encounters: Encounters) -> None:
        super().__init__(world, random.Random(f"stock {world.scenario.seed}"))
        self._encounters = encounters
        scenario = world.scenario
        self._own = scenario.stocked or 0
        """The database that has nothing but stock."""
        self._databases = [
            each for each in (0, self._own) if self._own and each not in {scenario.cache, scenario.emptied}
        ]
        self._holders: list[Process] = []
        """The processes that have always held the stock of that database."""
        self._requests: list[Request] = []

    def _value(self, key: bytes) -> bytes:
        return key.ljust(2 * self.world.settings.memory_budget // (len(KEYS) * len(self._databases)), b".")

    def prepare(self) -> str:
        """Write the stock, and wait until no power cut can lose it. Return what has prevented that."""
        world = self.world
        for database in self._databases:
            reader = Reader(world, world.processes[0])
            reader.select(database)
            replies = reader.ask(*([b"SET", key, self._value(key)] for key in KEYS))
            reader.close()
            if failed := [reply for reply in replies if reply != b"OK"]:
                return f"the stock cannot be written: {failed[0]!r}"
        obstacle = world.wait(self._why_not_safe, STOCKING_S)
        self._holders = world.primaries(self._own_key()) if self._databases else []
        return obstacle

    def _own_key(self) -> bytes:
        return stored(self.world.scenario.prefix(self._own), KEYS[0])

    def _why_not_safe(self) -> str:
        world = self.world
        for key in (
            stored(world.scenario.stored_prefix(database), key) for database in self._databases for key in KEYS
        ):
            for process in world.primaries(key):
                if not held_record(process, key) or _has_unsynced(process.disk):
                    return f"n{process.index} has not synced {key!r}"
        return ""

    def programs(self) -> list[Program]:
        return [self._ask_anybody(), self._ask_surveyors(), self._watch_gossip()] if self._databases else []

    def _ask_anybody(self) -> Program:
        while (yield self.pause(QUESTIONS)) is None and not self.is_over:
            if running := self.world.nodes():
                yield from self._ask(self.rng.choice(running)[0])

    def _ask_surveyors(self) -> Program:
        while (yield LOOK_S) is None and not self.is_over:
            if scanning := [process for process, node in self.world.nodes() if node.store.residency.unread]:
                yield from self._ask(self.rng.choice(scanning))

    def _questions(self, database: int) -> list[Packet]:
        scenario = self.world.scenario
        questions = [[[b"DBSIZE"]], [[b"RANDOMKEY"]], [[b"GET", key] for key in self.rng.sample(KEYS, 6)]]
        if database == self._own:
            questions.append([[b"INFO", b"keyspace"]])
            if Feature.KIND_CHANGE in scenario.features:
                questions.append([[b"CONFIG", b"SET", b"db%d-consistency" % database, b"linearizable"]])
        elif scenario.nodes == 1:
            questions.append([[b"CLUSTER", b"RESET"]])
        return questions

    def _ask(self, process: Process) -> Program:
        database, reader = self.rng.choice(self._databases), Reader(self.world, process)
        packet = self.rng.choice(self._questions(database))
        selected = yield from send(reader, [[b"SELECT", b"%d" % database]])
        if selected and selected[0].outcome is Outcome.DONE:
            for request in (yield from send(reader, packet)):
                self._requests.append(request)
                if request.outcome is Outcome.DONE and not self._is_right(request, database, process):
                    self.world.trace.problems.append(f"the stock of database {database} is overlooked: {request}")
        reader.close()

    def _is_right(self, request: Request, database: int, process: Process) -> bool:
        scenario, reply = self.world.scenario, request.reply
        match request.words:
            case [b"GET", key]:
                may_miss = bool(scenario.faults) and not scenario.is_strict and database != scenario.linearizable
                return reply == self._value(key) or (reply is None and may_miss)
            case [b"DBSIZE"]:
                return reply == len(KEYS) or (database == 0 and isinstance(reply, int) and reply > len(KEYS))
            case [b"RANDOMKEY"]:
                return reply in KEYS or (database == 0 and reply is not None)
            case [b"INFO", _]:
                return process not in self._present_holders() or f"db{database}:keys=" in str(reply)
            case _:
                return False

    def _present_holders(self) -> list[Process]:
        """Return the holders that run. One that has lost or cleaned up some of the stock is none any more."""
        keys = [stored(self.world.scenario.prefix(self._own), key) for key in KEYS]
        self._holders = [
            process
            for process in self._holders
            if not process.wipes and (process.node is None or all(held_record(process, key) for key in keys))
        ]
        return [process for process in self._holders if process.node is not None]

    def _watch_gossip(self) -> Program:
        """A node publishes its sizes when it starts, and then once a second."""
        while (yield LOOK_S) is None and not self.is_over:
            for process, node in self.world.nodes():
                if node.store.residency.unread and process.incarnation > 1 and process in self._present_holders():
                    for name in (published.KEYS, published.SIZES[self._own]):
                        value = node.membership.application_value(process.me, name)
                        is_published = node.membership.application_value(process.me, published.KEYS) is not None
                        if is_published and str(value or 0).partition(",")[0] == "0":
                            self.world.trace.problems.append(f"n{process.index} has stock, but its {name} is {value}")

    def check(self) -> Iterator[str]:
        yield from self._encounters.check_loading(self._requests)
        for database in self._databases:
            size, *values = self.read_at_rest(database, [[b"DBSIZE"], *([b"GET", key] for key in KEYS)])
            if lost := [key for key, value in zip(KEYS, values, strict=True) if value != self._value(key)]:
                yield f"the stock of database {database} lacks {lost} at rest"
            if database == self._own and size != len(KEYS):
                yield f"DBSIZE of the stock is {size!r} at rest, and not {len(KEYS)}"
