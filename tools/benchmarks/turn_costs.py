"""Play the same load for each node on simulated clusters of several sizes, and add up the CPU time of the nodes' turns.

Requests arrive at random times, on average `RATE` a second for each node, without pipelines. A cluster client sends a
request to the leader of its key, and a plain client to any node. The nodes have the default settings (N=3, R=W=2).

Only `Node.turn` is timed, including its periodic work. Sockets, the disk's threads and Python's garbage collector are
left out. The sizes alternate in one process, after a round that warms them up.
"""

from __future__ import annotations

import gc
import itertools
import json
import random
import sys
import time
from collections.abc import Sequence
from typing import Any, cast

from respkv.config.settings import Settings
from respkv.node import turns
from respkv.node.node import Node
from respkv.placement.layout import Layout
from respkv.resp.writer import bulks
from respkv.simulation.process import Process
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World

RATE = 4000
REQUESTS = 2500
"""The requests of one load in a round, on all nodes together. They use as many keys."""
IDLE_S = 1.0
DELAY_S = 0.0002
"""One way between nodes. It is constant, so all links open at once. A late link makes a founder ask all nodes again."""
CONNECTIONS = 16
"""Each node has so many at first. A request that finds them all busy opens another."""
PATIENCE_S = 60.0
COMMANDS = {"SET": (b"s:%d", b"v" * 64), "GET": (b"s:%d",), "INCR": (b"c:%d",)}
CLIENTS = ("cluster", "plain")
Costs = dict[str, dict[int, list[float]]]
"""For each load and size, a figure from each round: microseconds for a request, or percent of a core when idle."""


class TimedNode:
    """Stands between a simulated process and its node, and times the turns."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.cpu_s = 0.0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def turn(self, now: float, wall_ms: int, arrivals: list[turns.Arrival]) -> turns.Departures:
        start = time.thread_time()
        departures = self._node.turn(now, wall_ms, arrivals)
        self.cpu_s += time.thread_time() - start
        return departures


class NoFeedCopy:
    """Replaces the simulator's check of the change feed, which turns the feed on and reads all keys after each turn."""

    def __init__(self, *_: object, **__: object) -> None: ...

    def check(self) -> None: ...


class Pool:
    """The connections to one node. Each has at most one request in flight."""

    def __init__(self, process: Process, replies: list[bytes]) -> None:
        self.process, self.replies = process, replies
        self.free = [Connection(self) for _ in range(CONNECTIONS)]

    def send(self, request: bytes) -> None:
        connection = self.free.pop() if self.free else Connection(self)
        self.process.client_data(self.process.incarnation, connection.client_id, request)


class Connection:
    """The client's side of one connection."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        client_id = pool.process.open_channel(self)
        assert client_id is not None
        self.client_id = client_id

    def receive(self, data: bytes) -> None:
        self._pool.replies.append(data)
        self._pool.free.append(self)

    def hang_up(self, *, process_died: bool = False, power_lost: bool = False) -> None:
        raise RuntimeError(f"a node closed a connection ({process_died=}, {power_lost=})")


class Cluster:
    """A simulated cluster without faults, at rest."""

    def __init__(self, size: int, *, requests: int) -> None:
        scenario = Scenario(seed=1, nodes=size, ring_size=Settings().ring_size, delay_s=(DELAY_S, DELAY_S))
        self._world = world = World(scenario)
        self._rng = random.Random(size)
        self._requests = requests
        for process in world.processes:
            process.start()
        if obstacle := world.wait(lambda: world.unrest() if world.is_bootstrapped() else "not founded", PATIENCE_S):
            raise RuntimeError(f"{size} nodes did not come to rest: {obstacle}")
        self._nodes = [TimedNode(node) for _, node in world.nodes()]
        for process, node in zip(world.processes, self._nodes, strict=True):
            process.node = cast("Node", node)
        self._replies: list[bytes] = []
        self._pools = [Pool(process, self._replies) for process in world.processes]
        self._layout = Layout(scenario.ring_size)
        self._leaders = [self._pools[world.primaries_of(partition)[0].index] for partition in range(scenario.ring_size)]

    def _cpu_s(self) -> float:
        return sum(node.cpu_s for node in self._nodes)

    def idle_percent(self) -> float:
        """Return the share of a core that a node takes without requests, once the work of earlier ones is done."""
        schedule = self._world.schedule
        schedule.run_until(schedule.now + IDLE_S)
        before = self._cpu_s()
        schedule.run_until(schedule.now + IDLE_S)
        return 100 * (self._cpu_s() - before) / IDLE_S / len(self._nodes)

    def request_us(self, command: str, client: str) -> float:
        """Return the CPU time of all nodes for one request."""
        world, rng = self._world, self._rng
        pattern, *values = COMMANDS[command]
        due = world.schedule.now
        for number in range(self._requests):
            key = pattern % number
            due += rng.expovariate(RATE * len(self._nodes))
            pool = self._leaders[self._layout.partition(key)] if client == "cluster" else rng.choice(self._pools)
            world.schedule.at(due, pool.send, bulks([command.encode(), key, *values]))
        self._replies.clear()
        before = self._cpu_s()
        missing = world.wait(lambda: "no reply" * (len(self._replies) < self._requests), PATIENCE_S, step_s=0.0005)
        wrong = [reply for reply in self._replies if reply.startswith((b"-", b"$-1"))]
        if problems := [*filter(None, [missing]), *wrong, *world.trace.problems]:
            raise RuntimeError(f"{command} on {len(self._nodes)} nodes: {problems[0]!r}")
        return 1e6 * (self._cpu_s() - before) / self._requests


def measure(sizes: Sequence[int], *, rounds: int, scale: float) -> Costs:
    """Measure all loads on clusters of these sizes."""
    clusters = {size: Cluster(size, requests=max(1, round(REQUESTS * scale))) for size in sizes}
    costs: Costs = {}
    for _ in range(1 + rounds):
        for client, command, size in itertools.product(CLIENTS, COMMANDS, sizes):
            cost_us = clusters[size].request_us(command, client)
            costs.setdefault(f"{command}, {client}", {}).setdefault(size, []).append(cost_us)
        for size, cluster in clusters.items():
            costs.setdefault("idle", {}).setdefault(size, []).append(cluster.idle_percent())
        gc.collect()
    return {load: {size: found[1:] for size, found in by_size.items()} for load, by_size in costs.items()}


def main() -> None:
    """Read the arguments of `measure` as JSON, and print its result as JSON."""
    # A collection would walk through the objects of all nodes, and be charged to one of them.
    gc.disable()
    vars(sys.modules[Process.__module__])["FeedCopy"] = NoFeedCopy
    print(json.dumps(measure(**json.loads(sys.argv[1]))))
