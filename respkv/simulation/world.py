"""The cluster of a scenario: its processes, network and clocks, and the state of the whole."""

from __future__ import annotations

import math
import random
from collections.abc import Callable

from respkv.cluster.members import MemberState
from respkv.cluster.published import CLEANUP
from respkv.config.founders import MemberAddress
from respkv.config.shared_config import marked_nodes
from respkv.ids import NodeId
from respkv.node.node import Node
from respkv.placement.layout import Layout
from respkv.simulation.features import Effects
from respkv.simulation.history import History
from respkv.simulation.network import Network
from respkv.simulation.process import Process
from respkv.simulation.scenario import JUMP_MS, Scenario
from respkv.simulation.schedule import Schedule, Trace
from respkv.simulation.workload import FIRST_PORT
from respkv.versions.clock import LASTING_S

SKEW_MAX_MS = 2000.0
"""Clocks that are further apart are corrected before the end. Otherwise a run would wait hours for keys to expire."""
SKEW_MENDED_MS = 20.0
EARLY_S = 1.5
"""A mixed seed begins its changes of the ring within this time. So partitions move while its short load lasts, and
often when a long absence begins."""
STEP_S = 0.1
LARGE_CLUSTER = 16
"""No seed draws this many nodes by itself."""
CLIENT_DELAY_S = (0.00005, 0.0004)


def _doubts_clock(node: Node) -> bool:
    return node.clock_watch.wall.ignored_step_ms is not None or node.clock_watch.is_off


class World:
    """The cluster in which a seed is played."""

    def __init__(self, scenario: Scenario, *, keep_trace: bool = False) -> None:
        self.scenario = scenario
        self.schedule = Schedule()
        self.trace = Trace(self.schedule, is_kept=keep_trace)
        self.outcast: tuple[int, float, float] | None = None
        """A node that was removed from the ring while it was cut off: its index, and when that began and ended."""
        self.restarted_at = 0.0
        """When the last node starts again that was crashed during a startup scan, a copy or a cleanup."""
        self.effects = Effects()
        self.rng = random.Random(f"world {scenario.seed}")
        self.settings = scenario.settings()
        addresses = [
            MemberAddress(
                host="127.0.0.1",
                port=FIRST_PORT + index,
                cluster_port=10_000 + FIRST_PORT + index,
                zone=f"z{index % scenario.zones}" if scenario.zones else "",
            )
            for index in range(scenario.nodes)
        ]
        self._founders_count = len(addresses) - scenario.newcomers
        self.network = Network(
            self.schedule,
            random.Random(self.rng.random()),
            delay_s=scenario.delay_s,
            wide_delay_s=(scenario.round_trip_s / 2, (scenario.round_trip_s + scenario.jitter_s) / 2),
            echoes=scenario.echoes,
        )
        self.processes = [
            Process(
                scenario,
                index,
                schedule=self.schedule,
                trace=self.trace,
                network=self.network,
                address=address,
                listed=addresses[: self._founders_count],
                rng=self.rng,
            )
            for index, address in enumerate(addresses)
        ]
        self.network.machines += self.processes
        self.history = History()
        if scenario.cache is not None:
            self.history.allow_eviction(scenario.prefix(scenario.cache))

    def start(self) -> None:
        """Start the founders. In a large cluster they start at once, so that fewer turns are needed."""
        latest_s = 0.0 if self.scenario.nodes >= LARGE_CLUSTER else 0.3
        for process in self.processes[: self._founders_count]:
            self.schedule.after(self.rng.uniform(0.0, latest_s), process.start)

    def grow(self) -> None:
        """Start the other nodes during the load."""
        latest_s = EARLY_S if self.scenario.features else 0.6 * self.scenario.load_s
        for process in self.processes[self._founders_count :]:
            self.schedule.after(self.rng.uniform(0.0, latest_s), process.start)

    def start_again(self, process: Process, *, after_s: float) -> None:
        """End an aimed crash. Such crashes go on after the other faults are healed, so that they meet the repairs."""
        self.restarted_at = max(self.restarted_at, self.schedule.now + after_s)
        self.schedule.after(after_s, process.start)

    @property
    def index_of(self) -> dict[NodeId, int]:
        """The index of each node, and of those that have lost their disks."""
        return {node: process.index for process in self.processes for node in process.ids}

    @property
    def present(self) -> list[Process]:
        """The processes that have been started at least once, and are not lost."""
        return [process for process in self.processes if process.starts and not process.is_lost]

    def processes_in(self, region: str) -> list[Process]:
        return [process for process in self.processes if process.region == region]

    def gateways(self) -> list[Process]:
        """Return a process of each region that holds data."""
        return list({process.region: process for process in reversed(self.primaries_of(0))}.values())

    def client_delay(self) -> float:
        return self.rng.uniform(*CLIENT_DELAY_S)

    def wait(self, find_obstacle: Callable[[], str], seconds: float, *, step_s: float = STEP_S) -> str:
        """Let time pass until `find_obstacle` returns an empty string.

        If that does not happen in time, return its last answer.
        """
        end = self.schedule.now + seconds
        while (obstacle := find_obstacle()) and self.schedule.now < end:
            self.schedule.run_until(self.schedule.now + step_s)
        return obstacle

    def wait_after_healing(self, find_obstacle: Callable[[], str], seconds: float) -> str:
        """Wait like `wait`, but count the time from the end of the last aimed crash, if that is later."""
        obstacle = self.wait(find_obstacle, seconds)
        while obstacle and (left_s := self.restarted_at + seconds - self.schedule.now) > STEP_S:
            obstacle = self.wait(find_obstacle, left_s)
        return obstacle

    def end_slow_reads(self) -> None:
        """Let sections be read without delay, and wait for the turns that still read some.

        Slow reads outlast the other faults, so that they meet the repairs. But the checks at rest accept no timeout,
        and with a cache of one section a single command may take seconds.
        """
        for process in self.processes:
            if process.section_faults is not None and process.section_faults.read_s:
                process.section_faults.read_s = 0.0
                self.schedule.run_until(process.busy_until)

    # --- Clocks.

    def skew_s(self) -> float:
        """Return an upper bound for how far apart two wall clocks have ever been."""
        jumps_ms = JUMP_MS if "clock" in self.scenario.faults else 0.0
        return 2.0 * max(self.scenario.skew_ms, jumps_ms) / 1000.0 + 2 * self.scenario.drift * self.schedule.now

    def skew_now_s(self) -> float:
        clocks = [process.clock.read(self.schedule.now) for process in self.processes]
        return (max(clocks) - min(clocks)) / 1000.0

    def mend_clocks(self) -> None:
        """Correct the clocks if they are far apart."""
        if self.scenario.skew_ms > SKEW_MAX_MS:
            for process in self.processes:
                process.clock.put(self.rng.uniform(-SKEW_MENDED_MS, SKEW_MENDED_MS), now=self.schedule.now)

    def wait_for_clocks(self) -> None:
        """Let the nodes accept their corrected clocks, if they refuse writes until then."""
        if self.scenario.skew_ms > SKEW_MAX_MS and "max-clock-skew" not in self.scenario.directives:
            self.schedule.run_until(self.schedule.now + STEP_S)
            self.wait(lambda: "doubts" * any(_doubts_clock(node) for _, node in self.nodes()), 2 * LASTING_S)

    def last_wall_ms(self) -> int:
        return max(process.clock.read(self.schedule.now) for process in self.processes)

    def furthest_wall_ms(self) -> int:
        """Return a time that no wall clock has shown yet, not even before it was set back."""
        return self.last_wall_ms() + math.ceil(self.skew_s() * 1000)

    # --- The state of the cluster.

    def nodes(self) -> list[tuple[Process, Node]]:
        return [(process, process.node) for process in self.processes if process.node is not None]

    def unrest(self) -> str:
        """Return why the cluster is not at rest, or an empty string."""
        for process in self.present:
            if process.node is None:
                return f"n{process.index} does not run"
        for process, node in self.nodes():
            for other in self.present:
                if other is not process and (
                    other.me not in process.links or node.membership.state_of(other.me) is not MemberState.UP
                ):
                    return f"n{process.index} holds n{other.index} for {node.membership.state_of(other.me).value}"
                if other is not process and node.live.lacks_data(other.me):
                    return f"n{process.index} has not heard that n{other.index} is complete"
            if unfit := node.membership.fitness.unfit & {other.me for other in self.present}:
                return f"n{process.index} holds n{self.index_of[min(unfit)]} for unfit"
            if node.rebuild.lacks_data or marked_nodes(node.cluster.config) & node.cluster.members:
                return f"n{process.index} rebuilds, or knows of one that is to"
            if _doubts_clock(node):
                return f"n{process.index} does not believe its wall clock yet"
            if reason := self._why_ring_changes(node):
                return f"n{process.index} {reason}"
            if node.cluster.ring.is_due:
                return f"n{process.index} expects partitions to move"
        return next(filter(None, (self._unfinished(process, node) for process, node in self.nodes())), "")

    def _unfinished(self, process: Process, node: Node) -> str:
        """Return what a node still has to do, or an empty string."""
        if node.hints.rows:
            owners = {f"n{self.index_of[owner]}": len(rows) for owner, rows in node.hints.rows.items()}
            return f"n{process.index} holds hints for {owners}"
        if node.coordinator.in_flight_count() or node.load_queue.keys or node.operations.running_count:
            return f"n{process.index} has requests in flight"
        if node.membership.application_value(process.me, CLEANUP) != f"{node.cluster.ring.epoch}.0":
            return f"n{process.index} may have copies that belong to others"
        if node.store.trees.spoilt or node.store.residency.unread:
            return f"n{process.index} still counts its keys, after a start or a flush"
        return ""

    def _why_ring_changes(self, node: Node) -> str:
        ring = node.cluster.ring
        # The nodes of a lost region may stay in the list of members. A replaced node has to be forgotten.
        recovered = {process.me for process in self.processes if process.is_lost and self.scenario.lost} - ring.active
        if lost := node.cluster.members - {process.me for process in self.present} - recovered:
            return f"has not replaced {min(lost)[:8]}, which lost its disk"
        return "sees partitions move" if ring.stage or not node.ring_changes.has_wanted_counts(ring) else ""

    def is_bootstrapped(self) -> bool:
        """Return whether all founders run, are members and can reach each other."""
        is_started = len(self.present) == self._founders_count and self.is_connected()
        return is_started and all(process.me in node.cluster.members for process, node in self.nodes())

    def is_connected(self) -> bool:
        """Return whether every node runs and can reach every other one."""
        return all(
            process.node is not None and len(process.node.live.usable()) == len(self.present)
            for process in self.present
        )

    def is_whole(self) -> bool:
        """Return whether every node runs, is a member, and has all its data."""
        return all(
            process.node is not None
            and not process.node.rebuild.lacks_data
            and not self._why_ring_changes(process.node)
            for process in self.present
        )

    def wipes(self) -> list[tuple[float, int]]:
        """Return when processes lost or gave up their data, in order."""
        return sorted((when, process.index) for process in self.processes for when in process.wipes)

    def scripts_between(self, start: float, end: float) -> float:
        """Return for how long scripts have run in threads in an interval, added up."""
        threads = (thread for process in self.processes for thread in process.threads)
        return sum(max(0.0, min(end, until) - max(start, since)) for since, until in threads)

    def primaries(self, key: bytes, *, region: str | None = None) -> list[Process]:
        """Return the processes that hold a key, in the order of its preference list: all, or those of one region."""
        found = self.primaries_of(Layout(self.scenario.ring_size).partition(key))
        return [process for process in found if region in {None, process.region}]

    def primaries_of(self, partition: int) -> list[Process]:
        """Return them by the newest ring of a running node, or none while all nodes are down."""
        ring = max((node.cluster.ring for _, node in self.nodes()), key=lambda ring: ring.epoch, default=None)
        index_of = self.index_of
        return [] if ring is None else [self.processes[index_of[node]] for node in ring.placements[partition].stored]
