"""The options and the rows of `--loads`."""

from __future__ import annotations

import argparse
import contextlib
import shlex
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.benchmarks.loads import beside_valkey, cliffs, libraries, mixes, sizes
from tools.benchmarks.loads.bench import Bench, SharedServers
from tools.benchmarks.replay import Replayer
from tools.benchmarks.rows import Figures, Table, print_tables
from tools.benchmarks.servers import find_valkey


class Group(NamedTuple):
    """A `Table` whose rows still need a `Bench`."""

    rows: Mapping[str, Callable[[Bench], Figures]]
    heads: Sequence[str]
    has_goals: bool = True


GOALS = {
    "cache": (mixes.CACHE, 0.4),
    "mget": (mixes.MGET, 0.2),
    "ycsb-a": (mixes.YCSB_A, 0.3),
    "ycsb-b": (mixes.YCSB_B, 0.3),
    "feeds": (mixes.FEEDS, 0.25),
    "wide-hashes": (mixes.WIDE_HASHES, 0.25),
    "board": (mixes.BOARD, 0.25),
    "limiter-script": (mixes.LIMITER_SCRIPT, 0.25),
    "limiter-multi": (mixes.LIMITER_MULTI, 0.17),
    # It is the last one, because its tombstones cause work a minute later.
    "queue": (mixes.QUEUE, 0.17),
}
"""The lowest ratio of Valkey's processor time to that of respkv."""
COSTS = {name: partial(beside_valkey.processor_time, mix=mix, goal=goal) for name, (mix, goal) in GOALS.items()}
COSTS["large-cache"] = partial(beside_valkey.above_maxmemory, goal=0.15)
LIBRARIES = {library.title.lower(): partial(libraries.jobs, library=library) for library in libraries.LIBRARIES}
CLIFFS = {f"cliff-{name}": partial(cliffs.cliff, feature=feature) for name, feature in cliffs.FEATURES.items()}
GROUPS = {
    "costs": Group(COSTS, beside_valkey.COST_HEADS),
    "latency": Group({"latency": beside_valkey.latency}, beside_valkey.LATENCY_HEADS, has_goals=False),
    "memory": Group({"memory": beside_valkey.memory}, beside_valkey.MEMORY_HEADS),
    "libraries": Group(LIBRARIES, libraries.HEADS, has_goals=False),
    "cliffs": Group(CLIFFS, cliffs.HEADS),
    "nodes": Group({f"nodes-{count}": partial(sizes.size, count=count) for count in (1, 9, 32)}, sizes.HEADS),
}
ROWS = {name: row for group in GROUPS.values() for name, row in group.rows.items()}


def add_options(parser: argparse.ArgumentParser) -> None:
    group, names = parser.add_argument_group("loads"), list(GROUPS | ROWS)
    group.add_argument("--loads", nargs="*", choices=names, metavar="NAME", help=f"all, or some of: {', '.join(names)}")
    group.add_argument("--idle", action="store_const", dest="loads", const=["nodes"], help="the same as --loads nodes")
    group.add_argument("--directives", type=shlex.split, default=[], help="for respkv, such as '--appendfsync always'")


@contextlib.contextmanager
def chosen_tables(
    names: Sequence[str], *, rounds: int, scale: float, directives: Sequence[str]
) -> Iterator[list[Table]]:
    """Prepare the rows and groups of rows with these names."""
    with tempfile.TemporaryDirectory() as top, contextlib.closing(SharedServers(Path(top))) as shared:
        bench = partial(
            Bench, rounds=rounds, scale=scale, directives=directives, replayer=Replayer(Path(top)), shared=shared
        )

        def play(name: str, folder: Path) -> Figures:
            if name not in GOALS:
                shared.close()  # Their upkeep would disturb the other rows.
            return ROWS[name](bench(folder=folder))

        tables = []
        for title, group in GROUPS.items():
            rows = {name: partial(play, name) for name in group.rows if name in names or title in names}
            tables.append(Table(rows, group.heads, group.has_goals))
        yield [table for table in tables if table.rows]


def run(arguments: argparse.Namespace) -> bool:
    """Print the tables, and return whether all goals are met."""
    find_valkey()
    names = arguments.loads or list(GROUPS)
    with chosen_tables(names, rounds=arguments.rounds, scale=arguments.scale, directives=arguments.directives) as found:
        return print_tables(*found)
