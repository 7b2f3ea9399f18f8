"""Seeds with `--overload`: clients send far more than the cluster can run, perhaps during another fault.

The flood is a closed loop. Each of its connections appends numbers to a list of its own.

Check 1: No command of the flood times out, no client is closed, and no node is declared unfit, and goodput stays
high, unless there is a fault.
Check 2: A command is refused with -BUSY only if the work exceeds what clients wait for. Each list has exactly the
acknowledged numbers, in their order.
Check 3: Quiet clients of another database, and those that send PING, get their replies soon.
Check 4: A command that is still queued when its client gives up never runs. If the hang-up is hidden, it does not run
after a long gap. That counts from when the node reads the command, since it cannot know of an earlier wait.
Check 5: A client that sends and closes at once loses nothing.
Check 6: Once the flood has ended, the lanes disengage.

Further clients end their connections in the middle of a pipeline (see `endings`).
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from respkv.simulation.clients import Reader
from respkv.simulation.endings import Endings
from respkv.simulation.history import Outcome, Request
from respkv.simulation.overload import Overload
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet, Program, Programs, send
from respkv.simulation.scenario import Flood, Scenario
from respkv.simulation.world import World

QUIET, LINEARIZABLE = 3, 2
"""The database of the quiet clients, and a linearizable one."""
FAULTS: Final = ("", "", "", "", "kill", "hang", "restart")
CLIENT_SHARE: Final = 0.1
"""What a command costs its client's node, as a share of what it costs its leader."""
QUIET_S: Final = 0.15
"""The limit of check 3 for nine of ten commands. Their own cost is added, and one window of the flood's commands."""
COMMANDS_COUNT: Final = 1800
"""Under way in a drawn flood. So one takes 2 ms at most, and the smallest window of a node is short, as in reality."""
PATIENT_WORK_S: Final = 1.8
"""If the cluster needs at most this long for the commands under way, no client waits for a long gap."""
BUSY_SHARE_MIN: Final = 0.4
"""Leaders spend at least this share of their time on the flood's commands. The rest goes to messages and disks."""
LONG_GAP_S: Final = 2.5
"""What the manual promises. It is not imported, so that a change of the node's limit fails a seed."""
PATIENCE_S: Final = 60.0
ENDINGS_COUNT: Final = 6


def flood_scenario(flood: Flood, *, seed: int = 1, nodes: int = 3) -> Scenario:
    return Scenario(
        seed=seed,
        nodes=nodes,
        flood=flood,
        faults=(flood.fault,) if flood.fault else (),
        databases=(0, 1, QUIET),
        linearizable=LINEARIZABLE,
        directives={"sloppy-quorum": "no"},
        load_s=flood.work_s + 1.5,
        delay_s=(0.0001, 0.0005),
        look_s=0.01,
    )


def draw_flood(seed: int, *, nodes: int | None = None) -> Scenario:
    rng = random.Random(f"flood scenario {seed}")
    drawn = nodes or rng.choice((1, 3, 3, 3, 5))
    depth, work_s = rng.choice((1, 1, 10, 40)), rng.choice((0.7, 1.4, 3.5))
    database = rng.choice((0, 1, LINEARIZABLE))
    flood = Flood(
        database=database,
        connections=COMMANDS_COUNT // depth,
        depth=depth,
        work_s=work_s,
        is_spread=database == 0 and work_s < 1,
        fault=rng.choice(FAULTS) if drawn >= 3 else "",
    )
    scenario = flood_scenario(flood, seed=seed, nodes=drawn)
    if rng.random() < 0.2:
        scenario = replace(scenario.configured({"maxmemory": "100000"}), memtable_bytes=1 << 14)
    return scenario.configured({"appendfsync": "always"}) if rng.random() < 0.2 else scenario


def play_flood(world: World) -> Iterator[str]:
    """Play such a seed, and return its violations."""
    world.start()
    if unrest := world.wait(lambda: world.unrest() if world.is_bootstrapped() else "starting", PATIENCE_S):
        yield f"not at rest after the start: {unrest}"
        return
    world.schedule.run_until(world.schedule.now + 2.5)
    load = Flooding(world, random.Random(world.rng.random()))
    # After a fault, a later write can be visible without an earlier one.
    count = 0 if load.flood.fault else ENDINGS_COUNT
    endings = Endings(world, databases=[load.flood.database], count=count, is_calm=False)
    endings.prepare()
    for process in world.processes:
        process.set_overload(load.overload)
    for programs in load, endings:
        programs.start(world.scenario.load_s)
    if unrest := world.wait(lambda: "".join(load.unanswered() + endings.unanswered()) or world.unrest(), PATIENCE_S):
        yield f"not at rest after the flood: {unrest}"
        return
    if world.wait(lambda: "engaged" * any(node.lanes.is_engaged for _, node in world.nodes()), PATIENCE_S):
        yield "the lanes stay engaged"
    for process in world.processes:
        process.set_overload(None)
    yield from load.check()
    yield from endings.check()


class Flooding(Programs):
    """The flood, the clients beside it, and the fault."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        assert world.scenario.flood is not None
        self.flood = flood = world.scenario.flood
        leaders_count = len(world.processes) if flood.is_spread else 1
        leader_s = flood.work_s * leaders_count / (flood.connections * flood.depth)
        client_s = leader_s * CLIENT_SHARE
        if len(world.processes) == 1:
            # It runs most commands at once, and not in a batch of its executor.
            client_s = leader_s = leader_s / 2
        self.overload = Overload(share=0.99, gap_s=0.0001, client_s=client_s, leader_s=leader_s)
        self._victim = rng.choice(world.processes) if flood.fault else None
        self._healthy = [process for process in world.processes if process is not self._victim]
        self._numbers = itertools.count()
        self._appends: dict[bytes, list[Request]] = {}
        self._quiet: dict[bytes, list[Request]] = {}
        self._expected: list[tuple[bytes, bytes | None, str]] = []
        """The keys to read at the end, their values, and what another value means."""

    def programs(self) -> list[Program]:
        programs = [self._append(self._healthy[n % len(self._healthy)]) for n in range(self.flood.connections)]
        programs += [self._ask_quietly(words) for words in ([b"PING"], [b"HINCRBY", b"quiet", b"f", b"1"])]
        programs += [self._leave(way) for way in ("at once", "seen", "hidden") for _ in range(4)]
        return [*programs, self._harm()]

    def _new_key(self) -> bytes:
        return (b"key%d" if self.flood.is_spread else b"{hot}%d") % next(self._numbers)

    def _open(self, process: Process, database: int) -> Reader:
        reader = Reader(self.world, process)
        reader.prefix = self.world.scenario.prefix(database)
        reader.send([[b"SELECT", b"%d" % database]])
        return reader

    def _append(self, process: Process) -> Program:
        reader, key = self._open(process, self.flood.database), self._new_key()
        requests = self._appends[key] = []
        is_transaction = self.flood.depth > 1 and self.rng.random() < 0.1
        while not self.is_over and reader.is_open:
            packet: Packet = [[b"RPUSH", key, b"%d" % (len(requests) + n)] for n in range(self.flood.depth)]
            sent = yield from send(reader, [[b"MULTI"], *packet, [b"EXEC"]] if is_transaction else packet)
            requests += [request for request in sent if request.words[0] == b"RPUSH"]
        if not reader.is_open and not self.flood.fault:
            self.world.trace.problems.append(f"a client of the flood was closed: {requests[-1]}")
        reader.close()

    def _ask_quietly(self, words: list[bytes]) -> Program:
        reader = self._open(self.rng.choice(self._healthy), QUIET)
        requests = self._quiet[words[0]] = []
        yield reader
        while not self.is_over and reader.is_open:
            requests += yield from send(reader, [words])
            yield 0.05
        reader.close()

    def _leave(self, way: str) -> Program:
        """Send a write into the flood's lane, and close at once or give up. The hang-up is `seen` or `hidden`."""
        process, key = self.rng.choice(self._healthy), self._new_key()
        reader = self._open(process, self.flood.database)
        yield reader
        yield self.rng.uniform(0.3, 1.0)
        reader.send([[b"INCR", key], *[[b"PING"]] * (self.flood.depth > 1)])
        while way == "hidden" and reader.waiting and reader.is_open and not _has_waited(process, reader, at_least_s=0):
            yield 0.01
        yield {"at once": 0.002, "seen": self.rng.uniform(0.12, 0.3), "hidden": LONG_GAP_S + 0.2}[way]
        if way == "at once" and not self.flood.fault:
            self._expected.append((key, b"1", "a client that closed at once has lost its write"))
        elif way != "at once" and _has_waited(process, reader, at_least_s=0.1):
            self._expected.append((key, None, f"a queued write has run after its client gave up (hang-up {way})"))
        if way != "hidden" and reader.client_id is not None:
            process.end_channel(reader.incarnation, reader.client_id)

    def _harm(self) -> Program:
        victim, seconds = self._victim, self.rng.uniform(0.7, 3.0)
        yield self.rng.uniform(0.2, 1.5)
        if victim is None:
            return
        if self.flood.fault == "hang":
            victim.stop(seconds)
        elif self.flood.fault == "restart":
            victim.terminate(restart_after_s=seconds)
        else:
            victim.kill(power_lost=self.rng.random() < 0.5)
            yield seconds
            victim.start()

    def check(self) -> Iterator[str]:
        self.world.history.requests += itertools.chain(*self._appends.values())  # For the summary of the seed.
        yield from self._check_flood()
        for key, value, meaning in self._expected:
            if (found := self.read_at_rest(self.flood.database, [[b"GET", key]])) != [value]:
                yield f"{meaning}: {key.decode()} is {found}"
        for name, requests in self._quiet.items():
            if not self.flood.fault or name == b"PING":
                yield from self._check_quiet(requests)
        if not self.flood.fault and any(node.membership.fitness.failovers_total for _, node in self.world.nodes()):
            yield "the flood has caused a failover"

    def _check_flood(self) -> Iterator[str]:
        flood = self.flood
        if not flood.fault:
            yield from self._check_replies([*itertools.chain(*self._appends.values())])
        lists = self.read_at_rest(flood.database, [[b"LRANGE", key, b"0", b"-1"] for key in self._appends])
        for (key, requests), found in zip(self._appends.items(), lists, strict=True):
            assert isinstance(found, list), found
            unknown = {each.words[2] for each in requests if each.outcome in {Outcome.OPEN, Outcome.UNKNOWN}}
            done = [each.words[2] for each in requests if each.outcome is Outcome.DONE]
            known = [number for number in found if number not in unknown]
            # A failover of an eventually consistent database can reorder writes.
            if known != done and not (flood.fault and flood.database != LINEARIZABLE and sorted(known) == sorted(done)):
                yield f"{key.decode()} is {found}, but these were acknowledged: {done}"

    def _check_replies(self, requests: list[Request]) -> Iterator[str]:
        flood, done = self.flood, [request for request in requests if request.outcome is Outcome.DONE]
        rate = len(done) / (max(request.replied for request in done) - requests[0].invoked)
        work_s = flood.connections * flood.depth / rate
        if flood.work_s < work_s * BUSY_SHARE_MIN:
            yield f"the cluster has needed {work_s:.1f} s for {flood.work_s} s of work"
        may_refuse = work_s > PATIENT_WORK_S and flood.depth == 1
        for request in requests:
            if request.outcome is not Outcome.DONE and not (may_refuse and str(request.reply).startswith("BUSY")):
                yield f"a command of the flood has failed: {request}"

    def _check_quiet(self, requests: list[Request]) -> Iterator[str]:
        if failed := [request for request in requests if request.outcome is not Outcome.DONE]:
            yield f"a quiet client has failed: {failed[0]}"
            return
        waits = sorted(request.replied - request.invoked for request in requests)
        batch_s = self.overload.leader_s * 16 * len(self.world.processes)
        if (wait_s := waits[math.ceil(len(waits) * 9 / 10) - 1]) > QUIET_S + batch_s:
            yield f"over a tenth of the commands of a quiet client took {wait_s:.2f} s or more: {requests[0]}"


def _has_waited(process: Process, reader: Reader, *, at_least_s: float) -> bool:
    """Return whether the node has read the INCR of a client so long ago, and has not begun it."""
    assert process.node is not None
    session = process.node.clients.get(reader.client_id or 0)
    if session is None or not session.backlog or session.backlog[0][0] != b"INCR":
        return False
    return process.node.coordinator.turn.now - session.last_active >= at_least_s
