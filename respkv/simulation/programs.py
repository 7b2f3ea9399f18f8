"""Clients and operators that do one thing after the other, written as generators.

A program yields what it waits for: a number of seconds, the replies on a connection, or the end of other programs.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Generator, Iterator

from respkv.simulation.clients import Reader
from respkv.simulation.cuts import Snapshot
from respkv.simulation.history import Outcome, Request
from respkv.simulation.process import Process
from respkv.simulation.world import World

type Wait = float | Reader | list[Program]
type Program = Generator[Wait]
type Packet = list[list[bytes]]


class Programs:
    """Programs with a common subject, which run beside the load. A subclass lists them, and checks their results."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self.world = world
        self.rng = rng
        self.end = 0.0
        """When the load ends. Programs begin nothing after that, and undo the harm that they have done."""
        self._running_count = 0
        self._login: Packet = []

    def programs(self) -> list[Program]:
        raise NotImplementedError

    def check(self) -> Iterator[str]:
        """Check the healed cluster at rest."""
        return iter(())

    def check_cut(self, snapshot: Snapshot) -> Iterator[str]:
        """Check what a backup or a restore holds."""
        return iter(())

    def log_in_with(self, words: list[bytes]) -> None:
        """Let `connect` and `read_at_rest` send this command first."""
        self._login = [words]

    def start(self, seconds: float) -> None:
        self.end = self.world.schedule.now + seconds
        self._running_count += 1
        self._join(self.programs(), self._on_ended)

    def run_to_end(self, programs: list[Program]) -> None:
        """Let time pass until programs have ended. For use outside the load."""
        ended: list[None] = []
        self._join(programs, lambda: ended.append(None))
        self.world.wait(lambda: "" if ended else "running", math.inf)

    def _on_ended(self) -> None:
        self._running_count -= 1

    def unanswered(self) -> list[str]:
        return [f"the programs of {type(self).__name__} have not ended"] * self._running_count

    @property
    def is_over(self) -> bool:
        return self.world.schedule.now >= self.end

    def pause(self, count: float) -> float:
        """Return a random pause, of such a length that about `count` pauses fit into the load."""
        pause_s = self.rng.expovariate(count / self.world.scenario.load_s)
        return max(min(pause_s, self.end - self.world.schedule.now), 0.0)

    def exposed(self) -> list[Process]:
        """Return the processes that run and may be harmed."""
        spared = self.world.scenario.spared
        return [process for process, _ in self.world.nodes() if not spared or process.region != spared]

    def connect(self, database: int, *, region: str | None = None) -> Generator[Wait, None, Reader | None]:
        """Connect to a random node and select a database. Returns None if that fails."""
        running = [process for process, _ in self.world.nodes() if region in {None, process.region}]
        if not running:
            return None
        reader = Reader(self.world, self.rng.choice(running))
        reader.prefix = self.world.scenario.prefix(database)
        *_, selecting = yield from send(reader, [*self._login, [b"SELECT", b"%d" % database]])
        if selecting.outcome is Outcome.DONE:
            return reader
        reader.close()
        return None

    def call(self, database: int, packet: Packet, *, region: str | None = None) -> Generator[Wait, None, list[Request]]:
        """Send a packet on a new connection. Returns its requests, or an empty list if it could not be sent."""
        reader = yield from self.connect(database, region=region)
        if reader is None:
            return []
        requests = yield from send(reader, packet)
        reader.close()
        return requests

    def read_at_rest(self, database: int, packet: Packet) -> list[object]:
        world = self.world
        reader = Reader(world, self.rng.choice(world.gateways() if world.scenario.regions else world.present))
        for words in self._login:
            reader.ask(words)
        reader.select(database)
        replies = reader.ask(*packet)
        reader.close()
        return replies

    def _join(self, programs: list[Program], then: Callable[[], None]) -> None:
        left = len(programs)

        def on_ended() -> None:
            nonlocal left
            left -= 1
            if not left:
                then()

        for program in programs:
            self._resume(program, on_ended)
        if not programs:
            then()

    def _resume(self, program: Program, then: Callable[[], None]) -> None:
        def go_on() -> None:
            self._resume(program, then)

        match next(program, None):
            case None:
                then()
            case Reader() as reader:
                self._wait_for_replies(reader, go_on)
            case list(programs):
                self._join(programs, go_on)
            case seconds:
                self.world.schedule.after(seconds, go_on)

    def _wait_for_replies(self, reader: Reader, then: Callable[[], None]) -> None:
        last = reader.waiting[-1]

        def look(*_: object) -> None:
            if not reader.waiting:
                reader.on_replies, reader.on_closed = lambda _: None, lambda: None
                then()

        def give_up() -> None:
            if last in reader.waiting:
                self.world.trace.problems.append(f"no answer within {reader.give_up_s} s: {reader.waiting[0]}")
                reader.close()
                look()

        reader.on_replies, reader.on_closed = look, look
        self.world.schedule.after(reader.give_up_s, give_up)


def send(reader: Reader, packet: Packet) -> Generator[Wait, None, list[Request]]:
    """Send a packet, and wait until it is answered or the connection has closed. Returns its requests."""
    if not reader.is_open:
        return []
    reader.send(packet)
    yield reader
    return reader.history.requests[-len(packet) :]
