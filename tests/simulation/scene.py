"""A simulated cluster for tests that run single commands and faults step by step."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from respkv.cluster.published import RELEASE
from respkv.node.node import Node
from respkv.simulation.checks.copies import check_copies, check_replicas
from respkv.simulation.clients import Reader
from respkv.simulation.process import Process
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World


def both_ways(one: int, *others: int) -> list[tuple[int, int]]:
    """Return both directions between a node and others, for `Scene.cut`."""
    return [pair for other in others for pair in ((one, other), (other, one))]


class Scene:
    """A cluster without load, after its start. `regions="eu eu us"` names the region of each node."""

    def __init__(self, *, regions: str = "", **scenario: Any) -> None:
        if regions:
            scenario |= {"regions": tuple(regions.split()), "nodes": len(regions.split())}
        self.world = World(Scenario(seed=scenario.pop("seed", 1), **scenario), keep_trace=True)
        self.world.start()
        if regions:
            # Over a slow link this takes seconds, in which the world looks at rest.
            self.wait_until(
                lambda: (found := self.world.nodes()) and all(node.cluster.is_bootstrapped for _, node in found)
            )
        self.wait_for_rest()
        self.run(2.5)
        self._readers: dict[tuple[int, int], Reader] = {}

    def run(self, seconds: float) -> None:
        self.world.schedule.run_until(self.world.schedule.now + seconds)

    def wait_until(self, condition: Callable[[], object], *, within_s: float = 60.0, step_s: float = 0.5) -> None:
        """Let time pass until a condition holds."""
        end = self.world.schedule.now + within_s
        while not condition():
            assert self.world.schedule.now < end, self.world.unrest()
            self.run(step_s)

    def wait_for_rest(self) -> None:
        self.wait_until(lambda: not self.world.unrest(), step_s=0.05)
        assert self.world.trace.problems == []

    def wait_for_one_config(self) -> None:
        """Wait until gossip has brought all nodes the same shared config. They can be at rest before that."""
        self.wait_until(
            lambda: len({node.cluster.config_hash for _, node in self.world.nodes()}) == 1, within_s=2.0, step_s=0.05
        )

    def process(self, index: int) -> Process:
        return self.world.processes[index]

    def node(self, index: int) -> Node:
        node = self.process(index).node
        assert node is not None
        return node

    def ask(self, index: int, *lines: str) -> list[object]:
        """Send commands to a node in one packet, and wait for the replies."""
        reader = self._readers.get((index, self.process(index).incarnation))
        if reader is None or not reader.is_open:
            # A node that was cut off has closed the connection. As a library does, select the database again.
            selects = [each.words for each in reader.history.requests if each.words[0] == b"SELECT"] if reader else []
            reader = self._readers[index, self.process(index).incarnation] = Reader(self.world, self.process(index))
            if selects:
                reader.ask(selects[-1])
        return reader.ask(*[line.encode().split() for line in lines])

    def send(self, index: int, *lines: str) -> Reader:
        """Send commands on a new connection without waiting."""
        reader = Reader(self.world, self.process(index))
        reader.send([line.encode().split() for line in lines])
        return reader

    def pose_as_earlier_release(self, index: int) -> None:
        """Let a node publish the release 0.7.0. While it is live nobody is unfit, so leaders change only when down."""
        self.node(index).membership.publish(RELEASE, "0.7.0")
        self.run(1.0)

    def cut(self, *pairs: tuple[int, int], breaks: bool = False) -> None:
        self.world.network.cut(list(pairs), breaks=breaks)

    def mend(self, *pairs: tuple[int, int], breaks: bool = False) -> None:
        self.world.network.mend(list(pairs), breaks=breaks)

    def indexes(self, region: str) -> list[int]:
        return [process.index for process in self.world.processes_in(region)]

    def replicas(self, key: str, region: str) -> list[int]:
        """Return the replicas of a key in a region. The first one leads it while it is live."""
        return [process.index for process in self.world.primaries(key.encode(), region=region)]

    def around(self, region: str, other: str | None = None) -> list[tuple[int, int]]:
        """Return both directions between a region and another one, or all others, for `cut`."""
        pairs = self.world.network.wide_pairs
        return pairs(source=region, target=other) + pairs(source=other, target=region)

    def kill_region(self, region: str, *, power_lost: bool = False) -> None:
        for process in self.world.processes_in(region):
            if process.node is not None:
                process.kill(power_lost=power_lost)

    def start_region(self, region: str) -> None:
        """Start the nodes of a region that do not run, also newcomers."""
        for process in self.world.processes_in(region):
            process.start()

    def timed(self, index: int, *lines: str) -> tuple[list[object], float]:
        """Return the replies of `ask`, and how many seconds they took, rounded up to 2 ms."""
        began = self.world.schedule.now
        return self.ask(index, *lines), self.world.schedule.now - began

    def differences(self) -> list[str]:
        """Return which replicas differ."""
        return list(check_replicas(self.world))

    def strays(self) -> list[str]:
        """Return which copies nodes still hold for others."""
        return list(check_copies(self.world))

    def skew(self, index: int, milliseconds: float) -> None:
        self.process(index).clock.offset_ms += milliseconds

    def key_of(self, *, primary: int, without: int | None = None) -> str:
        """Return a key whose first replica in its region is on one node, and that has no replica on another node."""
        for number in range(10_000):
            owners = [process.index for process in self.world.primaries(b"k%d" % number)]
            near = self.replicas(f"k{number}", self.process(primary).region)
            if near[:1] == [primary] and without not in owners:
                return f"k{number}"
        raise AssertionError
