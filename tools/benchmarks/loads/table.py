"""The options and the rows of `--loads`."""

from __future__ import annotations

import argparse
import contextlib
import math
import shlex
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.benchmarks.loads import beside_valkey, capacity, change_stream, cliffs, libraries, mixes, patterns, sizes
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
COSTS = {name: partial(beside_valkey.processor_time, load=mix, goal=goal) for name, (mix, goal) in GOALS.items()}
COSTS["mean"] = partial(beside_valkey.mean, loads=[mix for mix, _ in GOALS.values()])
COSTS["large-cache"] = partial(beside_valkey.above_maxmemory, goal=0.15)
PATTERNS = {name: partial(beside_valkey.processor_time, load=load) for name, load in patterns.LOADS.items()}
CAPACITY = {f"capacity-{name}": partial(capacity.beside_wait, mix=mix) for name, mix in capacity.MIXES.items()}
QUORUMS = {f"quorums-{database}": partial(capacity.cache_quorums, database=database) for database in (0, 1)}
SHARING = {*GOALS, "mean", *PATTERNS, *CAPACITY} - {"scan"}
"""These rows use the servers of the row before them, if that is of the same table. A scan must find no other keys."""
LIBRARIES = {library.title.lower(): partial(libraries.jobs, library=library) for library in libraries.LIBRARIES}
CLIFFS = {f"cliff-{name}": partial(cliffs.cliff, feature=feature) for name, feature in cliffs.FEATURES.items()}
GROUPS = {
    "costs": Group(COSTS, beside_valkey.COST_HEADS),
    "patterns": Group(PATTERNS, beside_valkey.COST_HEADS, has_goals=False),
    "capacity": Group(CAPACITY, capacity.HEADS, has_goals=False),
    "quorums": Group(QUORUMS, capacity.QUORUM_HEADS, has_goals=False),
    "change-stream": Group({"change-stream": change_stream.cost}, change_stream.HEADS, has_goals=False),
    "latency": Group({"latency": beside_valkey.latency}, beside_valkey.LATENCY_HEADS, has_goals=False),
    "memory": Group({"memory": beside_valkey.memory}, beside_valkey.MEMORY_HEADS),
    "libraries": Group(LIBRARIES, libraries.HEADS, has_goals=False),
    "cliffs": Group(CLIFFS, cliffs.HEADS),
    "nodes": Group({f"nodes-{count}": partial(sizes.size, count=count) for count in (1, 9, 32)}, sizes.HEADS),
}
ROWS = {name: row for group in GROUPS.values() for name, row in group.rows.items()}


def _positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("it must be above 0")
    return float(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    group, names = parser.add_argument_group("loads"), list(GROUPS | ROWS)
    group.add_argument("--loads", nargs="*", choices=names, metavar="NAME", help=f"all, or some of: {', '.join(names)}")
    group.add_argument("--idle", action="store_const", dest="loads", const=["nodes"], help="the same as --loads nodes")
    group.add_argument("--length", type=_positive, default=1, help="multiplies the operations of a round, not the keys")
    group.add_argument("--directives", type=shlex.split, default=[], help="for respkv, such as '--appendfsync always'")


@contextlib.contextmanager
def chosen_tables(
    names: Sequence[str],
    *,
    rounds: int,
    scale: float,
    directives: Sequence[str],
    length: float = 1,
    baseline: Path | None = None,
) -> Iterator[list[Table]]:
    """Prepare the rows and groups of rows with these names."""
    with tempfile.TemporaryDirectory() as top, contextlib.closing(SharedServers(Path(top))) as shared:
        bench = partial(
            Bench,
            rounds=rounds,
            scale=scale,
            length=length,
            directives=directives,
            replayer=Replayer(Path(top)),
            shared=shared,
        )

        last_title = ""

        def play(title: str, name: str, compared: Path | None, folder: Path) -> Figures:
            nonlocal last_title
            if name not in SHARING or title != last_title:
                shared.close()  # Their upkeep and their keys would disturb the other rows.
            last_title = title
            return ROWS[name](bench(folder=folder, baseline=compared))

        tables = []
        for title, group in GROUPS.items():
            compared = baseline if group.heads == beside_valkey.COST_HEADS else None
            heads = (*group.heads, *(beside_valkey.BASELINE_HEADS if compared else ()))
            rows = {
                name: partial(play, title, name, compared) for name in group.rows if name in names or title in names
            }
            tables.append(Table(rows, heads, group.has_goals))
        yield [table for table in tables if table.rows]


def run(arguments: argparse.Namespace) -> bool:
    """Print the tables, and return whether all goals are met."""
    find_valkey()
    names = arguments.loads or list(GROUPS)
    with chosen_tables(
        names,
        rounds=arguments.rounds,
        scale=arguments.scale,
        directives=arguments.directives,
        length=arguments.length,
        baseline=arguments.baseline,
    ) as found:
        return print_tables(*found)
