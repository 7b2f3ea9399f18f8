"""Measure database 0 in shards, beside a linearizable single-leader database. Each has three nodes of its own.

Every request goes straight to the leader of its key, as cluster clients send it. The client is `load.c`, because
`redis-benchmark --cluster` makes keys with hash tags of its own, so they cannot all be used before the measurement.

The *peer* is the database without shards. SET and GET are measured with 1, 4 and 16 shards, at 50 and 500 clients.

- keys: 100,000 in a random order, with values of 64 bytes. All are written first, because the first use of a key under
  a leader costs another round trip.
- clients: `load.c`, with one request in flight on each connection. No request is forwarded: the peer's clients connect
  to its leader, and the others to the `shard-port` of the leaders that `CLUSTER SLOTS` names.
- clients of each leader: a share as large as its share of the keys, which they choose from. A cluster client has a
  connection to every leader instead, and waits more often for a slow one.
- a round: 1.5 seconds with shards, then 1.5 seconds on the peer. Each figure is the median of five rounds.
- cost: the CPU time of all three nodes, divided by the operations. It includes 0.2 seconds after the last reply. The
  time of a run that only opens and closes the connections is subtracted.
- ratio of cost: the median of the rounds' ratios, with the lowest and the highest. The exit code is 1 if it exceeds 1.5
  with 16 shards and 500 clients.

The rates show what three leaders gain only if each node and its clients have their own cores.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import accumulate, pairwise, product
from pathlib import Path
from random import Random
from typing import NamedTuple

from respkv.placement.slots import key_slot
from tools.benchmarks.databases import leader_of
from tools.benchmarks.linearizable import DATABASE, VALUE
from tools.benchmarks.replay import Command, Replayer, ReplayError, Run, encode
from tools.benchmarks.rows import Figure, Figures, Table, print_tables
from tools.benchmarks.servers import processor_s
from tools.cluster.harness import Cluster, free_ports, running_cluster, wait_until

NODES = 3
SHARDS = (1, 4, 16)
CLIENTS = (50, 500)
KEYS = 100_000
ROUND_S = 1.5
AFTERMATH_S = 0.2
"""The processor time after the last reply counts too: replicas catch up, and leaders propose empty writes."""
NO_TIME_S = 1e-9
"""The length of a run that only opens and closes its connections."""
COST_RATIOS_MAX = {(16, 500): 1.5}
"""The goals, by the numbers of shards and of clients."""
HEADS = ("load", "microseconds", "microseconds together", "ratio of cost", "a second", "a second together")


class Cost(NamedTuple):
    """The result of one round on one cluster."""

    operation_us: float
    rate: float


class _Load:
    """The requests for one cluster. Each leader has a process of `load.c`, with its share of keys and clients."""

    def __init__(self, cluster: Cluster, folder: Path, keys: dict[int, list[bytes]], *, greeting: Command) -> None:
        """`keys` has the keys for each port."""
        self._cluster, self._keys, self._greeting = cluster, keys, greeting
        self._connecting_s: dict[int, float] = {}
        """The processor time of a run without requests, by the number of clients."""
        self._replayers: dict[int, Replayer] = {}
        for port in keys:
            (folder / str(port)).mkdir()
            self._replayers[port] = Replayer(folder / str(port))
        self._operations = {
            (port, name): encode([(name, key, VALUE) if name == "SET" else (name, key)] for key in own)
            for (port, own), name in product(keys.items(), ("SET", "GET"))
        }

    def _play(self, name: str, *, clients: int, seconds: float = 0, depth: int = 1) -> list[Run]:
        ends = list(accumulate(map(len, self._keys.values()), initial=0))
        shares = [round(clients * end / ends[-1]) - round(clients * start / ends[-1]) for start, end in pairwise(ends)]

        def play(port: int, share: int) -> Run:
            return self._replayers[port].play(
                self._operations[port, name],
                [port],
                greeting=[self._greeting],
                clients=max(share, 1),
                depth=depth,
                seconds=seconds,
                expected=VALUE if name == "GET" else "",
            )

        with ThreadPoolExecutor() as pool:
            return list(pool.map(play, self._keys, shares))

    def use_all_keys(self) -> None:
        """Write each key once. Its first use under a leader costs another round trip."""

        def succeeds() -> bool:
            # A leader may not have taken over yet.
            with suppress(ReplayError):
                return bool(self._play("SET", clients=CLIENTS[0], depth=16))
            return False

        wait_until("all keys are written", succeeds)

    def _processor_s(self) -> float:
        return sum(processor_s(node.pid) for node in self._cluster.nodes)

    def _timed(self, name: str, *, clients: int, seconds: float) -> tuple[list[Run], float]:
        """Play the load, and also return the processor time of all nodes."""
        before_s = self._processor_s()
        runs = self._play(name, clients=clients, seconds=seconds)
        time.sleep(AFTERMATH_S)
        return runs, self._processor_s() - before_s

    def measure(self, name: str, *, clients: int, seconds: float) -> Cost:
        if clients not in self._connecting_s:
            empty_runs = [self._timed(name, clients=clients, seconds=NO_TIME_S) for _ in range(2)]
            self._connecting_s[clients] = min(taken_s for _, taken_s in empty_runs)
        runs, taken_s = self._timed(name, clients=clients, seconds=seconds)
        operation_s = (taken_s - self._connecting_s[clients]) / sum(run.operations for run in runs)
        return Cost(operation_s * 1e6, sum(run.operations / run.seconds for run in runs))


def _by_leader(cluster: Cluster, keys: Sequence[bytes], shard_ports: Sequence[int]) -> dict[int, list[bytes]]:
    """Return the keys for each `shard-port`, according to CLUSTER SLOTS."""
    port_of = {node.port: port for node, port in zip(cluster.nodes, shard_ports, strict=True)}
    ranges = cluster[0].ask("CLUSTER", "SLOTS")
    ports = {slot: port_of[master[1]] for first, last, master, *_ in ranges for slot in range(first, last + 1)}
    found: dict[int, list[bytes]] = {}
    for key in keys:
        found.setdefault(ports[key_slot(key)], []).append(key)
    return found


def _figure(name: str, rounds: Sequence[tuple[Cost, Cost]], ratio_max: float | None) -> Figure:
    """`rounds` has the cost with shards, and that of the peer."""
    ratios = [ours.operation_us / peer.operation_us for ours, peer in rounds]
    ratio, columns = statistics.median(ratios), list(zip(*rounds, strict=True))
    times = [f"{statistics.median(each.operation_us for each in costs):.1f}" for costs in columns]
    rates = [f"{statistics.median(each.rate for each in costs):,.0f}" for costs in columns]
    return Figure(name, (*times, f"{ratio:.2f} ({min(ratios):.2f}-{max(ratios):.2f})", *rates)).at_most(
        ratio_max, ratio
    )


def _row(shards: int, arguments: argparse.Namespace, folder: Path) -> Figures:
    count, shard_ports = max(round(KEYS * arguments.scale), *CLIENTS), free_ports(NODES)
    keys = [b"key:%012d" % number for number in Random(0).sample(range(count), count)]
    in_shards = ["--db0-consistency", "linearizable", "--db0-shards", str(shards), *arguments.directives]
    in_one = [f"--db{DATABASE}-consistency", "linearizable", *arguments.directives]
    with (
        running_cluster(folder / "shards", count=NODES, directives=in_shards, start=False) as sharded,
        running_cluster(folder / "together", count=NODES, directives=in_one) as single_leader,
    ):
        for node, port in zip(sharded.nodes, shard_ports, strict=True):
            node.start("--shard-port", str(port))
        sharded.wait_ready()
        ours = _Load(sharded, folder, _by_leader(sharded, keys, shard_ports), greeting=("SELECT", 0))
        peer = _Load(
            single_leader, folder, {leader_of(single_leader, DATABASE).port: keys}, greeting=("SELECT", DATABASE)
        )
        ours.use_all_keys()
        peer.use_all_keys()
        for name, clients in product(("SET", "GET"), CLIENTS):
            measure = partial(_Load.measure, name=name, clients=clients, seconds=ROUND_S * arguments.length)
            rounds = [(measure(ours), measure(peer)) for _ in range(arguments.rounds)]
            title = f"{name}, {shards} shard{'s' * (shards > 1)}, {clients} clients"
            yield _figure(title, rounds, COST_RATIOS_MAX.get((shards, clients)))


def run(arguments: argparse.Namespace) -> bool:
    """Print the table, and return whether all goals are met."""
    rows = {f"shards-{shards}": partial(_row, shards, arguments) for shards in arguments.shards or SHARDS}
    return print_tables(Table(rows, HEADS))
