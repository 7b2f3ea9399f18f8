"""What idling and a request cost in a cluster of some size, beside a cluster of three nodes.

The idle cost is the share of a core that a node takes during 10 s, in a cluster with 10,000 keys. The requests are SET
and GET in pipelines of 16, on 16 connections to each node. Their cost includes what the nodes take for idling
meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from tools.benchmarks.loads import mixes
from tools.benchmarks.loads.bench import COPIES, DEPTH, Bench, System, median_us, processor_us, ratio
from tools.benchmarks.rows import Figure, Figures

HEADS = ("figure", "these nodes", "three nodes", "ratio")
COMMANDS = [replace(mix, keys=10_000) for mix in (mixes.SET, mixes.GET)]
CLIENTS_PER_NODE = 16
PATIENT = ("--request-timeout", "20000")
"""The more nodes, the more requests are under way, but all share the cores of one machine."""
SETTLING_S = 4.0
"""New nodes compare their data once."""
IDLE_S = 10.0
"""It is measured in one piece, because a median of rounds would hide the tasks that run rarely."""
BOUNDS = {("SET", 9): 1.25}


def _idle_shares(systems: Sequence[System], seconds: float) -> list[float]:
    """Return the share of a core that the servers of each system take together."""
    before_s, began = [system.processor_s() for system in systems], time.monotonic()
    time.sleep(seconds)
    elapsed_s = time.monotonic() - began
    return [(system.processor_s() - earlier_s) / elapsed_s for system, earlier_s in zip(systems, before_s, strict=True)]


def size(bench: Bench, *, count: int) -> Figures:
    with bench.respkv(*PATIENT, count=count) as sized, bench.respkv(*PATIENT) as three, bench.valkey(count=1) as peer:
        systems = sized, three, peer
        for system in systems:
            system.clients = system.filling_clients = CLIENTS_PER_NODE * len(system.nodes)
            bench.fill(system, COMMANDS[0])
        time.sleep(SETTLING_S * bench.scale)
        idle, idle_of_three, idle_of_peer = _idle_shares(systems, IDLE_S * bench.scale)
        name = f"an idle node of {count}, share of a core (Valkey: {idle_of_peer:.2%})"
        yield Figure(name, (f"{idle / count:.2%}", f"{idle_of_three / COPIES:.2%}", ""))
        for mix in COMMANDS:
            costs = bench.costs(mix, [sized, three], depth=DEPTH)
            own, of_three = map(processor_us, costs)
            idling_us = [cost.elapsed_us * idle for cost in costs[0]]
            found = ratio(own, of_three)
            cells = (f"{median_us(own)} (idling: {median_us(idling_us)})", median_us(of_three), str(found))
            yield Figure(f"{mix.title} on {count}, μs", cells).at_most(BOUNDS.get((mix.title, count)), found.median)
