"""The options of `--regions`, and the loop that prints the rows. A row that fails does not stop the others."""

from __future__ import annotations

import argparse
import re
import shutil
import signal
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from tools.benchmarks.regions import failures, merging, speed, upkeep
from tools.benchmarks.regions.bench import REGIONS, Bench, Figure, Figures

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
ROW_S_MAX = 300
VERDICTS = {True: "met", False: "MISSED", None: ""}


class RowTimeoutError(Exception):
    """A row takes too long. It is no `OSError`, which those that wait for a node would ignore."""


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
    group.add_argument("--scale", type=float, default=1, help="multiplies durations and counts, for a quick trial")
    group.add_argument("--baseline", type=_checkout, metavar="CHECKOUT", help="another release, for the row `rates`")


def _show(figure: Figure) -> None:
    print(f"  {figure.name:44} {figure.measured:48} {figure.goal:32} {VERDICTS[figure.is_met]}".rstrip(), flush=True)


def _give_up(*_: object) -> None:
    raise RowTimeoutError(f"the row has taken more than {ROW_S_MAX} s")


def play(row: Callable[[Bench], Figures], bench: Bench) -> bool:
    """Print the figures of a row, and return whether it has ended and met all goals."""
    is_good = True
    before = signal.signal(signal.SIGALRM, _give_up)
    signal.alarm(ROW_S_MAX)
    try:
        for figure in row(bench):
            _show(figure)
            is_good &= figure.is_met is not False
    except Exception as error:
        (bench.folder / "error.txt").write_text(traceback.format_exc())
        print(f"  FAILED: {type(error).__name__}: {error}", flush=True)
        return False
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)
    return is_good


def run(arguments: argparse.Namespace) -> bool:
    """Print the table, and return whether all goals are met. Rows that miss one keep the logs of their nodes."""
    regions, nodes = arguments.layout
    print(f"{regions} regions of {nodes}, round trip {arguments.round_trip:g} ms, jitter {arguments.jitter:g} ms")
    _show(Figure("figure", "measured", "goal"))
    bad, began = [], time.monotonic()
    for name in arguments.row or ROWS:
        print(f"{name} (at {time.monotonic() - began:.0f} s)", flush=True)
        bench = Bench(
            regions=REGIONS[:regions],
            nodes=nodes,
            round_trip_ms=arguments.round_trip,
            jitter_ms=arguments.jitter,
            rounds=arguments.rounds,
            scale=arguments.scale,
            baseline=arguments.baseline,
            folder=Path(tempfile.mkdtemp(prefix=f"respkv-{name}-")),
        )
        if play(ROWS[name], bench):
            shutil.rmtree(bench.folder)
        else:
            bad.append(name)
            for data in bench.folder.glob("*/*/"):
                shutil.rmtree(data)
            print(f"  logs: {bench.folder}")
    print(f"{'not met: ' + ', '.join(bad) if bad else 'all goals are met'}; {time.monotonic() - began:.0f} s")
    return not bad
