"""The options, the goals and the rows of `--sweep`."""

from __future__ import annotations

import argparse
import contextlib
import fnmatch
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tools.benchmarks.rows import Figure, Figures, Row, Table, print_tables
from tools.benchmarks.servers import find_valkey
from tools.benchmarks.sweep import data_cases, server_cases
from tools.benchmarks.sweep.meter import Costs, Meter

CASES = {case.name: case for case in (*data_cases.CASES, *server_cases.CASES)}
SMALL = 100
LARGE = 10_000
FLOOR = 0.02
"""The lowest ratio of Valkey's CPU time to that of respkv."""
WITHOUT_FLOOR = {("KEYS", SMALL), ("KEYS", LARGE), ("RENAME", LARGE), ("RENAMENX", LARGE)}
"""KEYS asks several replicas. A renamed key is written anew, while Valkey moves a pointer."""
GOALS = {
    ("PFADD", SMALL): 0.12,
    ("PFCOUNT", SMALL): 0.12,
    ("SINTER", 200): 0.08,
    ("KEYS", 5000): 0.06,
    ("SCAN with MATCH", 5000): 0.09,
    ("INFO", LARGE): 0.08,
    ("DBSIZE", LARGE): 0.05,
    ("RANDOMKEY", LARGE): 0.05,
    ("PFADD", LARGE): 0.12,
    ("PFCOUNT", LARGE): 0.12,
    ("GEOSEARCH", LARGE): 0.07,
}
"""Higher ratios, by case and size. Those of KEYS and SCAN stand for a third of the time that 0.7.0 took."""
LEVEL = ("ZINTER of three members", "ZDIFF of three members")
"""Their cost must follow the smaller key, even if the other one has `HUGE` elements."""
HUGE = 100_000
GROWTH_MAX = 2
HEADS = ("command", "elements", "respkv, us", "Valkey, us", "ratio")
ROW_S_MAX = 300


def _figure(name: str, size: int, costs: Costs) -> Figure:
    like = CASES[name].like
    valkey = f"{costs.valkey_us:,.0f}" + (f" for {like}" if like else "")
    return Figure(name, (f"{size:,}", f"{costs.respkv_us:,.0f}", valkey, f"{costs.ratio:.3f}"))


def _ratio(meter: Meter, name: str, size: int, folder: Path, *, goal: float | None) -> Figures:
    costs = meter.costs(name, size, folder)
    figure = _figure(name, size, costs)
    yield figure if goal is None else figure._replace(goal=f"at least {goal}", is_met=costs.ratio >= goal)


def _growth(meter: Meter, name: str, folder: Path) -> Figures:
    bound_us = GROWTH_MAX * meter.costs(name, SMALL, folder).respkv_us
    costs = meter.costs(name, HUGE, folder)
    goal = f"at most {bound_us:,.0f} us, {GROWTH_MAX} times that with {SMALL}"
    yield _figure(name, HUGE, costs)._replace(goal=goal, is_met=costs.respkv_us <= bound_us)


def floor_of(name: str, size: int) -> float | None:
    """A ratio to another command of Valkey has no floor."""
    return None if CASES[name].like or (name, size) in WITHOUT_FLOOR else FLOOR


def matching(pattern: str) -> list[str]:
    """Return the cases whose name, or its first word, matches a glob pattern."""
    wanted = pattern.upper()
    return [
        name for name in CASES if any(fnmatch.fnmatchcase(text.upper(), wanted) for text in (name, name.split()[0]))
    ]


def tables(meter: Meter, names: Sequence[str]) -> list[Table]:
    """Return a table for each size, and one of the goals. Cases that use no prepared keys have only one size."""
    groups: list[dict[str, Row]] = [
        {f"{name} at {size}": partial(_ratio, meter, name, size, goal=floor_of(name, size)) for name in chosen}
        for size, chosen in ((SMALL, names), (LARGE, [name for name in names if CASES[name].keys]))
    ]
    goals: dict[str, Row] = {
        f"goal of {name} at {size}": partial(_ratio, meter, name, size, goal=goal)
        for (name, size), goal in GOALS.items()
        if name in names
    }
    goals |= {f"goal of {name}": partial(_growth, meter, name) for name in LEVEL if name in names}
    return [Table(rows, HEADS, row_s_max=ROW_S_MAX) for rows in (*groups, goals) if rows]


def _pattern(text: str) -> str:
    if not matching(text):
        raise argparse.ArgumentTypeError(f"no case matches {text!r}")
    return text


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--sweep", nargs="*", type=_pattern, metavar="COMMAND", help="all, or those like GET or 'PF*'")


def run(arguments: argparse.Namespace) -> bool:
    """Print the tables, and return whether all goals are met."""
    find_valkey()
    chosen = {name for pattern in arguments.sweep or ["*"] for name in matching(pattern)}
    with contextlib.closing(Meter(CASES, rounds=arguments.rounds, directives=arguments.directives)) as meter:
        return print_tables(*tables(meter, [name for name in CASES if name in chosen]))
