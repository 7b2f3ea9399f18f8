"""Plays one simulated gray failure under load, and checks how the cluster copes (`simulate.py --gray`).

In a gray failure a node is only half alive: it hangs, is slow, or has a bad disk, link or clock. The other nodes should
declare it *unfit*, and take over the keys that it leads. The checks are:

- Latency: Healthy nodes serve `INCR` and `LPOP` within 1.2 s, and `GET` and `SET` within 0.25 s. A very slow node loses
  its keys within 5 s. A hung disk delays commands by less than 4 s. Between regions, a linearizable command also has
  its usual two round trips. If all clocks are set forward by more than a day, commands may pause for 2.5 s.
- Failure detection: Only the faulty node becomes unfit, or both ends of a faulty link, or any node while all clocks
  change. No node becomes unfit without a fault, while it is busy but sends heartbeats, with a slow disk, between
  regions, or beside an earlier release.
- Diagnosis: All healthy nodes of its region report a problem of the faulty node.
- Results: With strict quorums or a linearizable database, no two clients get the same `INCR` result or element. No lock
  expires early.
- Errors: Healthy nodes return none in a linearizable database. Elsewhere, reads and blocking pops wait for the new
  leader instead of failing. A pipeline of a linearizable database runs once, and in its order.
- Jobs: Each acknowledged push is delivered, still there, or explained by a pop that failed.
- Recovery: The node leads its keys again. Some seeds also wait until the replies that were kept for retries are freed.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from respkv import formats
from respkv.consensus.ledgers import AGE_MAX_S
from respkv.databases import stored
from respkv.engine.retries import WAIT_TIMEOUTS
from respkv.ids import NodeId
from respkv.node.turns import Departures
from respkv.simulation.clients import Reader
from respkv.simulation.gray.gray_faults import GrayFault
from respkv.simulation.gray.gray_probes import Packets, Probe
from respkv.simulation.gray.gray_results import (
    early_errors,
    kept_replies,
    miscounts,
    repeated_results,
    unexplained_jobs,
)
from respkv.simulation.gray.gray_scenario import EARLIER_FORMAT, MEMORY_BYTES, OF_READS, PROMISES
from respkv.simulation.history import Request
from respkv.simulation.process import Process
from respkv.simulation.programs import Packet, Programs
from respkv.simulation.world import World
from respkv.versions.clock import CLOCK_AHEAD_MAX_MS

START_S: Final = 20.0
PLAIN_PAUSE_S: Final = 0.25
LEAP_PAUSE_S: Final = 2.5
USUAL_ROUND_TRIPS: Final = 2
"""What a linearizable command takes between regions without any fault. That time is no part of the failover."""
RETURN_S: Final = 30.0
"""Enough for the probation after two relapses."""
AFTER_RETURN_S: Final = 0.5
DRAIN_S: Final = 5.0
LEDGERS_RATIO: Final = 0.15
"""The share of the seeds that wait until the ledgers are empty."""
TAGS: Final = tuple(b"{%d}" % number for number in range(64))


class GrayRun:
    """Harms a node that leads keys, while clients use these keys through that node and through two healthy ones."""

    def __init__(self, world: World) -> None:
        self._world = world
        scenario = self._scenario = world.scenario
        self._promise = PROMISES[scenario.gray]
        self._rng = random.Random(f"gray run {scenario.seed}")
        assert scenario.linearizable is not None
        self._linearizable, self._available = scenario.linearizable, scenario.databases[0]
        self._near = world.processes_in(scenario.region_of(0))
        self._rng.shuffle(self._near)
        if scenario.has_earlier_release:
            self._near[-1].newest_format = EARLIER_FORMAT
        self._victim, self._peer = self._near[:2]
        self._probes: dict[Probe, float] = {}
        """Each with the longest pause that it may see."""
        self._packets: dict[int, Packets] = {}
        """By database."""
        self._unfit: dict[int, frozenset[NodeId]] = {}
        self._verdicts: dict[int, str] = {}
        """For each node that a healthy one has held for unfit: the first time."""
        self._has_named: set[int] = set()
        self._has_moved: set[int] = set()

    def play(self, beside: Programs) -> Iterator[str]:
        """Yield the violations. The programs `beside` run during the fault."""
        world, schedule = self._world, self._world.schedule
        world.start()
        if obstacle := world.wait(self._why_not_started, START_S):
            yield f"{START_S} s after the start, {obstacle}"
            return
        self._choose_victim()
        if self._scenario.gray in OF_READS and (obstacle := world.wait(self._fill_memory, START_S, step_s=0.2)):
            yield obstacle
        tags = {database: self._choose_tags(database) for database in (self._available, self._linearizable)}
        leaders = self._leaders(self._peer, tags)
        for database, own in tags.items():
            self._packets[database] = Packets(own, self._rng)
            yield from self._start_probes(database, self._packets[database])
        for process in world.processes:
            process.on_turn = partial(self._on_turn, process, process.on_turn)
        beside.start(self._promise.seconds)
        self._hurry()
        schedule.run_until(schedule.now + self._rng.uniform(0.2, 0.4))
        # The fault meets commands in flight.
        self._hurry()
        schedule.run_until(schedule.now + self._rng.uniform(0.0, 0.004))
        fault = GrayFault(world, self._rng, victim=self._victim, peer=self._peer, seconds=self._promise.seconds)
        fault.begin(self._scenario.gray)
        self._hurry()
        world.wait(partial(self._look, tags), self._promise.seconds - 0.15)
        yield from self._check_reaction()
        fault.heal()
        if obstacle := world.wait(partial(self._why_not_back, tags, leaders), RETURN_S):
            yield f"{RETURN_S} s after the fault, {obstacle}"
        schedule.run_until(schedule.now + AFTER_RETURN_S)
        yield from self._check_verdicts()
        yield from self._check_service()
        for probe in self._probes:
            probe.is_stopped = True
        if world.wait(lambda: "waiting" * any(probe.is_waiting for probe in self._probes), DRAIN_S):
            yield f"a client has no reply {DRAIN_S} s after the load"
        yield from self._check_results()
        for database in tags if not self._scenario.has_earlier_release else ():
            yield from self._check_errors(database)
            if violation := world.wait(partial(self._unexplained_jobs, database), RETURN_S, step_s=0.5):
                yield violation
        if self._rng.random() < LEDGERS_RATIO and (
            kept := world.wait(partial(kept_replies, world), AGE_MAX_S + DRAIN_S)
        ):
            yield f"at rest, {kept}"

    def _why_not_started(self) -> str:
        world = self._world
        if not world.is_bootstrapped():
            return "the cluster is not founded"
        for process, node in world.nodes():
            if node.schedule.is_starting or not node.cluster.ring.holders <= node.coordinator.table.usable:
                return f"n{process.index} has no routes"
        return ""

    # --- The keys and their clients.

    def _leader(self, process: Process, database: int, tag: bytes) -> NodeId:
        assert process.node is not None
        return process.node.executor.leader_of(stored(self._scenario.stored_prefix(database), tag))

    def _leaders(self, process: Process, tags: dict[int, list[bytes]]) -> list[NodeId]:
        return [self._leader(process, database, tag) for database, own in tags.items() for tag in own]

    def _choose_victim(self) -> None:
        """Mostly take the leader of linearizable keys. Every node leads some keys of a distributed database."""
        leader = self._leader(self._peer, self._linearizable, TAGS[0])
        if self._rng.random() < 0.8:
            self._near.sort(key=lambda each: each.me != leader or not formats.FAILOVERS.is_in(each.newest_format))
        self._victim, self._peer = self._near[:2]

    def _fill_memory(self) -> str:
        """Write further keys to the victim's partitions, unless it has some only on its disk. Returns nothing then."""
        assert self._victim.node is not None
        if not self._victim.node.store.residency.resident:
            return ""
        for database in (self._available, self._linearizable):
            reader, tag = Reader(self._world, self._peer), self._choose_tags(database)[0]
            reader.select(database)
            keys = [tag + b"filler%d" % self._rng.getrandbits(32) for _ in range(10)]
            reader.ask(*[[b"SET", key, bytes(MEMORY_BYTES // 40)] for key in keys])
            reader.close()
        return f"n{self._victim.index} keeps all its keys in memory"

    def _choose_tags(self, database: int) -> list[bytes]:
        """Return a tag that the victim leads and one that its peer leads, as far as they lead any."""
        led = {self._leader(self._peer, database, tag): tag for tag in TAGS}
        return [led[each.me] for each in (self._victim, self._peer) if each.me in led] or [TAGS[0]]

    def _start_probes(self, database: int, packets: Packets) -> Iterator[str]:
        reader = Reader(self._world, self._peer)
        reader.select(database)
        if failed := [reply for reply in reader.ask(*packets.first()) if not reply or isinstance(reply, Exception)]:
            yield f"before the fault, database {database} replied {failed}"
        reader.close()
        is_cut_off = self._scenario.gray == "split-regions"
        pause_s = PLAIN_PAUSE_S if is_cut_off and database == self._available else self._promise.pause_s
        if database == self._linearizable and self._scenario.regions:
            pause_s += USUAL_ROUND_TRIPS * self._scenario.round_trip_s
        for process in self._near[:3]:
            self._add_probe(process, database, packets.led, pause_s=pause_s)
        if self._scenario.gray.startswith("clock"):
            for process in (self._victim, self._peer):
                self._add_probe(process, database, packets.locks, pause_s=pause_s)
        if self._scenario.gray in OF_READS:
            self._add_probe(self._peer, database, packets.cold, pause_s=pause_s)
        if database == self._available:
            self._add_probe(self._peer, database, packets.plain, pause_s=PLAIN_PAUSE_S)
            self._add_probe(self._rng.choice(self._near[1:3]), database, packets.read, pause_s=pause_s)
        else:
            # It takes several round trips, so the bound for one command does not apply.
            self._add_probe(self._rng.choice(self._near[1:3]), database, packets.pipeline, pause_s=math.inf)
        # Workers wait as long as the list is empty, and a push waits for the offers to a faulty node.
        self._add_probe(self._rng.choice(self._near[:3]), database, packets.push, pause_s=math.inf)
        for process in (self._peer, self._rng.choice(self._near[:3])):
            worker = Probe(self._world, process, self._rng, database=database, packet=packets.pop, think_s=(0.0, 0.1))
            self._probes[worker] = math.inf

    def _add_probe(self, process: Process, database: int, packet: Callable[[], Packet], *, pause_s: float) -> None:
        self._probes[Probe(self._world, process, self._rng, database=database, packet=packet)] = pause_s

    def _hurry(self) -> None:
        for probe in self._probes:
            probe.hurry()

    # --- What the nodes think.

    def _on_turn(self, process: Process, earlier_hook: Callable[[Departures], None], departures: Departures) -> None:
        earlier_hook(departures)
        assert process.node is not None
        unfit, world = process.node.membership.fitness.unfit, self._world
        if unfit == self._unfit.get(process.index, frozenset()):
            return
        self._unfit[process.index] = unfit
        if process in {self._victim, self._peer}:
            self._hurry()
        for node in sorted(unfit) if process is not self._victim else ():
            self._verdicts.setdefault(world.index_of[node], f"for n{process.index} at {world.schedule.now:.2f} s")

    def _healthy(self) -> list[Process]:
        return [process for process in self._near if process is not self._victim]

    def _look(self, tags: dict[int, list[bytes]]) -> str:
        for process in self._healthy():
            assert process.node is not None
            if process.node.membership.fitness.problem_of(self._victim.me) is not None:
                self._has_named.add(process.index)
            if self._victim.me not in self._leaders(process, tags):
                self._has_moved.add(process.index)
        return "the fault lasts"

    def _why_not_back(self, tags: dict[int, list[bytes]], leaders: list[NodeId]) -> str:
        for process in self._near:
            if process.node is None or process.node.schedule.is_starting:
                return f"n{process.index} has not started"
            if process.node.membership.fitness.unfit:
                return f"n{process.index} holds a node for unfit"
            if process.node.membership.fitness.problem_of(self._victim.me) is not None:
                return f"n{process.index} still names a problem of n{self._victim.index}"
            if self._leaders(process, tags) != leaders:
                return f"the former leaders do not lead for n{process.index}"
        return ""

    # --- Checks. Beside an earlier release, only safety and the plain commands are promised.

    def _check_reaction(self) -> Iterator[str]:
        for process in self._healthy() if not self._scenario.has_earlier_release else ():
            if self._promise.is_named and process.index not in self._has_named:
                yield f"n{process.index} has named no problem of n{self._victim.index}"
            if self._promise.moves_keys and process.index not in self._has_moved:
                yield f"n{self._victim.index} has not stopped leading for n{process.index}"

    def _have_all_clocks_leapt(self) -> bool:
        """Return whether all clocks were set further ahead than nodes accept stamps. The manual allows a pause then."""
        return all(process.clock.offset_ms > CLOCK_AHEAD_MAX_MS for process in self._world.processes)

    def _check_verdicts(self) -> Iterator[str]:
        suspects = self._near[: 0 if self._scenario.has_earlier_release else self._promise.suspects]
        if self._have_all_clocks_leapt():
            suspects = self._world.processes
        for index in sorted(self._verdicts.keys() - {process.index for process in suspects}):
            yield f"a false failover: n{index} was unfit {self._verdicts[index]}"

    def _check_service(self) -> Iterator[str]:
        for probe, allowed_s in self._probes.items():
            pause_s, request = probe.longest_pause()
            is_promised = allowed_s == PLAIN_PAUSE_S or not self._scenario.has_earlier_release
            bound_s = LEAP_PAUSE_S if self._have_all_clocks_leapt() else allowed_s
            if is_promised and probe.process is not self._victim and pause_s > bound_s:
                yield f"not served for {pause_s:.2f} s (bound {bound_s:.2f} s), since {request}"

    def _check_results(self) -> Iterator[str]:
        scenario, requests = self._scenario, self._world.history.requests
        for request in requests:
            if request.words[0] == b"SET" and b"NX" in request.words and request.reply == b"OK":
                yield f"a held lock was given to a second client: {request}"
        if not scenario.is_strict or scenario.has_earlier_release:
            requests = [request for request in requests if request.prefix == scenario.prefix(self._linearizable)]
        yield from repeated_results(requests)
        key = self._packets[self._linearizable].own_counter
        yield from miscounts(request for request in self._requests(self._linearizable) if key in request.words)

    def _requests(self, database: int) -> list[Request]:
        prefix = self._scenario.prefix(database)
        return [each for each in self._world.history.requests if each.prefix == prefix and each.words[0] != b"SELECT"]

    def _check_errors(self, database: int) -> Iterator[str]:
        is_linearizable = database == self._linearizable
        if is_linearizable and self._scenario.gray == "split-regions":
            return  # The clients may be without a majority.
        if self._have_all_clocks_leapt():
            return  # Nodes that follow late reset their links. `_check_service` limits how long errors last.
        requests = [request for request in self._requests(database) if request.node != self._victim.index]
        patience_s = WAIT_TIMEOUTS * self._world.settings.request_timeout / 1000
        yield from early_errors(requests, is_linearizable=is_linearizable, patience_s=patience_s)

    def _unexplained_jobs(self, database: int) -> str:
        """Elements may be missing until the former leader has merged its copy with the others."""
        key, reader = self._packets[database].jobs, Reader(self._world, self._peer)
        reader.select(database)
        (left,) = reader.ask([b"LRANGE", key, b"0", b"-1"])
        reader.close()
        if not isinstance(left, list):
            return f"the jobs cannot be read: {left!r}"
        requests = [request for request in self._requests(database) if key in request.words]
        return unexplained_jobs(requests, left, is_linearizable=database == self._linearizable)
