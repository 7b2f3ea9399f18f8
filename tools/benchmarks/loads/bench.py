"""What all rows share: the options, the servers, and how their processor time is measured.

The cost of an operation is the CPU time of all server processes, including the kernel's part and the work that follows
the load. Two systems get the same requests in pairs of rounds, and take turns at being first. An error reply fails its
row. An empty reply fails it too, because a miss is too cheap.
"""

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
from typing import NamedTuple

from tools.benchmarks.loads.dialogues import Dialogue, connected
from tools.benchmarks.loads.mixes import DIGESTS, Mix
from tools.benchmarks.replay import CLIENTS, Operation, Replayer, Run, encode
from tools.benchmarks.servers import processor_s, valkey_servers
from tools.cluster.harness import NodeProcess, running_cluster
from tools.cluster.wire import errors_in

COPIES = 3
DEPTH = 16
"""Of pipelines."""
QUIET_S = 0.1
QUIET_SHARE = 0.06
"""Servers are quiet if they take less than this share of a core each, for `QUIET_S`."""
SETTLING_S_MAX = 3.0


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
    adapt: Callable[[Operation], Operation] = list
    """Changes each measured operation of a `Mix` for this system."""
    filled: set[object] = field(default_factory=set)
    """The functions `Mix.create` whose keys it has, and "scripts" once it has those."""

    def by_process_s(self) -> list[float]:
        return [processor_s(node.pid) for node in self.nodes]

    def processor_s(self) -> float:
        return sum(self.by_process_s())

    def cost_of(self, play: Callable[[], int]) -> Cost:
        """Call a function that returns its number of operations, and return what one of them costs."""
        before_s, began = self.by_process_s(), time.monotonic()
        count = play()
        self.wait_quiet()
        used_us = [1e6 * (now_s - then_s) / count for now_s, then_s in zip(self.by_process_s(), before_s, strict=True)]
        return Cost(sum(used_us), 1e6 * (time.monotonic() - began) / count, used_us)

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


def baseline_entry(checkout: Path | None) -> list[str]:
    """Return how its nodes start. Compiled code belongs to an environment, so they run in their own."""
    return ["env", "-C", str(checkout), ".venv/bin/python", "-m", "respkv", "server"]


class Cost(NamedTuple):
    """What one operation takes, in microseconds."""

    processor_us: float
    """Of all servers together."""
    elapsed_us: float
    by_process_us: list[float]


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
    length: float = 1
    """Multiplies only the operations of a round."""
    directives: Sequence[str]
    """For all nodes of respkv."""
    baseline: Path | None = None
    """Another checkout of respkv to compare with."""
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
    def baseline_beside(self, ours: System) -> Iterator[System]:
        """Run a fresh cluster of the baseline. Both must be compiled, or neither."""
        with self.respkv(entry=baseline_entry(self.baseline)) as earlier:
            own_code, baseline_code = (each.nodes[0].info("respkv")["respkv_code"] for each in (ours, earlier))
            if own_code != baseline_code:
                raise RuntimeError(f"this release runs {own_code} code, and the baseline {baseline_code} code")
            yield earlier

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
        if "scripts" not in system.filled:
            self.write(system, [[("SCRIPT", "LOAD", script) for script in DIGESTS]])
        if mix.create and mix.create not in system.filled:
            self.write(system, map(mix.create, range(self._keys(mix))))
        system.filled.update(("scripts", mix.create))

    def in_turn[Result](self, measurements: Sequence[Callable[[], Result]]) -> list[list[Result]]:
        """Return the results of each measurement in all rounds. Every other round has the reverse order."""
        results: list[list[Result]] = [[] for _ in measurements]
        order = list(zip(measurements, results, strict=True))
        for _ in range(self.rounds):
            for measure, found in order:
                found.append(measure())
            order.reverse()
        return results

    def _round_len(self, count: int) -> int:
        return max(1, round(count * self.scale * self.length))

    def _operations(self, mix: Mix, count: int) -> list[list[Operation]]:
        """Return the operations of each round. They are the same in each call."""
        endless = mix.endless(self._keys(mix))
        return [list(itertools.islice(endless, self._round_len(count))) for _ in range(self.rounds)]

    def _rounds(self, mix: Mix, systems: Sequence[System], count: int) -> list[Iterator[bytes]]:
        """Fill the systems, and return the operations of each round for each of them. All get the same."""
        for system in systems:
            self.fill(system, mix)
        rounds, adapters = self._operations(mix, count), {system.adapt for system in systems}
        encoded = {adapt: [encode(map(adapt, each)) for each in rounds] for adapt in adapters}
        return [iter(encoded[system.adapt]) for system in systems]

    def cost_of_next(self, system: System, rounds: Iterator[bytes], *, depth: int = 1) -> Cost:
        """Play the next round at full speed, and return what an operation costs."""
        return system.cost_of(lambda: system.play(self.replayer, next(rounds), depth=depth).operations)

    def costs(self, mix: Mix, systems: Sequence[System], *, depth: int = 0) -> list[list[Cost]]:
        """Return what an operation costs each system in each round. `depth` replaces that of the load."""
        pairs = zip(systems, self._rounds(mix, systems, mix.operations), strict=True)
        found = self.in_turn([partial(self.cost_of_next, *each, depth=depth or mix.depth) for each in pairs])
        if mix.check:
            sent = list(itertools.chain(*self._operations(mix, mix.operations)))
            for system in systems:
                with system.nodes[0].connect() as wire:
                    mix.check(wire, sent)
        return found

    def dialogue_costs(self, load: Dialogue, systems: Sequence[System]) -> list[list[Cost]]:
        """Like `costs`. Opening and closing the connections does not count."""
        keys = self.scaled(load.keys)

        def measure(system: System) -> Cost:
            with connected(load.begin(self._round_len(load.operations), keys), system.ports) as play:
                system.wait_quiet()
                return system.cost_of(play)

        for system in systems:
            if load.create and load.create not in system.filled:
                with system.nodes[0].connect() as wire:
                    errors = errors_in(wire.ask_all([each for number in range(keys) for each in load.create(number)]))
                assert not errors, errors[0]
                system.filled.add(load.create)
        return self.in_turn([partial(measure, system) for system in systems])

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
    """Three nodes, Valkey with two replicas and the baseline, for the rows of one table. That saves starts."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._stack = contextlib.ExitStack()
        self._systems: list[System] = []
        self.measured: dict[str, list[list[float]]] = {}
        """By the title of a load, the microseconds of each system in each round."""

    @contextlib.contextmanager
    def borrow(self, bench: Bench) -> Iterator[list[System]]:
        """Return respkv, Valkey and the baseline, if there is one.

        A row that fails gets their logs, and the next row gets new servers.
        """
        try:
            if not self._systems:
                own = replace(bench, folder=self._folder)
                self._systems = [self._stack.enter_context(each) for each in (own.respkv(), own.valkey())]
                if bench.baseline:
                    self._systems.append(self._stack.enter_context(own.baseline_beside(self._systems[0])))
            yield self._systems
        except BaseException:
            for node in (node for system in self._systems for node in system.nodes):
                shutil.copy(node.log_path, bench.folder)
            self.close()
            raise

    def close(self) -> None:
        self._systems = []
        self._stack.close()
