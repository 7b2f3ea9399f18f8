"""Runs the servers of the sweep, and measures the CPU time of a case on them.

Twelve clients on all nodes send one call each, and wait. A round has 48 calls, or fewer if they are slow, and a figure
is the median of five rounds. Unmeasured commands before and after a round keep the keys at their size. Work that comes
much later, such as writing tables, is not counted. The client is in Python, because some calls need an earlier reply.
"""

from __future__ import annotations

import contextlib
import itertools
import shutil
import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.benchmarks.loads.bench import COPIES, System
from tools.benchmarks.servers import valkey_servers
from tools.benchmarks.sweep.calls import Case, Clients
from tools.cluster.harness import Cluster, running_cluster

CLIENTS = 12
CALLS_MAX = 4 * CLIENTS
"""Of a round. Each call may add an element, so more would distort the smaller size."""
ROUND_S = 0.15
"""Slow cases get fewer calls, so that a round takes about this much CPU time, with `before` and `after`."""
PATIENT = ("--request-timeout", "10000")
"""A slow command should get a figure, not a timeout."""
SETTLE_S = 0.003
SETTLE_STEPS_MAX = 100
QUIET_SHARE = 0.2
"""Servers are quiet if together they take less than this share of a core for `SETTLE_S`."""


class Costs(NamedTuple):
    """The CPU time of one call, in microseconds."""

    respkv_us: float
    valkey_us: float

    @property
    def ratio(self) -> float:
        return self.valkey_us / self.respkv_us


class Side(NamedTuple):
    """One system with its clients."""

    system: System
    clients: Clients

    def settled_s(self) -> float:
        """Wait for the slowest replica, and return the CPU time of all processes."""
        used_s = self.system.processor_s()
        for _ in range(SETTLE_STEPS_MAX):
            time.sleep(SETTLE_S)
            before_s, used_s = used_s, self.system.processor_s()
            if used_s - before_s < SETTLE_S * QUIET_SHARE:
                break
        return used_s

    def warm_up(self, case: Case) -> int:
        """Write the keys of a case and call it twice. Return how many calls fit into a round."""
        if self.clients.write_keys(case):
            self.system.wait_quiet()
        times_s = []
        for _ in range(2):
            before_s = self.system.processor_s()
            for operations in self.clients.prepare(case, 1):
                self.clients.send(operations)
            times_s.append(self.system.processor_s() - before_s)
        return max(1, round(ROUND_S / max(min(times_s), ROUND_S / CALLS_MAX)))

    def cost_us(self, case: Case, calls: int) -> float:
        """Play a round, and return the CPU time of one call."""
        measured, after = self.clients.prepare(case, calls)
        before_s = self.settled_s()
        self.clients.send(measured, may_be_empty=case.may_be_empty)
        used_s = self.settled_s() - before_s
        self.clients.send(after)
        return 1e6 * used_s / calls


def _tags(cluster: Cluster) -> dict[str, str]:
    """Find two hash tags with different leaders."""
    tags = (f"{{{number}}}" for number in itertools.count())
    first = next(tags)
    leader = cluster.preference_list(first.encode())[0]
    return {"a:": first, "b:": next(tag for tag in tags if cluster.preference_list(tag.encode())[0] is not leader)}


class Meter:
    """Keeps three nodes and Valkey with two replicas running. Another size or a failure gets fresh ones."""

    def __init__(self, cases: Mapping[str, Case], *, rounds: int, directives: Sequence[str]) -> None:
        self._cases = cases
        self._rounds = rounds
        self._directives = [*PATIENT, *directives]
        self._stack = contextlib.ExitStack()
        self._sides: list[Side] = []
        self._size = 0
        self._measured: dict[tuple[str, int], Costs] = {}

    def close(self) -> None:
        self._sides, self._size = [], 0
        self._stack.close()

    def costs(self, name: str, size: int, logs: Path) -> Costs:
        """Measure a case, unless that was done before. After a failure, the servers' logs are copied to `logs`."""
        if (name, size) not in self._measured:
            try:
                if size != self._size:
                    self._start(size)
                self._measured[name, size] = self._measure(self._cases[name])
            except BaseException:
                for node in (node for side in self._sides for node in side.system.nodes):
                    shutil.copy(node.log_path, logs)
                self.close()
                raise
        return self._measured[name, size]

    def _start(self, size: int) -> None:
        self.close()
        enter = self._stack.enter_context
        folder = Path(enter(tempfile.TemporaryDirectory()))
        cluster = enter(running_cluster(folder / "respkv", count=COPIES, directives=self._directives))
        valkey = enter(valkey_servers(folder, count=COPIES))
        for nodes, serving in ((cluster.nodes, cluster.nodes), (valkey, valkey[:1])):
            wires = [enter(serving[number % len(serving)].connect()) for number in range(CLIENTS)]
            system = System(nodes, [node.port for node in serving])
            self._sides.append(Side(system, Clients(wires, size=size, tags=_tags(cluster))))
        self._size = size

    def _measure(self, case: Case) -> Costs:
        pairs = list(zip(self._sides, (case, self._cases[case.like or case.name]), strict=True))
        plays = [partial(side.cost_us, played, side.warm_up(played)) for side, played in pairs]
        rounds = [[play() for play in plays] for _ in range(self._rounds)]
        return Costs(*(statistics.median(costs_us) for costs_us in zip(*rounds, strict=True)))
