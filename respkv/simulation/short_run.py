"""The course of a regional or mixed seed: load and faults, an operator, and the wait until all copies are equal.

If the scenario reaps, most keys are then removed, and the clients pause until the first tombstone is reaped. A second
load begins in that moment, so that it meets the reapers.

In a mixed seed, all hints must have arrived 10 seconds after all nodes are back.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from respkv.engine.plans.script import RESERVED_S
from respkv.repair.reaping.tombstones import REAP, SETTLE, plan
from respkv.simulation.backups.backups import Backups
from respkv.simulation.checks import copies
from respkv.simulation.clients import GIVE_UP_S, Client, Connection, Reader, unanswered
from respkv.simulation.faults import Faults
from respkv.simulation.features import Feature
from respkv.simulation.linearizable.linearizable_load import LinearizableLoad
from respkv.simulation.mixed.absences import Absence
from respkv.simulation.mixed.documents import Documents
from respkv.simulation.mixed.edits import Edits
from respkv.simulation.mixed.encounters import Encounters
from respkv.simulation.mixed.expiring_sets import ExpiringSets
from respkv.simulation.mixed.filters import Filters
from respkv.simulation.mixed.followers import Follower
from respkv.simulation.mixed.intersections import Intersections
from respkv.simulation.mixed.ledgers import Ledgers
from respkv.simulation.mixed.observer import Observer
from respkv.simulation.mixed.operators import Operator
from respkv.simulation.mixed.orderly_changes import OrderlyChanges
from respkv.simulation.mixed.range_removals import RangeRemovals
from respkv.simulation.mixed.replacements import Replacement
from respkv.simulation.mixed.stock import Stock
from respkv.simulation.mixed.subscribers import Subscribers
from respkv.simulation.mixed.top_keys import TopKeys
from respkv.simulation.mixed.trimmed_sets import TrimmedSets
from respkv.simulation.mixed.unique_keys import SPARE_DATABASE, UniqueKeys
from respkv.simulation.network import Link
from respkv.simulation.process import Process
from respkv.simulation.programs import Programs
from respkv.simulation.regions.canaries import Canaries
from respkv.simulation.regions.region_promises import LOCAL_KINDS, Comparisons, check_local_service, note_spreading
from respkv.simulation.search.search_walks import Walks
from respkv.simulation.search.searches import Searches
from respkv.simulation.small_steps import has_small_reads
from respkv.simulation.workload import Workload
from respkv.simulation.world import STEP_S, World
from respkv.transport import frames

START_S = 20.0
REST_S = 120.0
SYNC_ROUND_TRIPS = 4
"""The sync of a large collection asks the peer to take it, and the peer asks for its versions and for two ranges."""
HINTS_S = 10.0
EQUAL_S = 30.0
"""How long anti-entropy may take once the cluster is at rest."""
EQUAL_STEP_S = 0.5
REAPING_S = 40.0
REAPING_STEP_S = 0.04
CROWD = 3
"""The second load has this many times the clients of the first, for `SECOND_LOAD_RATIO` of its time."""
SECOND_LOAD_RATIO = 0.2
OPERATOR_S = 0.5
HEALED_S_MAX = 2.0
"""The clients go on for a fifth of the load after the healing, but no longer than this."""


class ShortRun:
    """Plays a scenario with regions, or with mixed features. The methods that check yield violations."""

    def __init__(
        self,
        world: World,
        linearizable: LinearizableLoad | None,
        backups: Backups,
        encounters: Encounters,
        *,
        mortal: Programs,
    ) -> None:
        self._world = world
        self._encounters = encounters
        self._stock = Stock(world, encounters)
        self._linearizable = linearizable
        self._rng = random.Random(f"region run {world.scenario.seed}")
        self._workload = Workload(self._fork(), world.scenario)
        self._canaries = Canaries(world, self._fork())
        self._beside: list[Canaries | Programs] = (
            [self._canaries] if world.scenario.regions and not world.scenario.shards else []
        )
        """What runs beside the workload."""
        self._searches = Searches(world)
        if Feature.INDEXES in world.scenario.features:
            self._beside += [self._searches, Walks(world, self._searches.stories)]
        self._follower, self._sets = Follower(world), ExpiringSets(world)
        self._beside += [self._follower, self._stock]
        if world.scenario.features:
            self._beside.append(OrderlyChanges(world, random.Random(f"orderly {world.scenario.seed}")))
            self._beside.append(Replacement(world, random.Random(f"replacement {world.scenario.seed}")))
            subscribers = Subscribers(world, self._fork())
            self._beside += [kind(world, self._fork()) for kind in (Ledgers, Absence, Operator, Edits, Observer)]
            self._beside += [subscribers, UniqueKeys(world, self._fork(), subscribers)]
            self._beside += [Filters(world), Documents(world), TopKeys(world), RangeRemovals(world)]
            self._beside += [TrimmedSets(world), Intersections(world)]
        self._beside += [self._sets, mortal]
        self._backups = backups
        self._beside.append(backups)
        world.network.on_wide_frame = self._on_wide_frame
        self._comparisons = Comparisons(world)

    def _on_wide_frame(self, link: Link, frame: bytes) -> None:
        for kind, _, body in frames.messages(frame):
            if kind == frames.RELAY:
                self._world.effects.note(Feature.REGIONS, self._world.schedule.now)
                self._canaries.on_relayed(link.source, body)
            elif kind in LOCAL_KINDS and not self._may_span_regions(self._world.processes[link.source.index]):
                ends = f"n{link.source.index} asks n{link.target.index}"
                self._world.trace.problems.append(f"{ends}, in another region, for a quorum: {kind} {body[:60]!r}")

    def _may_span_regions(self, process: Process) -> bool:
        """The quorums of a linearizable database do. The last check of any mixed seed makes an empty one so."""
        if self._linearizable is not None or Feature.KIND_CHANGE in self._world.scenario.features:
            return True
        return process.node is not None and SPARE_DATABASE in process.node.cluster.ring.linearizable

    def _fork(self) -> random.Random:
        return random.Random(self._rng.random())

    def play(self) -> str:
        """Play until the cluster is healed and at rest. Return what has prevented that, or an empty string."""
        world, scenario = self._world, self._world.scenario
        world.start()
        if obstacle := world.wait(self._why_not_started, START_S):
            return f"{START_S} s after the start, {obstacle}"
        if (
            scenario.newcomers
            and not scenario.flushes
            and not scenario.loses_power
            and scenario.cache != 0
            and not scenario.shards
        ):
            self._canaries.precede_newcomers()
        if obstacle := self._stock.prepare() or self._searches.prepare():
            return f"before the first fault, {obstacle}"
        self._encounters.aims = scenario.aims_crashes
        world.grow()
        if scenario.leaving or scenario.lost:
            world.schedule.after(self._rng.uniform(0.2, 0.8) * scenario.load_s, self._remove_region)
        obstacle = self._load(scenario.clients, scenario.load_s)
        if scenario.reaps:
            self._remove_keys()
        obstacle = obstacle or self._rest()
        if scenario.reaps and not obstacle:
            obstacle = (
                self._wait_for_reaping()
                or self._load(CROWD * scenario.clients, SECOND_LOAD_RATIO * scenario.load_s)
                or self._rest()
            )
        note_spreading(world, world.history.requests)
        return obstacle

    def check(self) -> Iterator[str]:
        """Check what regions promise, and what ran beside the workload. The last of these checks changes the ring."""
        if self._world.scenario.regions:
            yield from check_local_service(self._world, self._comparisons)
        for each in self._beside:
            if isinstance(each, Programs):
                yield from (violation for cut in self._backups.snapshots for violation in each.check_cut(cut))
            yield from each.check()

    def check_expiries(self) -> Iterator[str]:
        """Let new keys expire in the cluster that the seed has left. It is no longer at rest afterwards."""
        if Feature.CHANGE_STREAMS in self._world.scenario.features or self._world.scenario.members_expire:
            yield from self._sets.check_signal()
            yield from self._follower.check_outage()

    def _why_not_started(self) -> str:
        world = self._world
        if not world.is_bootstrapped():
            return "the cluster is not founded"
        starting = (
            process
            for process, node in world.nodes()
            if node.schedule.is_starting or not node.cluster.ring.holders <= node.coordinator.table.usable
        )
        return next((f"n{process.index} has no routes" for process in starting), "")

    def _load(self, clients_count: int, seconds: float) -> str:
        world, regions = self._world, list(dict.fromkeys(self._world.scenario.regions or [""]))
        clients = [
            Client(world, self._workload, self._fork(), number=number, region=regions[number % len(regions)])
            for number in range(clients_count)
        ]
        faults = Faults(world, self._fork())
        for client in clients:
            client.start()
        if self._linearizable:
            self._linearizable.start()
        faults.start()
        for each in self._beside:
            each.start(seconds)
        world.schedule.run_until(world.schedule.now + seconds)
        world.trace.note("healing")
        faults.end()
        world.schedule.run_until(world.schedule.now + min(seconds / 5, HEALED_S_MAX))
        for client in clients:
            client.stop()
        if self._linearizable:
            # A handshake that began on a jammed wide link lasts for seconds after the healing.
            world.wait(lambda: "" if world.is_connected() else "connecting", START_S)
            world.trace.problems += self._linearizable.finish()
        world.trace.note("the load ends")

        def waiting() -> str:
            others = [text for each in self._beside for text in each.unanswered()]
            return next(iter(unanswered(clients) + others), "")

        return world.wait(waiting, GIVE_UP_S)

    def _remove_region(self, former: Reader | None = None) -> None:
        """Lose the region if it is to be lost, and repeat the operator's command until the ring has followed it."""
        world, scenario = self._world, self._world.scenario
        removed = world.processes_in(scenario.leaving or scenario.lost)
        for process in removed if scenario.lost else ():
            process.lose()
        if self._is_region_removed():
            return
        reader = former
        # Proposals outbid each other for ever if a new one begins in each round trip.
        is_waiting = former is not None and former.is_alive and former.waiting
        if not is_waiting and (staying := [process for process, _ in world.nodes() if process not in removed]):
            if former is not None:
                former.close()
            reader = Reader(world, self._rng.choice(staying))
            name = removed[0].region.encode()
            recovery = [[b"RESPKV", b"RECOVER", b"WITHOUT", name], [b"RESPKV", b"FORGET", name]]
            reader.send(recovery if scenario.lost else [[b"RESPKV", b"LEAVE", name]])
        world.schedule.after(OPERATOR_S, self._remove_region, reader)

    def _is_region_removed(self) -> bool:
        """Return whether some node knows that the region leaves, or is forgotten. True if none is to be removed."""
        scenario = self._world.scenario
        return any(
            not any(
                member.region == scenario.lost or (member.region == scenario.leaving and member.weight)
                for member in node.cluster.ring.members
            )
            for _, node in self._world.nodes()
        )

    def _unrest(self) -> str:
        return self._world.unrest() if self._is_region_removed() else "the region cannot be removed"

    def _rest(self) -> str:
        """Wait until the cluster is at rest, all copies are equal, and no key is about to expire."""
        world = self._world
        if world.scenario.features and (late := self._wait_for_hints()):
            return late
        if unrest := world.wait_after_healing(self._unrest, REST_S):
            return f"not at rest {REST_S} s after everything was healed: {unrest}"
        self._encounters.aims = False
        # The keys of a long script whose client has lost its leader stay reserved for a while.
        world.wait(
            lambda: "reserved" * any(node.executor.reservations.reserved for _, node in world.nodes()), RESERVED_S
        )
        world.schedule.run_until(world.schedule.now + copies.last_expiry_s(world))
        left = world.wait(self._why_not_equal, EQUAL_S, step_s=EQUAL_STEP_S)
        if left and not any(copies.check_replicas(world)):
            # With many far nodes, one of them nearly always compares its trees. Coarse steps miss the moments between.
            left = world.wait(self._why_not_equal, EQUAL_S)
        return f"{EQUAL_S} s after the cluster came to rest, {left}" if left else ""

    def _wait_for_hints(self) -> str:
        """The few hints of a run have to arrive soon after all nodes are connected and have their data."""
        world = self._world
        if world.wait_after_healing(lambda: "" if world.is_connected() and world.is_whole() else "waiting", REST_S):
            return f"not at rest {REST_S} s after everything was healed: {world.unrest()}"
        return check_hints_arrive(world)

    def _why_not_equal(self) -> str:
        return self._unrest() or next(copies.check_replicas(self._world), "")

    def _remove_keys(self) -> None:
        world, rng = self._world, self._rng
        if running := [process for process, _ in world.nodes()]:
            Connection(world, rng.choice(running), world.history, rng).send(self._workload.removals())

    def _wait_for_reaping(self) -> str:
        """Wait until the first tombstone is reaped. If there is none, until a record is settled."""
        world = self._world
        records = {key: copies.newest_record(world, key) for key in copies.all_keys(world)}
        plans = {key: plan(record, wall_ms=world.last_wall_ms()) for key, record in records.items() if record}
        wanted = REAP if REAP in plans.values() else SETTLE
        due = [(each, key) for key, decided in plans.items() if decided == wanted for each in world.primaries(key)]
        held = [copies.held_record(process, key) for process, key in due]

        def is_unchanged() -> bool:
            return all(copies.held_record(*place) == record for place, record in zip(due, held, strict=True))

        if due and world.wait(lambda: "none" * is_unchanged(), REAPING_S, step_s=REAPING_STEP_S):
            return f"{REAPING_S} s after the cluster came to rest, none of {sorted(plans)} is reaped or settled"
        return ""


def check_hints_arrive(world: World) -> str:
    """Wait for the delivery of all hints, and return a violation if that takes too long.

    Disks stall even after the healing. Above `maxmemory`, a node takes no repair until its freeze has ended, which then
    takes seconds. That time does not count. With `SMALL_READS` a batch has a single hint, so each one may take a round
    trip between regions, or several for a large collection.
    """
    schedule, counted_s = world.schedule, 0.0
    if world.scenario.regions and has_small_reads(world.scenario):
        batches_count = max((len(keys) for _, node in world.nodes() for keys in node.hints.rows.values()), default=0)
        round_trips = 1 if world.scenario.paging is None else SYNC_ROUND_TRIPS
        counted_s -= batches_count * round_trips * world.scenario.round_trip_s
    end = schedule.now + REST_S
    while held := " ".join(f"n{process.index}" for process, node in world.nodes() if node.hints.rows):
        if counted_s >= HINTS_S or schedule.now >= end:
            return f"{HINTS_S} s after all nodes were back, {held} still had hints"
        if not any(process.disk.stall_ratio and not node.local.has_room() for process, node in world.nodes()):
            counted_s += STEP_S
        schedule.run_until(schedule.now + STEP_S)
    return ""
