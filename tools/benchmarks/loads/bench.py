"""What all rows share: the options, the servers, and how their processor time is measured."""

from __future__ import annotations

import contextlib
import itertools
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from tools.benchmarks.loads.mixes import DIGESTS, Mix
from tools.benchmarks.replay import CLIENTS, Operation, Replayer, Run, encode
from tools.benchmarks.servers import processor_s, valkey_servers
from tools.cluster.harness import NodeProcess, running_cluster

COPIES = 3
DEPTH = 16
"""Of pipelines."""
QUIET_S = 0.1
QUIET_SHARE = 0.06
"""Servers are quiet if they take less than this share of a core each, for `QUIET_S`."""
SETTLING_S_MAX = 3.0

Result = TypeVar("Result")


@dataclass
class System:
    """The servers of respkv or of Valkey."""

    nodes: Sequence[NodeProcess]
    ports: Sequence[int]
    """Those that clients use."""
    clients: int = CLIENTS
    filling_clients: int = 6
    """Few, so that their buffers do not count as the memory of keys."""
    greeting: Operation = ()
    """What each client sends first."""
    filled: set[object] = field(default_factory=set)
    """The functions `Mix.create` whose keys it has."""

    def processor_s(self) -> float:
        return sum(processor_s(node.pid) for node in self.nodes)

    def play(self, replayer: Replayer, operations: bytes, *, clients: int = 0, depth: int = 1, rate: int = 0) -> Run:
        return replayer.play(
            operations, self.ports, greeting=self.greeting, clients=clients or self.clients, depth=depth, rate=rate
        )

    def wait_quiet(self) -> None:
        """Wait for the work that follows a load, such as that of the slowest replica."""
        for _ in range(round(SETTLING_S_MAX / QUIET_S)):
            before_s = self.processor_s()
            time.sleep(QUIET_S)
            if self.processor_s() - before_s < QUIET_S * QUIET_SHARE * len(self.nodes):
                return


class Cost(NamedTuple):
    """What one operation takes, in microseconds."""

    processor_us: float
    """Of all servers together."""
    elapsed_us: float


class Ratio(NamedTuple):
    """The quotients of some pairs of measurements."""

    median: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.median:.2f} ({self.low:.2f}-{self.high:.2f})"


def ratio(dividends: Iterable[float], divisors: Iterable[float]) -> Ratio:
    quotients = [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]
    return Ratio(statistics.median(quotients), min(quotients), max(quotients))


@dataclass(frozen=True, kw_only=True)
class Bench:
    """The options of a run, and the means to measure."""

    rounds: int
    scale: float
    """Multiplies keys, operations and durations."""
    directives: Sequence[str]
    """For all nodes of respkv."""
    replayer: Replayer
    shared: SharedServers
    folder: Path
    """Where the servers of this row keep their data and logs."""

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    @contextlib.contextmanager
    def respkv(self, *directives: str, count: int = COPIES, entry: Sequence[str] = ()) -> Iterator[System]:
        """Run a fresh cluster. Clients use all its nodes. `entry` starts those of another release."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        with running_cluster(folder, count=count, directives=[*self.directives, *directives], start=False) as cluster:
            for node in cluster.nodes:
                node.entry = entry or node.entry
            cluster.start()
            yield System(cluster.nodes, [node.port for node in cluster.nodes])

    @contextlib.contextmanager
    def valkey(self, *, count: int = COPIES) -> Iterator[System]:
        """Run a fresh primary and its replicas. Clients use the primary."""
        with valkey_servers(Path(tempfile.mkdtemp(dir=self.folder)), count=count) as nodes:
            yield System(nodes, [nodes[0].port])

    def write(self, system: System, operations: Iterable[Operation]) -> None:
        """Send operations that are not measured."""
        system.play(self.replayer, encode(operations), clients=system.filling_clients, depth=DEPTH)
        system.wait_quiet()

    def _keys(self, mix: Mix) -> int:
        return max(mix.keys_min, self.scaled(mix.keys))

    def fill(self, system: System, mix: Mix) -> None:
        """Give a system the scripts, and the keys of a load, unless it has them."""
        if not system.filled:
            self.write(system, [[("SCRIPT", "LOAD", script) for script in DIGESTS]])
        if mix.create and mix.create not in system.filled:
            self.write(system, map(mix.create, range(self._keys(mix))))
        system.filled.add(mix.create)

    def in_turn(self, measurements: Sequence[Callable[[], Result]]) -> list[list[Result]]:
        """Return the results of each measurement in all rounds. Every other round has the reverse order."""
        results: list[list[Result]] = [[] for _ in measurements]
        order = list(zip(measurements, results, strict=True))
        for _ in range(self.rounds):
            for measure, found in order:
                found.append(measure())
            order.reverse()
        return results

    def _rounds(self, mix: Mix, systems: Sequence[System], count: int) -> list[Iterator[bytes]]:
        """Fill the systems, and return the operations of each round for each of them. All get the same."""
        for system in systems:
            self.fill(system, mix)
        endless = mix.endless(self._keys(mix))
        rounds = [encode(itertools.islice(endless, self.scaled(count))) for _ in range(self.rounds)]
        return [iter(rounds) for _ in systems]

    def cost_of_next(self, system: System, rounds: Iterator[bytes], *, depth: int = 1) -> Cost:
        """Play the next round at full speed, and return what an operation costs."""
        before_s, began = system.processor_s(), time.monotonic()
        run = system.play(self.replayer, next(rounds), depth=depth)
        system.wait_quiet()
        used_s, elapsed_s = system.processor_s() - before_s, time.monotonic() - began
        return Cost(1e6 * used_s / run.operations, 1e6 * elapsed_s / run.operations)

    def costs(self, mix: Mix, systems: Sequence[System], *, depth: int = 1) -> list[list[Cost]]:
        """Return what an operation costs each system in each round."""
        pairs = zip(systems, self._rounds(mix, systems, mix.operations), strict=True)
        return self.in_turn([partial(self.cost_of_next, *each, depth=depth) for each in pairs])

    def latencies_s(self, mix: Mix, systems: Sequence[System], *, rate: int, round_s: int) -> list[list[float]]:
        """Return the latencies of each system in all rounds together, at a fixed rate."""

        def measure(system: System, rounds: Iterator[bytes]) -> list[float]:
            return system.play(self.replayer, next(rounds), rate=rate).latencies_s

        rounds = self._rounds(mix, systems, rate * round_s)
        results = self.in_turn([partial(measure, *each) for each in zip(systems, rounds, strict=True)])
        return [list(itertools.chain(*found)) for found in results]


def median_us(costs_us: Iterable[float]) -> str:
    median = statistics.median(costs_us)
    return f"{median:,.0f}" if median >= 100 else f"{median:.1f}"


def processor_us(costs: Iterable[Cost]) -> list[float]:
    return [cost.processor_us for cost in costs]


class SharedServers:
    """Three nodes and Valkey with two replicas, for the rows of `costs`. That saves starts."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._stack = contextlib.ExitStack()
        self._systems: list[System] = []

    @contextlib.contextmanager
    def borrow(self, bench: Bench) -> Iterator[list[System]]:
        """Return respkv and Valkey. A row that fails gets their logs, and the next row gets new servers."""
        try:
            if not self._systems:
                own = replace(bench, folder=self._folder)
                self._systems = [self._stack.enter_context(each) for each in (own.respkv(), own.valkey())]
            yield self._systems
        except BaseException:
            for node in (node for system in self._systems for node in system.nodes):
                shutil.copy(node.log_path, bench.folder)
            self.close()
            raise

    def close(self) -> None:
        self._systems = []
        self._stack.close()
