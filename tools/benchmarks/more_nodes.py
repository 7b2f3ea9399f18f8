"""Whether capacity grows with the nodes: the function calls and frames of a request on 3, 16 and 64 simulated nodes.

`turn_costs` has the method. It runs in a process of its own, which loads no compiled code.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from tools.benchmarks.rows import Figure, Table, print_tables
from tools.cluster.harness import ROOT

SIZES = (3, 16, 64)
GROWTH_MAX = {"cluster": 1.1, "plain": 2.5}
TIMEOUT_S = 3600
PROGRAM = "from tools.benchmarks import turn_costs; turn_costs.main()"
Costs = dict[str, dict[str, dict[str, Any]]]
"""`turn_costs.Costs` as JSON has it: the sizes are strings."""


def measure(sizes: Sequence[int], *, scale: float) -> Costs:
    """Run `turn_costs`, and return its counts."""
    command = [sys.executable, "-c", PROGRAM, json.dumps({"sizes": sizes, "scale": scale})]
    costs: Costs = json.loads(subprocess.check_output(command, cwd=ROOT, timeout=TIMEOUT_S))
    return costs


def figures(costs: Costs) -> Iterator[Figure]:
    """Yield two lines for each load: its counts at each size, and how much the highest exceeds the first."""
    for load, by_size in costs.items():
        command, client = load.split(", ")
        for name, digits in (("calls", 0), ("frames", 2)):
            counts = [each[name] for each in by_size.values()]
            growth = max(counts[1:]) / counts[0]
            cells = (*(f"{count:.{digits}f}" for count in counts), f"{growth:.2f}")
            yield Figure(f"`{command}`, {client} clients: {name}", cells).at_most(GROWTH_MAX[client], growth)


def most_called(costs: Costs) -> Iterator[Figure]:
    """Yield the functions that a SET and a GET call most often on the smallest cluster."""
    lists = [next(iter(costs[f"{command}, cluster"].values()))["most_called"] for command in ("SET", "GET")]
    for rank, entries in enumerate(zip(*lists, strict=True), 1):
        yield Figure(str(rank), tuple(f"{count:.1f} `{name}`" for name, count in entries))


def report(costs: Costs) -> bool:
    """Print the tables. Return whether all goals are met."""
    sizes = list(next(iter(costs.values())))
    heads = ("for each request", *(f"{size} nodes" for size in sizes), f"highest / {sizes[0]}")
    return print_tables(
        Table({"most-called": lambda _: most_called(costs)}, ("rank", "SET", "GET"), has_goals=False),
        Table({"more-nodes": lambda _: figures(costs)}, heads),
    )
