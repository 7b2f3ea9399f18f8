"""Seeds with `--pipelines`: random pipelines in one scope, checked against program order while nodes pause briefly.

Each client is the only writer of its keys, so no plain SET races with another write. It numbers its writes, and each
write stores its number. So a value tells how far its writer has got.

Check 1: A client reads from its own keys exactly what it has last sent to them.
Check 2: Once a client has seen write n of another one, its later reads show all earlier writes of that client. With
more than three nodes this is checked only if reads ask all replicas: a read repair may copy a later write first.
Check 3: A counter that all clients increment under WATCH loses no increment.
Check 4: Every command is answered, and none with an error.

Further clients end their connections in the middle of a pipeline (see `endings`).
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator
from typing import Final

from respkv.simulation.clients import Reader
from respkv.simulation.endings import Endings
from respkv.simulation.features import Feature
from respkv.simulation.history import Request
from respkv.simulation.long_scripts import prolonged
from respkv.simulation.programs import Packet, Program, Programs, Wait
from respkv.simulation.scenario import BUSY_TURN_S, TURN_S, Scenario
from respkv.simulation.world import World

PAUSE_S: Final = 0.04
PATIENCE_S: Final = 30.0
"""A command may wait for several long scripts."""
ENDINGS_COUNT: Final = 12
PIPELINE_LEN_MAX: Final = 8
MIX_LEN_MAX: Final = 40
"""Longer pipelines of GET and SET go to the leader (see `node.clients.mixes`)."""
STRINGS: Final = (b"a", b"b")
COUNTER: Final = b"counter"
HASH: Final = b"hash"
NAMES: Final = (*STRINGS, COUNTER, HASH)
_CALL: Final = b"return redis.call(unpack(ARGV))"


def draw_pipelines(seed: int, *, nodes: int | None = None) -> Scenario:
    rng = random.Random(f"pipelines scenario {seed}")
    drawn = rng.choice((3, 3, 5))
    directives = {"request-timeout": "10000", "lua-time-limit": "10000", "sloppy-quorum": "no"}
    has_cold_keys, has_long_scripts = rng.random() < 0.3, rng.random() < 0.4
    if has_cold_keys:
        directives["maxmemory"] = "500"
    if rng.random() < 0.6 and (nodes or drawn) > 3:
        directives["read-quorum"] = "all"
    return Scenario(
        seed=seed,
        nodes=nodes or drawn,
        has_pipelines=True,
        narrow_lanes=random.Random(f"narrow lanes {seed}").random() < 0.3,
        databases=(rng.choice((0, 1)),),
        features=frozenset([Feature.LONG_SCRIPTS] if has_long_scripts else []),
        directives=directives,
        turn_s=rng.choice((TURN_S, BUSY_TURN_S)),
        read_s=(0.0001, 0.03),
        memtable_bytes=500 if has_cold_keys else 1 << 26,
        clients=4,
        load_s=3.0 if has_long_scripts or has_cold_keys else 1.2,
        think_s=0.02,
    )


def play_pipelines(world: World) -> Iterator[str]:
    """Play such a seed, and return its violations."""
    world.start()
    if unrest := world.wait(lambda: world.unrest() if world.is_bootstrapped() else "starting", PATIENCE_S):
        yield f"not at rest after the start: {unrest}"
        return
    world.schedule.run_until(world.schedule.now + 2.5)
    load = Pipelines(world, random.Random(world.rng.random()))
    endings = Endings(world, databases=world.scenario.databases, count=ENDINGS_COUNT, is_calm=True)
    endings.prepare()
    for programs in load, endings:
        programs.start(world.scenario.load_s)
    world.wait(lambda: "".join(load.unanswered() + endings.unanswered()), 2 * PATIENCE_S)
    for programs in load, endings:
        yield from programs.unanswered() or programs.check()


class Pipelines(Programs):
    """The clients and the pauses."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        scenario = world.scenario
        (self._database,) = scenario.databases
        self._tag = b"" if self._database else b"{t}"
        self._watched = rng.choice((self._tag, b"")) + b"watched"
        self._watch_ratio = rng.choice((0.1, 0.1, 0.8))
        self._increments_count = self._last_writer = 0
        self._checks_others = scenario.nodes <= 3 or scenario.directives.get("read-quorum") == "all"
        self._writes: list[list[bytes]] = [[] for _ in range(scenario.clients)]
        """For each client, the names that it has written, in order. The first write has the number 1."""

    def programs(self) -> list[Program]:
        return [self._pause_nodes(), *map(self._client, range(len(self._writes)))]

    def check(self) -> Iterator[str]:
        (total,) = self.read_at_rest(self._database, [[b"HGET", self._watched, b"f"]])
        if _number(total) != self._increments_count:
            yield f"{self._increments_count} increments under WATCH succeeded, but the counter is {total!r}"

    def _pause_nodes(self) -> Program:
        while not self.is_over:
            self.rng.choice(self.world.processes).stop(self.rng.uniform(0.0, PAUSE_S))
            yield self.rng.uniform(0.0, 2 * PAUSE_S)

    def _client(self, me: int) -> Program:
        reader = yield from self.connect(self._database)
        assert reader is not None
        reader.history, reader.give_up_s = self.world.history, PATIENCE_S
        seen = [0] * len(self._writes)
        while not self.is_over and reader.is_open:
            is_increment = self.rng.random() < self._watch_ratio
            yield from self._increment(reader) if is_increment else self._pipeline(reader, me, seen)
            yield self.rng.expovariate(1 / self.world.scenario.think_s)
        reader.close()

    def _increment(self, reader: Reader) -> Program:
        key = self._watched
        *_, value = yield from self._exchange(reader, [[b"WATCH", key], [b"HGET", key, b"f"]])
        write = [b"HSET", key, b"f", b"%d" % (_number(value.reply) + 1)]
        *_, result = yield from self._exchange(reader, [[b"MULTI"], write, [b"EXEC"]])
        self._increments_count += isinstance(result.reply, list)

    def _pipeline(self, reader: Reader, me: int, seen: list[int]) -> Program:
        """Send a pipeline and check its reads. `seen` has the last write of each client that this one has seen."""
        rng = self.rng
        is_plain, write_ratio = rng.random() < 0.4, rng.choice((0.0, 0.0, 0.0, 0.5, 1.0))
        other = self._last_writer if rng.random() < 0.7 else rng.randrange(len(seen))
        # Reading the latest writes backwards shows best whether one has overtaken another.
        latest = list(dict.fromkeys(reversed(self._writes[other][-PIPELINE_LEN_MAX:]))) if not write_ratio else []
        packet: Packet = []
        reads: list[tuple[int, int, bytes, int]] = []
        for _ in range(rng.randint(2, MIX_LEN_MAX if is_plain and write_ratio == 0.5 else PIPELINE_LEN_MAX)):
            name, owner = rng.choice(STRINGS if is_plain else NAMES), rng.choice((me, other, other))
            if latest:
                name, owner = latest.pop(0), other
            if rng.random() < write_ratio:
                words = self._write(me, name, is_plain=is_plain)
            else:
                reads.append((len(packet), owner, name, len(self._writes[me])))
                words = self._read(owner, name, is_plain=is_plain)
            packet.append(words if is_plain else self._maybe_in_script(words))
        requests = yield from self._exchange(reader, packet)
        for place, owner, name, sent_count in reads:
            found = _number(requests[place].reply)
            due = self._value(owner, name, after=sent_count if owner == me else seen[owner])
            if found != due if owner == me else found < due and self._checks_others:
                lines = "".join(f"\n{request}" for request in requests)
                self.world.trace.problems.append(f"out of order: command {place + 1} read {found}, not {due}:{lines}")
            seen[owner] = max(seen[owner], found)

    def _exchange(self, reader: Reader, packet: Packet) -> Generator[Wait, None, list[Request]]:
        """Send commands, sometimes in two parts with a delay between them, and return their answered requests."""
        cut = self.rng.randrange(len(packet)) if self.rng.random() < 0.4 else 0
        requests: list[Request] = []
        if cut:
            reader.send(packet[:cut])
            requests += reader.history.requests[-cut:]
            yield self.rng.uniform(0.0, 0.004)
        reader.send(packet[cut:])
        requests += reader.history.requests[cut - len(packet) :]
        yield reader
        failed = [request for request in requests if isinstance(request.reply, Exception)]
        self.world.trace.problems += [f"an error although nothing has failed: {request}" for request in failed]
        if not reader.is_open:
            self.world.trace.problems.append(f"the connection was closed: {requests[-1]}")
        return requests

    def _key(self, owner: int, name: bytes) -> bytes:
        return b"%b%b%d" % (self._tag, name, owner)

    def _value(self, owner: int, name: bytes, *, after: int) -> int:
        """Return the value of a key after so many writes of its owner."""
        names = self._writes[owner][:after]
        return max((number for number, each in enumerate(names, 1) if each == name), default=0)

    def _write(self, me: int, name: bytes, *, is_plain: bool) -> list[bytes]:
        key, names = self._key(me, name), self._writes[me]
        before = self._value(me, name, after=len(names))
        names.append(name)
        self._last_writer = me
        value = b"%d" % len(names)
        if name == COUNTER:
            return [b"INCRBY", key, b"%d" % (len(names) - before)]
        if name == HASH:
            return [b"HSET", key, b"f", value]
        if is_plain or self.rng.random() < 0.5:
            return [b"SET", key, value]
        return self.rng.choice(([b"GETSET", key, value], [b"MSET", key, value], [b"SET", key, value, b"EX", b"999"]))

    def _read(self, owner: int, name: bytes, *, is_plain: bool) -> list[bytes]:
        key = self._key(owner, name)
        if name == HASH:
            return [b"HGET", key, b"f"]
        return [b"GET" if is_plain or self.rng.random() < 0.8 else b"MGET", key]

    def _maybe_in_script(self, words: list[bytes]) -> list[bytes]:
        rng = self.rng
        if rng.random() >= 0.12:
            return words
        is_long = Feature.LONG_SCRIPTS in self.world.scenario.features and rng.random() < 0.3
        declared = rng.choice((words[1], self._tag + b"other"))
        return [b"EVAL", prolonged(_CALL, rng) if is_long else _CALL, b"1", declared, *words]


def _number(reply: object) -> int:
    """Return the number in the reply to a read, or 0 if it has none."""
    value = reply[0] if isinstance(reply, list) else reply
    return int(value) if isinstance(value, bytes) else 0
