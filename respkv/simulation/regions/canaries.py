"""Keys that are written once and never changed, so that their copies can be counted in the stores of all regions.

These *canaries* check the promises of replication between regions. They are written during the load, and the checks
look at which nodes have each one, and when.

Rule 1: at a reply, W nodes of the own region have the write, and so have W nodes of as many regions as were asked for.
`WAIT` reports no more copies than there are.
Rule 2: while a region lacks an acknowledged write, the lag to it is at least the age of that write.
Rule 3: a client that waits for a list in a healthy region gets its element as soon as that region has it.
Rule 4: only the region in which a write was made sends it to the others.
Rule 5: a new node answers no read before its region has the key.
Rule 6: in the end every acknowledged write is there, unless all nodes that had to have it were lost.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import msgspec

from respkv.simulation.checks.copies import held_record, newest_record
from respkv.simulation.checks.promises import is_excused
from respkv.simulation.clients import Reader
from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.network import Machine
from respkv.simulation.process import Process
from respkv.simulation.regions.region_promises import note_spreading, passage_s, written_regions
from respkv.simulation.world import World
from respkv.versions.records import holds_value

COUNT = 5
"""Canaries in each load."""
WRITES = (b"SET %b 1", b"SET %b 1", b"INCR %b", b"SADD %b 1", b"RPUSH %b 1")
FIRST_KEY = b"wfirst"
WAIT_MS = b"700"
BLOCK_S = b"5"
LOOK_S = 0.2
WAKING_S = 1.0
"""A leader that has just started first collects the waits that are older than itself."""
LAG_ERROR_S = 0.05


@dataclass(slots=True, eq=False)
class _Canary:
    """One key, and the request that writes it."""

    key: bytes
    """The stored name."""
    writer: Reader
    write: Request
    incarnations: dict[Process, int]
    """The incarnation of each process when the write was sent. A stopped process has the number of its next one."""
    waiter: Reader | None = None
    is_waited_for: bool = False
    """Whether WAIT has said that another region has it."""

    def chosen_regions(self) -> str | None:
        """Return for how many regions its connection has asked, if it has, and with success."""
        first = self.writer.history.requests[0]
        return first.words[-1].decode() if first is not self.write and first.outcome is Outcome.DONE else None


def _lag_s(process: Process, region: str, *, now: float) -> float:
    """Return the most that a node would report as its lag to a region if a client asked now.

    Outside a turn, the clock of a node still shows the time of its last turn. An idle node has few turns.
    """
    assert process.node is not None
    coordinator = process.node.coordinator
    idle_s = now + process.monotonic_offset - coordinator.turn.now
    return coordinator.relay.lags().get(region, 0.0) + idle_s


class Canaries:
    """Writes canaries during the load, and watches how they spread."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        self._canaries: list[_Canary] = []
        self._problems = world.trace.problems

    def start(self, seconds: float) -> None:
        if not self._world.scenario.flushes and self._world.scenario.cache != 0:
            for _ in range(COUNT):
                self._world.schedule.after(self._rng.uniform(0.0, seconds), self._write)

    def precede_newcomers(self) -> None:
        """Write a key while all is well, and read it through the last node until that has joined and returns it."""
        world = self._world
        if Reader(world, world.processes[0]).ask([b"SET", FIRST_KEY, b"1"]) == [b"OK"]:
            world.schedule.run_until(world.schedule.now + passage_s(world.scenario))
            self._read_first(None)

    def _read_first(self, reader: Reader | None) -> None:
        world, newcomer = self._world, self._world.processes[-1]
        last = None if reader is None else reader.history.requests[-1]
        if last is not None and last.outcome is Outcome.DONE:
            if last.reply is None:
                self._problems.append(f"a new node does not find a key that is older than itself: {last}")
            return
        if newcomer.node is not None and (reader is None or not reader.is_alive):
            reader = Reader(world, newcomer)
        if reader is not None and reader.is_alive and not reader.waiting:
            reader.send([[b"GET", FIRST_KEY]])
        world.schedule.after(LOOK_S, self._read_first, reader)

    def _write(self) -> None:
        world, rng = self._world, self._rng
        running = [process for process, _ in world.nodes()]
        if not running:
            return
        key, process = b"w%d" % len(self._canaries), rng.choice(running)
        words = (rng.choice(WRITES) % key).split()
        regions = rng.choice((None, None, None, "2", "all"))
        wanted = b"%d" % (world.settings.replication_factor * rng.randint(1, 2))
        before = [[b"RESPKV", b"QUORUM", b"REGIONS", regions.encode()]] if regions else []
        after = [[b"WAIT", wanted, WAIT_MS]] if not regions and rng.random() < 0.5 else []
        writer = Reader(world, process)
        writer.send([*before, words, *after])
        incarnations = {each: each.incarnation + (each.node is None) for each in world.processes}
        write = writer.history.requests[len(before)]
        canary = _Canary(write.stored(key), writer, write, incarnations)
        writer.on_replies = partial(self._on_replies, canary)
        self._canaries.append(canary)
        far = [each for each in running if each.region != process.region and self._is_healthy(each.region)]
        if words[0] == b"RPUSH" and far and world.settings.write_regions == "1":
            canary.waiter = Reader(world, rng.choice(far))
            canary.waiter.send([[b"BRPOP", key, BLOCK_S]])

    def _is_healthy(self, region: str) -> bool:
        return self._world.scenario.within(region).is_healthy

    def _on_replies(self, canary: _Canary, answered: list[Request]) -> None:
        write = canary.write
        for request in answered if write.outcome is Outcome.DONE else ():
            if request is write:
                self._problems += self._check_reply(canary)
                self._watch(canary, arrived_at=NEVER)
            elif isinstance(request.reply, int):
                self._problems += self._check_wait(canary, request.reply + 1)
        if not canary.writer.waiting:
            canary.writer.close()

    def _has_died(self, canary: _Canary, process: Process) -> bool:
        """Return whether a machine has lost a process since a canary was sent."""
        return process.incarnation + (process.node is None) > canary.incarnations[process]

    def _count_copies(self, canary: _Canary) -> Counter[str]:
        """Return how many nodes of each region have a canary, or may have had it when they died."""
        return Counter(
            process.region
            for process in self._world.processes
            if self._has_died(canary, process) or (process.node is not None and held_record(process, canary.key))
        )

    def _check_reply(self, canary: _Canary) -> Iterator[str]:
        scenario, counts = self._world.scenario, self._count_copies(canary)
        having = {region for region, count in counts.items() if count >= scenario.within(region).least_w}
        regions_count = written_regions(scenario, canary.chosen_regions())
        if canary.write.region not in having or len(having) < regions_count:
            wanted = f"W copies in {regions_count} regions"
            yield f"a write was acknowledged with {dict(counts)} instead of {wanted}: {canary.write}"

    def _check_wait(self, canary: _Canary, reported: int) -> Iterator[str]:
        counts = self._count_copies(canary)
        canary.is_waited_for = reported > len(self._world.processes_in(canary.write.region))
        if reported > counts.total():
            yield f"WAIT reported {reported} copies, but there are {dict(counts)}: {canary.write}"

    def _watch(self, canary: _Canary, *, arrived_at: float) -> None:
        """Look at an acknowledged canary again and again, until all regions have it and nobody waits for it."""
        world, waiter = self._world, canary.waiter
        counts = self._count_copies(canary)
        lacking = sorted({process.region for process in world.present} - counts.keys())
        problems = [problem for region in lacking for problem in self._check_lag(canary, region)]
        is_awaited = waiter is not None and bool(waiter.waiting)
        if waiter is not None and is_awaited:
            leader = world.primaries(canary.key, region=waiter.process.region)[0]
            arrived_at = min(arrived_at, world.schedule.now) if held_record(leader, canary.key) else NEVER
            if world.schedule.now > arrived_at + WAKING_S:
                problems.append(f"n{leader.index} has {canary.key!r}, but a client still waits: {waiter.waiting[0]}")
        self._problems += problems
        if (lacking or is_awaited) and not problems:
            world.schedule.after(LOOK_S, partial(self._watch, canary, arrived_at=arrived_at))

    def _check_lag(self, canary: _Canary, region: str) -> Iterator[str]:
        world, write = self._world, canary.write
        now, near = world.schedule.now, world.processes_in(write.region)
        if world.scenario.moves or world.scenario.factors or world.wipes():
            return
        if any(self._has_died(canary, each) or each.stopped_between(write.invoked, now) for each in near):
            return
        lags = [_lag_s(each, region, now=now) for each in near if each.node is not None]
        if max(lags) < now - write.replied - LAG_ERROR_S:
            yield f"at {now:.3f} s the lag to {region} is {max(lags):.3f} s, although it lacks {write}"

    def on_relayed(self, source: Machine, body: bytes) -> None:
        """Look at a write that a node sends to another region."""
        keys = msgspec.msgpack.decode(body)[::2]
        self._problems += [
            f"n{source.index} sends a write of another region on: {canary.write}"
            for canary in self._canaries
            if canary.key in keys and canary.waiter is None and canary.write.region != source.region
        ]

    def unanswered(self) -> list[str]:
        writers = [canary.writer for canary in self._canaries if canary.writer.is_alive]
        return [f"never answered: {request}" for writer in writers for request in writer.waiting]

    def check(self) -> Iterator[str]:
        """Check the canaries in a cluster at rest."""
        world = self._world
        note_spreading(world, [canary.write for canary in self._canaries])
        for canary in self._canaries:
            write, record = canary.write, newest_record(world, canary.key)
            write.is_mirrored |= canary.is_waited_for or canary.chosen_regions() is not None
            is_popped = canary.waiter is not None and canary.waiter.replies != [None]
            if write.outcome is Outcome.REFUSED and record:
                yield f"a refused write is there: {write}"
            elif write.outcome is Outcome.DONE and not (holds_value(record) or is_popped or is_excused(world, write)):
                yield f"an acknowledged write is lost: {write}"
