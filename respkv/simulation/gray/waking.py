"""The clients of a seed with `--waking`, and the checks of what a node does with their commands after a gap.

Check 1: A client that has given up and written through another node keeps the newer value. After a long gap that holds
however it hung up. After a short one it holds if the hang-up was seen, and the command had not begun.
Check 2: A client that sends and closes at once loses nothing in a short gap.
Check 3: A connection that streams writes and reads to one key sees them in order.
Check 4: An idle client is closed only at the affected node, and only after a long gap.

Further clients end their connections in the middle of a pipeline (see `endings`).
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from functools import partial
from typing import Final

from respkv.databases import stored
from respkv.resp.writer import bulks
from respkv.simulation.clients import Reader
from respkv.simulation.endings import Endings
from respkv.simulation.gray.waking_scenario import HARMLESS, LINEARIZABLE, OUTAGES, PAUSES
from respkv.simulation.history import Outcome, Request
from respkv.simulation.network import RESEND_S
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet, Program, Programs, send
from respkv.simulation.world import World

SHORT_S, LONG_S = 0.4, 2.5
"""The limits that the manual promises. They are not imported, so that a change of the node's limits fails a seed."""
ROUND_S: Final = 0.35
"""A gap can seem this much longer, because it counts from the last turn or frame before it."""
BEGIN_S: Final = 0.5
"""The gap begins this long after the clients."""
PATIENCE_S: Final = 60.0
ENDINGS_COUNT: Final = 8
DATABASES: Final = (0, 1, LINEARIZABLE)
PLACES: Final = ("unread", "unaccepted", "backlog", "begun")
"""Where a command is when the gap ends."""
HANG_UPS: Final = ("seen", "late", "hidden")
_SET: Final = b"return redis.call('SET', KEYS[1], ARGV[1])"


def play_waking(world: World, beside: Programs) -> Iterator[str]:
    """Play such a seed, and return its violations. The programs `beside` run during the gap."""
    world.start()
    if unrest := world.wait(lambda: world.unrest() if world.is_bootstrapped() else "starting", PATIENCE_S):
        yield f"not at rest after the start: {unrest}"
        return
    world.schedule.run_until(world.schedule.now + 2.5)
    endings = Endings(world, databases=DATABASES, count=ENDINGS_COUNT, is_calm=False)
    endings.prepare()
    load = Waking(world, random.Random(world.rng.random()))
    load.start(BEGIN_S + world.scenario.load_s + 1.0)
    endings.start(2 * BEGIN_S)
    beside.start(BEGIN_S + world.scenario.load_s)
    if unrest := world.wait(lambda: "".join(load.unanswered() + endings.unanswered()) or world.unrest(), PATIENCE_S):
        yield f"not at rest after the gap: {unrest}"
        return
    yield from load.check()
    yield from endings.check()


class _RawClient:
    """A client that ignores its replies, and whose packets arrive at chosen times."""

    def __init__(self, world: World, process: Process, database: int) -> None:
        self._schedule, self._process = world.schedule, process
        self._connection = process.incarnation, process.open_channel(self)
        self.send([[b"SELECT", b"%d" % database]], at=world.schedule.now)

    def send(self, packet: Packet, *, at: float) -> None:
        self._schedule.at(at, self._process.client_data, *self._connection, b"".join(map(bulks, packet)))

    def close(self, *, at: float) -> None:
        self._schedule.at(at, self._process.end_channel, *self._connection)

    def receive(self, data: bytes) -> None:
        """Ignore a reply."""

    def hang_up(self, *, process_died: bool = False, power_lost: bool = False) -> None:
        """Ignore that the node has closed the connection."""


class Waking(Programs):
    """The gap of one node, and the clients that meet it."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        scenario = world.scenario
        self._gap, seconds = scenario.gap, scenario.load_s
        near = world.processes_in(scenario.region_of(0))
        self._victim = rng.choice(near)
        self._others = [process for process in near if process is not self._victim] or near
        self._begins_at = world.schedule.now + BEGIN_S
        self._ends_at = self._begins_at + seconds
        can_close_all = self._gap not in HARMLESS and scenario.nodes >= 3
        self._must_close_all = can_close_all and seconds >= LONG_S
        # After an outage, the peers stay silent until TCP retransmits.
        self._may_close_all = can_close_all and seconds + RESEND_S[1] * (self._gap in OUTAGES) >= LONG_S - ROUND_S
        self._is_stalled = self._gap in {*PAUSES, "long-turn"}
        self._numbers = itertools.count()
        self._idle = [Reader(world, process) for process in world.processes]
        self._expected: list[tuple[int, list[bytes], bytes | None, str]] = []
        """The reads at the end: the database, the command, its reply, and what another reply means."""

    def programs(self) -> list[Program]:
        programs = [self._lose_touch()]
        for database in DATABASES if self._is_stalled or self._gap in OUTAGES else ():
            for place, hang_up in itertools.product(PLACES, HANG_UPS):
                if self._is_protected(place, hang_up):
                    programs.append(self._give_up(database, place, hang_up))
            if self._gap == "long-turn" or (self._is_stalled and self.world.scenario.load_s < LONG_S - ROUND_S):
                programs += [self._send_and_close(database), self._send_and_close(database)]
            programs.append(self._stream(database, self.rng.choice(self._others)))
            if self._is_stalled:
                programs.append(self._stream(database, self._victim))
        return programs

    def _is_protected(self, place: str, hang_up: str) -> bool:
        if self._gap in OUTAGES and (hang_up == "seen" or place == "unaccepted"):
            return False  # Neither can happen while no packet arrives.
        is_noticed = self._is_stalled and self.world.scenario.load_s >= SHORT_S
        return self._must_close_all or (is_noticed and hang_up == "seen" and place != "begun")

    def check(self) -> Iterator[str]:
        for database, words, value, meaning in self._expected:
            if (found := self.read_at_rest(database, [words])) != [value]:
                yield f"{meaning}: {b' '.join(words).decode()} in database {database} returns {found}"
        for reader in self._idle:
            may_close = self._may_close_all if reader.process is self._victim else self._gap == "dead-peers"
            if not reader.is_open and not may_close:
                yield f"n{reader.process.index} has closed an idle client"

    def _until(self, when: float) -> float:
        return max(when - self.world.schedule.now, 0.0)

    def _lose_touch(self) -> Program:
        world, victim, seconds = self.world, self._victim, self.world.scenario.load_s
        peers = [process for process in world.processes if process is not victim]
        pairs = [pair for peer in peers for pair in ((victim.index, peer.index), (peer.index, victim.index))]
        # The commands that are to have begun arrive at `_begins_at`.
        yield BEGIN_S + (self.rng.uniform(0.0, 0.004) if self._gap in {"pause", "machine-pause"} else -1e-6)
        world.trace.note(f"{self._gap} of n{victim.index}")
        if self._gap in OUTAGES:
            world.network.cut(pairs, breaks=False)
            world.schedule.after(seconds, partial(world.network.mend, pairs, breaks=False))
        if self._gap in {"pause", "machine-pause"}:
            victim.stop(seconds)
        elif self._gap in PAUSES:
            victim.stop_in_next_turn(seconds, is_before_sending=self._gap == "pause-before-sending")
            yield 2e-6
            _RawClient(world, victim, 0)  # It causes a turn, if nothing else does.
        elif self._gap == "long-turn":
            victim.work(seconds, sends_busy=True)
        for peer in peers if self._gap == "dead-peers" else ():
            peer.kill()
            world.schedule.after(seconds, peer.start)
        yield self._until(self.end)

    def _new_key(self, database: int) -> bytes:
        """Return an unused key. In database 0, the affected node leads most of them."""
        assert self._victim.node is not None
        leader_of, prefix = self._victim.node.executor.leader_of, self.world.scenario.stored_prefix(database)
        keys = [b"k%d" % next(self._numbers) for _ in range(3)]
        return max(keys, key=lambda key: leader_of(stored(prefix, key)) == self._victim.me)

    def _draw_write(self, key: bytes) -> tuple[Packet, list[bytes]]:
        """Return commands that write "old" to a key, and the command that reads it."""
        write, read = [b"SET", key, b"old"], [b"GET", key]
        return self.rng.choice(
            (
                ([write], read),
                ([[b"HSET", key, b"f", b"old"]], [b"HGET", key, b"f"]),
                ([[b"EVAL", _SET, b"1", key, b"old"]], read),
                ([[b"MULTI"], [b"GETSET", key, b"older"], [b"GET", key + b"other"], write, [b"EXEC"]], read),
            )
        )

    def _give_up(self, database: int, place: str, hang_up: str) -> Program:
        rng, key, counter = self.rng, self._new_key(database), self._new_key(database)
        packet, read = self._draw_write(key)
        sent_at = self._begins_at + {"backlog": -0.05, "begun": 0.0}.get(place, rng.uniform(0.03, 0.05))
        left_at = self._begins_at + rng.uniform(0.2, min(self.world.scenario.load_s - 0.05, 1.0))
        if place == "begun" and self._gap == "dropped-packets":
            left_at = self._begins_at + LONG_S  # Until then the node still runs the steps of a transaction.
        late_at = self._ends_at + rng.uniform(0.05, 0.5)
        if place == "unaccepted":
            yield self._until(sent_at)
        client, story = _RawClient(self.world, self._victim, database), f"({place}, hang-up {hang_up})"
        if place != "begun":
            packet.append([b"INCR", counter])
            self._expected.append((database, [b"GET", counter], None, f"a stale command has run {story}"))
        if place == "backlog":
            packet.insert(0, [b"BLPOP", b"empty", b"%.2f" % (self.world.scenario.load_s + 0.2)])
        client.send(packet, at=late_at if self._gap in OUTAGES and place == "unread" else sent_at + 1e-7)
        if hang_up != "hidden":
            client.close(at=left_at if hang_up == "seen" else late_at + 1e-6)
        yield self._until(left_at)
        reader = Reader(self.world, rng.choice(self._others))
        write = [b"HSET", key, b"f", b"new"] if read[0] == b"HGET" else [b"SET", key, b"new"]
        *_, request = yield from send(reader, [[b"SELECT", b"%d" % database], write])
        if request.outcome is Outcome.DONE:
            self._expected.append((database, read, b"new", f"a newer write was undone {story}"))

    def _send_and_close(self, database: int) -> Program:
        packet, read = self._draw_write(self._new_key(database))
        sent_at = self.rng.uniform(self._begins_at + 0.03, self._ends_at)
        if self.rng.random() < 0.5:
            yield self._until(sent_at)
        client = _RawClient(self.world, self._victim, database)
        client.send(packet, at=sent_at + 1e-7)
        client.close(at=sent_at + self.rng.uniform(1e-6, 0.05))
        self._expected.append((database, read, b"old", "the write of a client that closed at once is lost"))

    def _stream(self, database: int, process: Process) -> Program:
        """Send growing values of a field, each with a read behind it, and never wait for a reply."""
        key, reader = self._new_key(database), Reader(self.world, process)
        reader.history = self.world.history
        yield from send(reader, [[b"SELECT", b"%d" % database]])
        pairs: list[list[Request]] = []
        while not self.is_over and reader.is_open:
            reader.send([[b"HSET", key, b"f", b"%d" % len(pairs)], [b"HGET", key, b"f"]])
            pairs.append(reader.history.requests[-2:])
            # The commands around both ends of the gap matter most.
            distance_s = min(abs(self.world.schedule.now - edge) for edge in (self._begins_at, self._ends_at))
            yield max(distance_s * self.rng.uniform(0.3, 0.7), 0.002)
        if reader.waiting:
            yield reader
        acknowledged = -1
        for number, (write, read) in enumerate(pairs):
            acknowledged = number if write.outcome is Outcome.DONE else acknowledged
            found = int(read.reply) if isinstance(read.reply, bytes) else -1
            if read.outcome is Outcome.DONE and not acknowledged <= found <= number:
                self.world.trace.problems.append(f"out of order: {write}, and then {read}")
