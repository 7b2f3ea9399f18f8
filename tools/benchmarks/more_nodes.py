"""Whether capacity grows with the nodes: what a request and idling cost on 3, 16 and 64 simulated nodes.

`turn_costs` has the method. It runs in a process of its own, which loads the compiled nodes if there are any.
"""

from __future__ import annotations

import json
import math
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tools.benchmarks.rows import Figure, Table, print_tables
from tools.cluster.harness import ROOT

SIZES = (3, 16, 64)
GROWTH_MAX = {"cluster": 1.3, "plain": 2.0}
IDLE_PERCENT_MAX = 5.0
TIMEOUT_S = 3600
# The simulator runs from its sources, because a compiled `Process` accepts no `TimedNode`.
PROGRAM = """
import sys
from importlib.machinery import PathFinder
from respkv import compilation

class SimulatorSources:
    def find_spec(self, name, path, target=None):
        return PathFinder.find_spec(name, path) if name.startswith("respkv.simulation.") else None

compilation.load_compiled()
sys.meta_path.insert(0, SimulatorSources())
from tools.benchmarks import turn_costs
turn_costs.main()
"""
COLORS = {"SET": "#0072b2", "GET": "#009e73", "INCR": "#d55e00"}
LEFT, RIGHT, TOP, BOTTOM = 50, 470, 50, 270
"""The edges of the plot's axes, in pixels."""
Costs = dict[str, dict[str, list[float]]]
"""`turn_costs.Costs` as JSON has it: the sizes are strings."""


def measure(sizes: Sequence[int], *, rounds: int, scale: float) -> Costs:
    """Run `turn_costs`, and return its figures."""
    command = [sys.executable, "-c", PROGRAM, json.dumps({"sizes": sizes, "rounds": rounds, "scale": scale})]
    costs: Costs = json.loads(subprocess.check_output(command, cwd=ROOT, timeout=TIMEOUT_S))
    return costs


def figures(costs: Costs) -> Iterator[Figure]:
    """Yield a line for each load: its median at each size, and the largest size divided by the smallest."""
    for load, by_size in costs.items():
        rounds = list(by_size.values())
        medians = [statistics.median(found) for found in rounds]
        ratios = [large / small for small, large in zip(rounds[0], rounds[-1], strict=True)]
        growth = statistics.median(ratios)
        spread = f"{growth:.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
        if load == "idle":
            cells = (*(f"{percent:.1f} %" for percent in medians), spread)
            yield Figure("an idle node, as a share of a core", cells).at_most(IDLE_PERCENT_MAX, max(medians))
        else:
            command, client = load.split(", ")
            cells = (*(f"{cost_us:.0f} us" for cost_us in medians), spread)
            yield Figure(f"`{command}`, {client} clients", cells).at_most(GROWTH_MAX[client], growth)


def _text(x: float, y: float, text: str, more: str = 'text-anchor="middle"') -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {more}>{text}</text>'


def plot(costs: Costs) -> str:
    """Return an SVG of the cost of a request against the number of nodes, whose axis is logarithmic."""
    sizes = [int(size) for size in costs["idle"]]
    lines = {load: list(map(statistics.median, found.values())) for load, found in costs.items() if load != "idle"}
    step_us = 100 * math.ceil(max(map(max, lines.values())) / 600)
    top_us = step_us * math.ceil(max(map(max, lines.values())) / step_us)
    xs = [LEFT + (RIGHT - LEFT) * math.log(size / sizes[0], sizes[-1] / sizes[0]) for size in sizes]

    def y_of(cost_us: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * cost_us / top_us

    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 600 310" width="600" font-family="sans-serif" '
        'font-size="12">',
        '<rect width="600" height="310" fill="white"/>',
        _text(300, 24, "Simulated: CPU time of all nodes' turns for one request, in &#181;s"),
        *(_text(x, BOTTOM + 22, f"{size} nodes") for x, size in zip(xs, sizes, strict=True)),
    ]
    for cost_us in range(0, top_us + 1, step_us):
        parts.append(f'<path d="M{LEFT} {y_of(cost_us):.0f}H{RIGHT}" stroke="#ddd"/>')
        parts.append(_text(LEFT - 8, y_of(cost_us) + 4, str(cost_us), 'text-anchor="end"'))
    label_y = -math.inf
    for load, medians in sorted(lines.items(), key=lambda line: -line[1][-1]):
        command, client = load.split(", ")
        points = " ".join(f"{x:.0f},{y_of(cost_us):.0f}" for x, cost_us in zip(xs, medians, strict=True))
        dashes = ' stroke-dasharray="6 4"' if client == "plain" else ""
        parts.append(f'<polyline points="{points}" fill="none" stroke="{COLORS[command]}" stroke-width="2"{dashes}/>')
        label_y = max(y_of(medians[-1]) + 4, label_y + 14)
        parts.append(_text(RIGHT + 8, label_y, f"{load} client", f'fill="{COLORS[command]}"'))
    return "\n".join([*parts, "</svg>", ""])


def report(costs: Costs, plot_file: Path | None) -> bool:
    """Print the table and write the plot. Return whether all goals are met."""
    if plot_file is not None:
        plot_file.write_text(plot(costs), encoding="utf-8")
    sizes = list(costs["idle"])
    heads = ("CPU time of turns", *(f"{size} nodes" for size in sizes), f"{sizes[-1]} / {sizes[0]}")
    return print_tables(Table({"more-nodes": lambda _: figures(costs)}, heads))
