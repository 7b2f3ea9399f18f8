"""`tools/benchmark.py --backups`: how long `respkv backup` takes, its memory, and the longest turn meanwhile.

Keys are strings of 64 bytes, with three copies in each region. Turns are measured in processor time, as in `databases`.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.benchmarks.databases import longest_turn_s
from tools.benchmarks.regions.bench import is_at_rest
from tools.benchmarks.repair import write
from tools.benchmarks.rows import Figure, Figures, Table, print_tables
from tools.cluster.harness import ROOT, Cluster, running_cluster, wait_until
from tools.cluster.wire import Word, errors_in

MILLION = 1_000_000
TURN_MS_MAX = 50
SAMPLE_S = 0.05
PROGRAM = (sys.executable, "-m", "respkv")
STREAM_ENTRIES = 70_000
"""With values of 100 bytes they take 7 MB."""


class Backup(NamedTuple):
    """What one backup or restore has taken."""

    seconds: float
    command_mb: float
    child_mb: float
    """The peak of the largest child of a node."""
    node_mb: float
    """The peak of the largest node."""


def _memory_mb(pid: int, field: str) -> float:
    """Return a field of /proc/PID/status, or 0 if the process has ended."""
    with contextlib.suppress(OSError):
        if found := re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text(encoding="utf-8")):
            return int(found[1]) * 1024 / 1e6
    return 0.0


def _children_of(pid: int) -> Iterator[int]:
    """Leave out those that have not begun their program, because they show the memory of the node."""
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            for child in path.read_text().split():
                if Path(f"/proc/{child}/cmdline").read_bytes().startswith(b"respkv share"):
                    yield int(child)


def measure_command(cluster: Cluster, *arguments: str, program: Sequence[str] = PROGRAM) -> tuple[Backup, str]:
    """Run `respkv backup` or `respkv restore`, which must succeed without a warning. Also returns its output."""
    command = [*program, *arguments, "-p", str(cluster.running[0].port)]
    started, command_mb, child_mb, node_mb = time.monotonic(), 0.0, 0.0, 0.0
    # A pipe would fill up with the progress of a long run.
    with tempfile.TemporaryFile("w+") as file, subprocess.Popen(command, cwd=ROOT, stdout=file, stderr=file) as process:
        while process.poll() is None:
            children = [child for node in cluster.running for child in _children_of(node.pid)]
            command_mb = max(command_mb, _memory_mb(process.pid, "VmHWM"))
            child_mb = max([child_mb, *[_memory_mb(child, "VmHWM") for child in children]])
            node_mb = max(node_mb, _largest_node_mb(cluster))
            time.sleep(SAMPLE_S)
        seconds = time.monotonic() - started
        file.seek(0)
        output = file.read()
    if process.returncode or "warning" in output:
        raise AssertionError(f"respkv {arguments[0]} said: {output}")
    return Backup(seconds, command_mb, child_mb, node_mb), output


def _back_up(cluster: Cluster, keys: int, *, program: Sequence[str] = PROGRAM) -> Backup:
    path = cluster[0].folder.with_name("backup.rdb")
    backup, output = measure_command(cluster, "backup", str(path), program=program)
    if not output.startswith(f"{keys} keys saved"):
        raise AssertionError(f"the backup of {keys} keys said: {output}")
    path.unlink()
    return backup


def _largest_node_mb(cluster: Cluster) -> float:
    return max(_memory_mb(node.pid, "VmRSS") for node in cluster.running)


def _median_s(arguments: argparse.Namespace, cluster: Cluster, keys: int, *, program: Sequence[str] = PROGRAM) -> float:
    return statistics.median(_back_up(cluster, keys, program=program).seconds for _ in range(arguments.rounds))


def _turn(title: str, cluster: Cluster, keys: int) -> Figure:
    longest_ms = 1000 * longest_turn_s(cluster, lambda: _back_up(cluster, keys))
    return Figure(f"longest turn, {title}", f"{longest_ms:.0f} ms").at_most(TURN_MS_MAX, longest_ms)


@contextlib.contextmanager
def _filled(
    folder: Path, keys: int, *directives: str, regions: Sequence[str] = (), program: Sequence[str] = PROGRAM
) -> Iterator[Cluster]:
    count = 3 * max(len(regions), 1)
    # The keys are written in one pipeline, of which no command may fail.
    directives += ("--request-timeout", "60000")
    with running_cluster(folder, count=count, directives=directives, regions=regions, start=False) as cluster:
        for node in cluster.nodes:
            node.entry = [*program, "server"]
            node.start()
        wait_until("the cluster is at rest", lambda: is_at_rest(cluster.nodes), every_s=0.2)
        for start in range(0, keys, MILLION):
            write(cluster[0].port, f"key{start // MILLION}", min(keys - start, MILLION))
        cluster.wait_settled()
        yield cluster


def _million(arguments: argparse.Namespace, folder: Path) -> Figures:
    keys = round(MILLION * arguments.scale)
    with _filled(folder / "own", keys) as cluster:
        own_s = _median_s(arguments, cluster, keys)
        yield Figure(f"{keys:,} keys", f"{own_s:.1f} s")
        yield _turn(f"{keys:,} keys", cluster, keys)
    if arguments.baseline is None:
        yield Figure("the baseline", "not measured without --baseline")
        return
    # Compiled code belongs to an environment, so the baseline runs in its own.
    program = ("env", "-C", str(arguments.baseline), ".venv/bin/python", "-m", "respkv")
    with _filled(folder / "baseline", keys, program=program) as cluster:
        earlier_s = _median_s(arguments, cluster, keys, program=program)
    measured = f"{earlier_s:.1f} s, {earlier_s / own_s:.1f} times as long"
    yield Figure("the baseline", measured, "at least 3 times", earlier_s >= 3 * own_s)


def _regions(arguments: argparse.Namespace, folder: Path) -> Figures:
    """The same six nodes are measured without and with a delay, because all of them share this machine."""
    keys, seconds = round(MILLION * arguments.scale), []
    with _filled(folder / "regions", keys, regions=("eu", "us")) as cluster:
        wait_until("the other region has all keys", lambda: cluster[-1].ask("DBSIZE") == keys, every_s=1)
        for round_trip_ms in (0, arguments.round_trip):
            cluster.link.set_delay(round_trip_ms=round_trip_ms, jitter_ms=0)
            seconds.append(_median_s(arguments, cluster, keys))
            yield Figure(f"{keys:,} keys in two regions, {round_trip_ms:g} ms apart", f"{seconds[-1]:.1f} s")
    ratio = seconds[1] / seconds[0]
    yield Figure("with the delay, beside without", f"{ratio:.2f} times").at_most(1.1, ratio)


def _ten_million(arguments: argparse.Namespace, folder: Path) -> Figures:
    keys, limit_mb = round(10 * MILLION * arguments.scale), max(round(200 * arguments.scale), 20)
    with _filled(folder / "large", keys, "--maxmemory", f"{limit_mb}mb") as cluster:
        before_mb = _largest_node_mb(cluster)
        backup = _back_up(cluster, keys)
        yield Figure(f"{keys:,} keys, maxmemory {limit_mb}mb", f"{backup.seconds:.1f} s")
        yield Figure("memory of a node before, and at most", f"{before_mb:.0f} MB, {backup.node_mb:.0f} MB")
        yield Figure("peak memory of a node's child", f"{backup.child_mb:.0f} MB")
        yield Figure("peak memory of the command", f"{backup.command_mb:.0f} MB")
        yield _turn(f"{keys:,} keys", cluster, keys)


def _large_keys(arguments: argparse.Namespace, folder: Path) -> Figures:
    count = round(MILLION * arguments.scale)
    with _filled(folder / "values", 0) as cluster, cluster[0].connect() as wire:
        commands: list[Sequence[Word]] = [("XADD", "stream", "*", "field", "v" * 100)] * STREAM_ENTRIES
        commands += [("SADD", "set", *range(start, min(start + 100, count))) for start in range(0, count, 100)]
        for start in range(0, len(commands), 100):
            if errors := errors_in(wire.ask_all(commands[start : start + 100])):
                raise AssertionError(errors[0])
        cluster.wait_settled()
        backup, title = _back_up(cluster, 2), f"a stream of 7 MB and a set of {count:,}"
        yield Figure(
            title, f"{backup.seconds:.1f} s; child {backup.child_mb:.0f} MB, command {backup.command_mb:.0f} MB"
        )
        yield _turn(title, cluster, 2)


ROWS = {"million": _million, "regions": _regions, "ten-million": _ten_million, "large-keys": _large_keys}


def run(arguments: argparse.Namespace) -> bool:
    """Print the chosen rows, and return whether all goals are met."""
    return print_tables(Table({name: partial(ROWS[name], arguments) for name in arguments.backups or ROWS}))
