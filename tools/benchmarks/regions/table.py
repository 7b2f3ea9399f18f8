"""The options and the rows of `--regions`."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tools.benchmarks.regions import failures, merging, speed, upkeep
from tools.benchmarks.regions.bench import REGIONS, Bench
from tools.benchmarks.rows import Figures, Table, print_tables

ROWS: dict[str, Callable[[Bench], Figures]] = {
    "latency": speed.latency,
    "cut": failures.cut,
    "loss": failures.loss,
    "bytes": speed.link_bytes,
    "healthy": upkeep.healthy,
    "queue": speed.queue,
    "merging": merging.merging,
    "deaths": failures.deaths,
    "rates": speed.rates,
    "changes": upkeep.changes,
}


def _layout(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9])x([1-9])", text)
    if found is None or not 2 <= int(found[1]) <= len(REGIONS):
        raise argparse.ArgumentTypeError(f"write REGIONSxNODES, with 2 to {len(REGIONS)} regions of 1 to 9 nodes")
    return int(found[1]), int(found[2])


def _checkout(text: str) -> Path:
    if not (Path(text) / "respkv" / "__main__.py").is_file():
        raise argparse.ArgumentTypeError(f"{text} is no checkout of respkv")
    return Path(text).resolve()


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("regions")
    group.add_argument("--regions", action="store_true")
    group.add_argument("--layout", type=_layout, default="2x3", help="regions x nodes in each (default 2x3)")
    group.add_argument("--round-trip", type=float, default=80, metavar="MS", help="between regions (default 80)")
    group.add_argument("--jitter", type=float, default=10, metavar="MS", help="of a round trip (default 10)")
    group.add_argument("--row", action="extend", nargs="+", choices=ROWS, help="measure only these")
    group.add_argument(
        "--baseline",
        type=_checkout,
        metavar="CHECKOUT",
        help="another release, for `rates`, --loads, --backups, --documents, --size and --moves",
    )


def run(arguments: argparse.Namespace) -> bool:
    """Print the table, and return whether all goals are met."""
    regions, nodes = arguments.layout
    print(f"{regions} regions of {nodes}, round trip {arguments.round_trip:g} ms, jitter {arguments.jitter:g} ms")

    def play(name: str, folder: Path) -> Figures:
        bench = Bench(
            regions=REGIONS[:regions],
            nodes=nodes,
            round_trip_ms=arguments.round_trip,
            jitter_ms=arguments.jitter,
            rounds=arguments.rounds,
            scale=arguments.scale,
            baseline=arguments.baseline,
            folder=folder,
        )
        return ROWS[name](bench)

    return print_tables(Table({name: partial(play, name) for name in arguments.row or ROWS}))
