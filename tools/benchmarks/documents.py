"""`tools/benchmark.py --documents`: its rows, what JSON costs beside hashes, and what clusters without either pay.

Each row starts a fresh cluster of one node or of three (N=3, R=W=2). Costs are measured as in `loads.bench`.

`json-1` and `json-3` have 3,000 documents of 1 KB, each with ten strings, and as many hashes with the same fields. A
round writes or reads 6,000 whole keys of one type through 50 connections. Each write changes all ten values.

`unindexed` shows what a cluster pays that has no documents and no index. It runs three nodes of this release and three
of `--baseline`, a checkout of another release with its own `.venv`. It compares the cost of `GET`, `SET`, `INCR` and
`HSET` in pipelines of 16, and the mean resident memory of a node before and after these loads. The goal is a ratio of
at most 1.05, because two runs of the same code do not agree more closely. The row fails unless both releases are
compiled, or neither.
"""

from __future__ import annotations

import argparse
import json
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from tools.benchmarks import search
from tools.benchmarks.loads import cliffs
from tools.benchmarks.loads.bench import DEPTH, Bench, SharedServers, System, median_us, processor_us, ratio
from tools.benchmarks.replay import Command, Replayer, encode
from tools.benchmarks.rows import Figure, Figures, Table, print_tables
from tools.cluster.harness import PROGRAM

KEYS = 3000
FIELDS = 10
VALUE_BYTES = 90
"""With its names and punctuation, a document then has 1,021 bytes."""
OPERATIONS = 6000
"""In one round."""
RATIO_MAX = 1.5
UNCHANGED_RATIO_MAX = 1.05
"""Closer than this, two runs of the same code do not agree."""

Fields = dict[str, str]
Build = Callable[[int, Fields], Command]
PAIRS: dict[str, tuple[Build, Build]] = {
    "JSON.SET / HSET": (
        lambda number, fields: ("JSON.SET", f"json:{number}", "$", json.dumps(fields, separators=(",", ":"))),
        lambda number, fields: ("HSET", f"hash:{number}", *(word for pair in fields.items() for word in pair)),
    ),
    "JSON.GET / HGETALL": (
        lambda number, _: ("JSON.GET", f"json:{number}"),
        lambda number, _: ("HGETALL", f"hash:{number}"),
    ),
}


def _commands(build: Build, *, keys: int, count: int, seed: int) -> Iterator[list[Command]]:
    """Go through the keys in turn. Each write changes all values."""
    rng = Random(seed)
    for number in range(count):
        fields = {f"field{at}": rng.randbytes(VALUE_BYTES // 2).hex() for at in range(FIELDS)}
        yield [build(number % keys, fields)]


def _costs(bench: Bench, *, count: int) -> Figures:
    keys, operations = bench.scaled(KEYS), bench.scaled(OPERATIONS)
    with bench.respkv(count=count) as system:
        for build in PAIRS["JSON.SET / HSET"]:
            bench.write(system, _commands(build, keys=keys, count=keys, seed=0))
        for title, pair in PAIRS.items():
            measurements = []
            for build in pair:
                seeds = range(1, bench.rounds + 1)
                rounds = (encode(_commands(build, keys=keys, count=operations, seed=seed)) for seed in seeds)
                measurements.append(partial(bench.cost_of_next, system, iter(list(rounds))))
            documents, hashes = map(processor_us, bench.in_turn(measurements))
            found = ratio(documents, hashes)
            measured = f"{median_us(documents)} / {median_us(hashes)} μs = {found}"
            yield Figure(f"{title} of 1 KB, {search.NODES[count]}", measured).at_most(RATIO_MAX, found.median)


def _memory(title: str, systems: Sequence[System]) -> Figure:
    ours, earlier = (statistics.mean(node.rss_bytes() for node in system.nodes) / 1e6 for system in systems)
    measured = f"{ours:.1f} / {earlier:.1f} MB = {ours / earlier:.2f}"
    return Figure(f"memory of a node {title} / the baseline", measured).at_most(UNCHANGED_RATIO_MAX, ours / earlier)


def _unindexed(bench: Bench, baseline: Path | None) -> Figures:
    """Compare three nodes that have no documents and no index with those of another release."""
    if baseline is None:
        yield Figure("without an index", "not measured without --baseline")
        return
    with bench.respkv(entry=PROGRAM) as ours, replace(bench, baseline=baseline).baseline_beside(ours) as earlier:
        systems = [ours, earlier]
        yield _memory("without keys", systems)
        for mix in cliffs.COMMANDS:
            own_us, earlier_us = map(processor_us, bench.costs(mix, systems, depth=DEPTH))
            found = ratio(own_us, earlier_us)
            measured = f"{median_us(own_us)} / {median_us(earlier_us)} μs = {found}"
            yield Figure(f"{mix.title} / the baseline", measured).at_most(UNCHANGED_RATIO_MAX, found.median)
        yield _memory("after these loads", systems)


ROWS: dict[str, Callable[[Bench, Path | None], Figures]] = {
    "json-1": lambda bench, _: _costs(bench, count=1),
    "json-3": lambda bench, _: _costs(bench, count=3),
    "search-1": lambda bench, _: search.measure(bench, count=1),
    "search-3": lambda bench, _: search.measure(bench, count=3),
    "unindexed": _unindexed,
}
"""A row is also given `--baseline`."""


def run(arguments: argparse.Namespace) -> bool:
    """Print the chosen rows, and return whether all goals are met."""
    with tempfile.TemporaryDirectory() as top:
        options = {"rounds": arguments.rounds, "scale": arguments.scale, "directives": arguments.directives}
        bench = partial(Bench, **options, replayer=Replayer(Path(top)), shared=SharedServers(Path(top)))

        def play(name: str, folder: Path) -> Figures:
            return ROWS[name](bench(folder=folder), arguments.baseline)

        return print_tables(Table({name: partial(play, name) for name in arguments.documents or ROWS}))
