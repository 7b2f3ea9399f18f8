"""The options and the rows of `--overload`. Each system runs alone, on fresh servers."""

from __future__ import annotations

import argparse
import contextlib
import csv
import itertools
import math
import resource
import statistics
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.benchmarks.loads.bench import System, baseline_entry, ratio
from tools.benchmarks.overload import plot
from tools.benchmarks.overload.crowd import CLOSED, TIMED_OUT
from tools.benchmarks.overload.floods import (
    DEPTH,
    LOADS,
    QUIET_COMMANDS,
    READS,
    USUAL_CLIENTS,
    Flooder,
    Load,
    Measured,
    Quiet,
    heavy_jobs,
    quiet_client,
)
from tools.benchmarks.rows import Figure, Figures, Table, print_tables
from tools.benchmarks.servers import valkey_servers
from tools.benchmarks.size.processes import peak_mb
from tools.cluster.harness import HOST, running_cluster

OURS, VALKEY, BASELINE = "respkv", "Valkey", "baseline"
LINES = ("-c 1000 -P 100 -n 600000 -r 10000 hset h__rand_int__ f v", "-c 2000 -P 200 -n 2000000 -t set")
LINE_S_MAX = 300
KINDS = {0: "distributed", 1: "single-leader", 2: "linearizable"}
POOLS = (2000, 5000)
WORK_S = 3.5
DEPTH_MAX = 1000
EXTRA_CALLS = 400
"""Scripts with so many calls take about 0.7 ms."""
QUIET_S = 0.1
GOODPUT = 0.9
USUAL = 0.98
RECOVERY_S = 3.0
RECOVERY_S_MAX = 5 * RECOVERY_S
OFFERED = (0.25, 0.5, 0.8, 1.0, 1.5, 2.0, 3.0, 5.0)


@dataclass(frozen=True, kw_only=True)
class Options:
    """Those of the command line."""

    rounds: int
    scale: float
    """Multiplies durations and connections."""
    sizes: Sequence[int]
    baseline: Path | None
    plot: Path | None

    @property
    def systems(self) -> list[str]:
        return [OURS, VALKEY, *[BASELINE] * bool(self.baseline)]

    def scaled(self, count: int) -> int:
        return max(round(count * self.scale), USUAL_CLIENTS)

    @contextlib.contextmanager
    def running(self, name: str, folder: Path, *, count: int = 3) -> Iterator[System]:
        folder = next(each for number in itertools.count() if not (each := folder / f"{name}{number}").exists())
        folder.mkdir()
        if name == VALKEY:
            with valkey_servers(folder, count=3) as servers:
                yield System(servers, [servers[0].port])
            return
        directives = ["--db2-consistency", "linearizable"]
        with running_cluster(folder, count=count, directives=directives, start=False) as cluster:
            for node in cluster.nodes:
                node.entry = baseline_entry(self.baseline) if name == BASELINE else node.entry
            cluster.start()
            yield System(cluster.nodes, [node.port for node in cluster.nodes])


class Case(NamedTuple):
    """The running servers of one system, with a load."""

    name: str
    title: str
    flooder: Flooder


def _all_servers_run(system: System) -> bool:
    return all(node.is_running for node in system.nodes)


def each_case(options: Options, folder: Path, *, load: Load, measure: Callable[[Options, Case], Figures]) -> Figures:
    """Measure each size of cluster and each kind of database. Valkey has only one case.

    Compiled nodes of 0.10.0 can crash in a flood. A crash ends its case, and the other cases still run.
    """
    for count, database, name in itertools.product(options.sizes, KINDS, options.systems):
        if name == VALKEY and (count, database) != (options.sizes[0], 0):
            continue
        title = load.title if name == VALKEY else f"{load.title}, {count} nodes, {KINDS[database]}"
        with options.running(name, folder, count=count) as system:
            try:
                figures = measure(options, Case(name, title, Flooder(system, load, database=database)))
                yield from itertools.takewhile(lambda _: _all_servers_run(system), figures)
            except OSError:
                if _all_servers_run(system):
                    raise
            if not _all_servers_run(system):
                yield Figure(title, f"{name}: a server has crashed", is_met=False if name == OURS else None)


def _failovers(system: System) -> int:
    return max(int(node.info().get("respkv_failovers_total", 0)) for node in system.nodes)


def _megabytes(system: System) -> str:
    return f"{max(peak_mb(node) for node in system.nodes):.0f}"


def lines(options: Options, folder: Path) -> Figures:
    for count, line, name in itertools.product(options.sizes, LINES, options.systems):
        with options.running(name, folder, count=count) as system:
            words = line.split()
            for place in 1, 5:
                words[place] = str(options.scaled(int(words[place])))
            command = ["redis-benchmark", "-h", HOST, "-p", str(system.ports[0]), "--csv", *words]
            done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=LINE_S_MAX)
            output = (done.stderr if done.returncode else done.stdout).strip().splitlines()[-1]
            result = output[:60] if done.returncode else f"{float(next(csv.reader([output]))[1]):,.0f} a second"
            figure = Figure(f"`{line}`, {count} nodes", (name, result, _megabytes(system)))
            yield figure._replace(goal="completes", is_met=not done.returncode) if name == OURS else figure


def floods(options: Options, case: Case, *, depth: int = DEPTH) -> Figures:
    """Keep `WORK_S` of work under way, or one command on each connection if `depth` is 1."""
    name, title, flooder = case
    with quiet_client() as ask_quietly:
        rate, system = flooder.capacity(2 * options.scale, depth=depth).rate, flooder.system
        for pool in POOLS:
            size = options.scaled(min(pool, math.ceil(rate * WORK_S)))
            work_depth = 1 if depth == 1 else min(math.ceil(rate * WORK_S * options.scale / size), DEPTH_MAX)
            with flooder.crowd(depth=work_depth, size=size) as crowd:
                first = flooder.measure(crowd, 4 * options.scale, busy=size)
                names = ["HSET", "PING"] if name == VALKEY else list(QUIET_COMMANDS)
                asking = ask_quietly(system.ports, names, 5 * options.scale)
                whole = first + flooder.measure(crowd, 6 * options.scale, busy=size)
                while not asking.done():
                    whole += flooder.measure(crowd, 0.1, busy=size)
            shape = f"{title}, {size:,} x {work_depth}"
            yield _flood_figure(name, shape, system, whole, quiet=asking.result(), work_s=size * work_depth / rate)


def _flood_figure(
    name: str, title: str, system: System, flood: Measured, *, quiet: dict[str, Quiet], work_s: float
) -> Figure:
    harmed = flood.period.failed[CLOSED] + flood.period.failed[TIMED_OUT] + _failovers(system)
    others_s = max(each.p90_s for command, each in quiet.items() if command != "HSET")
    errors_count = sum(each.errors_count for each in quiet.values())
    cells = (
        f"{work_s:.1f}",
        *(f"{flood.share_of(code):.1%}" for code in ("TIMEOUT", "BUSY", TIMED_OUT)),
        f"{flood.period.failed[CLOSED]}; {_failovers(system)}",
        f"{quiet['HSET'].p90_s:.3f}; {others_s:.3f}; {errors_count}",
        _megabytes(system),
    )
    figure = Figure(title, (name, *cells))
    is_quick = max(quiet["HSET"].p90_s, others_s) <= QUIET_S
    is_met = is_quick and not (flood.period.failed["TIMEOUT"] or harmed or errors_count)
    return figure._replace(goal=f"only -BUSY; quiet {QUIET_S} s", is_met=is_met) if name == OURS else figure


def _offer(options: Options, flooder: Flooder, rate: float) -> Measured:
    """Measure once a pool of connections has filled up, if it does."""
    with flooder.crowd(depth=DEPTH, size=options.scaled(POOLS[-1])) as crowd:
        crowd.run(2.5 * options.scale, rate=rate)
        return flooder.measure(crowd, 3 * options.scale, rate=rate)


def goodput(options: Options, case: Case) -> Figures:
    """Each round measures the capacity, and then offers two and five times as much."""
    name, title, flooder = case
    usual: list[Measured] = []
    flooded: dict[int, list[Measured]] = {2: [], 5: []}
    for _ in range(options.rounds):
        usual.append(flooder.capacity(2 * options.scale))
        for times, found in flooded.items():
            found.append(_offer(options, flooder, times * usual[-1].rate))
    kept = [ratio((m.efficiency for m in found), (m.efficiency for m in usual)) for found in flooded.values()]
    figure = Figure(title, (name, f"{statistics.median(each.rate for each in usual):,.0f}", *map(str, kept)))
    is_met = min(each.median for each in kept) >= GOODPUT
    yield figure._replace(goal=f"at least {GOODPUT}", is_met=is_met) if name == OURS else figure


def curve(options: Options, folder: Path) -> Figures:
    points: dict[str, list[plot.Point]] = {}
    for name in options.systems:
        with options.running(name, folder) as system:
            flooder = Flooder(system, LOADS["jobs"], database=0)
            capacity = flooder.capacity(4 * options.scale).rate
            for times in OFFERED:
                found = _offer(options, flooder, times * capacity)
                point = plot.Point(times, found.rate / capacity, found.latency_s(0.99))
                points.setdefault(name, []).append(point)
                cells = name, f"{found.rate:,.0f}", f"{point.goodput:.2f}", f"{point.latency_s:.3f}"
                yield Figure(f"{times} x {capacity:,.0f}", cells)
    if options.plot:
        options.plot.write_text(plot.draw(points))


def recovery(options: Options, case: Case) -> Figures:
    """The pool is back to normal once it needs no more connections than measure the capacity."""
    name, title, flooder = case
    size = options.scaled(POOLS[0])
    times_s, backlogs_s = [], []
    for _ in range(options.rounds):
        rate, took_s = flooder.capacity(2 * options.scale).rate, 0.0
        with flooder.crowd(depth=DEPTH, size=size) as crowd:
            crowd.run(8 * options.scale, rate=5 * rate)
            while crowd.busy_count > USUAL_CLIENTS and took_s < RECOVERY_S_MAX * options.scale:
                took_s += crowd.run(0.1, rate=0.8 * rate).seconds
        times_s.append(took_s)
        backlogs_s.append(size * DEPTH / rate)
    took = ratio(times_s, [1.0] * len(times_s))
    figure = Figure(title, (name, f"{statistics.median(backlogs_s):.1f}", str(took)))
    yield figure.at_most(RECOVERY_S if name == OURS else None, took.median)


def usual(options: Options, folder: Path) -> Figures:
    """Compare the throughput of 50 clients with that of the baseline, in alternating rounds."""
    with options.running(OURS, folder) as ours, options.running(BASELINE, folder) as earlier:
        for load, database, depth in itertools.product(LOADS.values(), KINDS, (1, 16)):
            flooders = [Flooder(system, load, database=database) for system in (ours, earlier)]
            rates: dict[Flooder, list[float]] = {flooder: [] for flooder in flooders}
            for _ in range(options.rounds):
                for flooder in flooders:
                    rates[flooder].append(flooder.capacity(2 * options.scale, depth=depth).rate)
                flooders.reverse()
            kept = ratio(*rates.values())
            title = f"{load.title}, {KINDS[database]}, {USUAL_CLIENTS} x {depth}"
            yield Figure(title, str(kept), f"at least {USUAL}", kept.median >= USUAL)


class Group(NamedTuple):
    """A `Table` whose rows still need the options."""

    rows: dict[str, Callable[[Options, Path], Figures]]
    heads: Sequence[str]


def _for_each_load(row: Callable[..., Figures]) -> dict[str, Callable[[Options, Path], Figures]]:
    return {f"{row.__name__}-{name}": partial(each_case, load=load, measure=row) for name, load in LOADS.items()}


GROUPS = {
    "lines": Group({"lines": lines}, ("redis-benchmark", "system", "result", "peak MB")),
    "floods": Group(
        _for_each_load(floods)
        | {"floods-reads": partial(each_case, load=READS, measure=floods)}
        | {"floods-scripts": partial(each_case, load=heavy_jobs(EXTRA_CALLS), measure=partial(floods, depth=1))},
        (
            *("connections x pipeline", "system", "work, s", "-TIMEOUT", "-BUSY", "client timeouts"),
            *("closed; failovers", "quiet p90, s: HSET; others; errors", "peak MB"),
        ),
    ),
    "goodput": Group(_for_each_load(goodput), ("goodput for a CPU second", "system", "capacity", "at 2 x", "at 5 x")),
    "curve": Group({"curve": curve}, ("jobs offered a second", "system", "goodput", "of the capacity", "p99, s")),
    "recovery": Group(_for_each_load(recovery), ("at 80 % after a flood", "system", "backlog, s", "normal after, s")),
    "usual": Group({"usual": usual}, ("throughput without overload", "respkv / baseline")),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("overload")
    names = list(dict.fromkeys(name for title, each in GROUPS.items() for name in (title, *each.rows)))
    group.add_argument("--overload", nargs="*", choices=names, metavar="NAME", help=f"all, or: {', '.join(names)}")


def run(arguments: argparse.Namespace) -> bool:
    """Print the tables, and return whether all goals are met."""
    names = arguments.overload or [name for name in GROUPS if arguments.baseline or name != "usual"]
    if "usual" in names and not arguments.baseline:
        raise SystemExit("--overload usual needs --baseline")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    options = Options(
        rounds=arguments.rounds,
        scale=arguments.scale,
        sizes=arguments.nodes or (3, 5),
        baseline=arguments.baseline,
        plot=arguments.plot,
    )
    tables = [
        Table({name: partial(row, options) for name, row in rows.items() if title in names or name in names}, heads)
        for title, (rows, heads) in GROUPS.items()
    ]
    return print_tables(*(table for table in tables if table.rows))
