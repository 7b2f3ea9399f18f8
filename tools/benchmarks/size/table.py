"""The options and the tables of `--size`, `--moves`, `--flush` and `--backlog`."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path

from tools import programs
from tools.benchmarks.rows import Figures, Row, Table, print_tables
from tools.benchmarks.size import backlog, cold_collections, flush, fresh_nodes, jobs, one_node, scenes, survey
from tools.benchmarks.size.growth import HEADS
from tools.benchmarks.size.processes import Setup

KEYS, KEYS_MIN = 5_000_000, 10_000
ELEMENTS = 10_000_000
MAXMEMORY_MB = 100
ROW_S_MAX = 6 * 3600
"""One row holds all measurements on the same nodes. Each of its steps has a shorter deadline."""
SMALLER_ROWS: dict[str, Callable[[Setup, Path], Figures]] = {
    "2kb": one_node.long_values,
    "expiry": fresh_nodes.expiry,
    "move": fresh_nodes.moving,
}
"""A key costs much more in these rows, so they have a twentieth of the keys and of the memory."""
ROWS = (*one_node.ROWS, *SMALLER_ROWS, *cold_collections.ROWS, "survey")


def _at_least(minimum: int, text: str) -> int:
    if not text.isdecimal() or int(text) < minimum:
        raise argparse.ArgumentTypeError(f"write a whole number of at least {minimum}")
    return int(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("size, moves and backlog")
    group.add_argument("--size", nargs="*", choices=ROWS, help="all rows, or these")
    group.add_argument("--moves", nargs="*", choices=scenes.ROWS, help="all scenes, or these")
    group.add_argument("--flush", action="store_true", default=None)
    group.add_argument("--backlog", nargs="*", choices=jobs.KINDS, help="all types, or these")
    group.add_argument("--elements", type=partial(_at_least, KEYS_MIN), default=ELEMENTS, help=f"default {ELEMENTS}")
    group.add_argument("--keys", type=partial(_at_least, KEYS_MIN), default=KEYS, help=f"default {KEYS}")
    group.add_argument(
        "--maxmemory-mb", type=partial(_at_least, 1), default=MAXMEMORY_MB, help=f"default {MAXMEMORY_MB}"
    )


def size_table(setup: Setup, names: Collection[str]) -> Table:
    rows: dict[str, Row] = {}
    if any(name in names for name in one_node.ROWS):
        rows["one-node"] = partial(one_node.short_values, setup, names)
    smaller = setup._replace(keys=setup.keys // 20, maxmemory_mb=max(setup.maxmemory_mb // 20, 1))
    rows |= {name: partial(row, smaller) for name, row in SMALLER_ROWS.items() if name in names}
    rows |= {name: partial(row, setup) for name, row in cold_collections.ROWS.items() if name in names}
    return Table(rows, HEADS, row_s_max=ROW_S_MAX)


def run(arguments: argparse.Namespace) -> bool:
    """Print the tables, and return whether all goals are met."""
    kvrocks = programs.find("kvrocks")
    setup = Setup(
        arguments.keys, arguments.maxmemory_mb, arguments.directives, kvrocks, arguments.baseline, arguments.elements
    )
    print(f"{setup.keys:,} keys or {setup.elements:,} elements, {' '.join(setup.all_directives())}")
    tables = []
    if arguments.size is not None:
        if kvrocks is None:
            print(f"The column of Kvrocks stays empty. {programs.advice(['kvrocks'])}")
        names = arguments.size or ROWS
        if set(names) != {"survey"}:
            tables.append(size_table(setup, names))
        if "survey" in names:
            tables.append(Table({"survey": partial(survey.play, setup)}, row_s_max=ROW_S_MAX))
    if arguments.flush:
        tables.append(Table({"flush": partial(flush.play, setup)}, row_s_max=ROW_S_MAX))
    if arguments.moves is not None:
        play = partial(scenes.play_all, setup, arguments.moves or scenes.ROWS, usual_s=scenes.USUAL_S * arguments.scale)
        tables.append(Table({"moves": play}, row_s_max=ROW_S_MAX))
    if arguments.backlog is not None:
        rows = {name: partial(backlog.play, setup, name) for name in arguments.backlog or jobs.KINDS}
        tables.append(Table(rows, row_s_max=ROW_S_MAX))
    return print_tables(*tables)
