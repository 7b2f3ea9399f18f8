"""Figures for sizing machines: many clients, the busiest process, and the quorums for caches.

The rows `capacity-*` run a workload with 50 and with 500 clients. Valkey's clients send `WAIT 1` after each write, so
both systems acknowledge it with two copies. The rows show the cost of all processes, and that of the busiest node
beside Valkey's primary. The cost includes opening the connections, so short rounds overstate it.

The rows `quorums-*` divide the cost of `cache` with R=1 and W=3 by its cost with the default quorums, in database 0 or
1.
"""

from __future__ import annotations

from dataclasses import replace

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import Bench, System, median_us, processor_us, ratio
from tools.benchmarks.replay import CLIENTS, Operation
from tools.benchmarks.rows import Figure, Figures

MANY_CLIENTS = 500
PATIENT = ("--request-timeout", "20000")
"""So many requests wait long on a small machine."""
HEADS = ("beside WAIT 1", "respkv, μs", "Valkey", "Valkey / respkv", "busiest node, μs", "primary", "primary / node")
QUORUM_HEADS = ("a cache in", "R=1 W=3, μs", "R=2 W=2, μs", "ratio")
MIXES = {
    "cache": mixes.CACHE,
    "ycsb-a": mixes.YCSB_A,
    "limiter-multi": mixes.LIMITER_MULTI,
    "queue": replace(mixes.QUEUE, keys_min=MANY_CLIENTS + 1),
}
READS = {"GET", "HGETALL"}
"""The commands of these loads that write nothing."""


def _with_wait(operation: Operation) -> Operation:
    return operation if all(command[0] in READS for command in operation) else [*operation, ("WAIT", 1, 0)]


def _waits(system: System) -> int:
    statistics = system.nodes[0].info("commandstats").get("cmdstat_wait", "calls=0")
    return int(statistics.partition(",")[0].removeprefix("calls="))


def beside_wait(bench: Bench, *, mix: mixes.Mix) -> Figures:
    """Valkey's clients wait for a replica after each write, so that both systems acknowledge it with two copies."""
    patient = replace(bench, directives=[*bench.directives, *PATIENT])
    with bench.shared.borrow(patient) as (ours, theirs, *_):
        for clients in (CLIENTS, MANY_CLIENTS):
            waits = _waits(theirs)
            systems = [replace(ours, clients=clients), replace(theirs, clients=clients, adapt=_with_wait)]
            own, other = bench.costs(mix, systems)
            assert _waits(theirs) > waits, "Valkey has not waited for a replica"
            cells: list[str] = []
            for own_us, other_us in (
                (processor_us(own), processor_us(other)),
                ([max(cost.by_process_us) for cost in own], [cost.by_process_us[0] for cost in other]),
            ):
                cells += [median_us(own_us), median_us(other_us), str(ratio(other_us, own_us))]
            yield Figure(f"{mix.title}, {clients} clients", tuple(cells))


def cache_quorums(bench: Bench, *, database: int) -> Figures:
    """The cost of a cache with the quorums that docs/caches.md recommends, over that with the default ones."""
    cache = f"--db{database}-maxmemory 1gb --db{database}-maxmemory-policy allkeys-lru".split()
    quorums = f"--db{database}-read-quorum one --db{database}-write-quorum all".split()
    with bench.respkv(*cache, *quorums) as advised, bench.respkv(*cache) as plain:
        advised.greeting = plain.greeting = [("SELECT", database)]
        own, other = map(processor_us, bench.costs(mixes.CACHE, [advised, plain]))
        with advised.nodes[0].connect() as wire:
            in_force = wire.ask_all([*advised.greeting, ("RESPKV", "QUORUM")])[-1]
        assert in_force[:6] == [b"n", 3, b"r", 1, b"w", 3], f"the quorums are {in_force}"
    yield Figure(f"database {database}", (median_us(own), median_us(other), str(ratio(own, other))))
