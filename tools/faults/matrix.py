"""Runs each gray failure against each system, keeps the results in a file, and makes the tables of the manual.

Each run has a process, a network namespace and a new cluster. A used cluster would remember the former fault: respkv
doubles its probation, and Redis delays its next failover.

Two machines send probes, of which one is the *successor*: the next replica. The harmed machine has a client too, which
counts only for results that were given twice. The two machines also use a queue, in the systems that have one. The
fault is healed after all that is measured, and then the overwritten writes are counted.

Lines of the file with other `--seconds`, `--directives` or RESPKV_COMPILED are ignored, and so are those that lack the
overwritten writes.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import json
import math
import multiprocessing
import multiprocessing.connection
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from multiprocessing.process import BaseProcess
from pathlib import Path
from random import SystemRandom
from typing import Any, NamedTuple

from respkv.cli.processes import dying_with
from tools import programs
from tools.faults.contenders import CONTENDERS, PLAIN, Contender
from tools.faults.elements import Queue
from tools.faults.gray import FAULTS, Fault, Stage
from tools.faults.overwrites import TIMEOUTS_S, Overwrites
from tools.faults.probes import SLOW_S, Pause, Prober, Target, errors_since, longest_pause, missed_share, probing
from tools.faults.scenes import Clock

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
START_S = 5.0
"""About how long a run takes apart from its fault."""
HEALTHY_CLIENTS = 2


class Settings(NamedTuple):
    """Only runs with equal settings share a table."""

    seconds: float
    directives: str
    compiled: str


class Run(NamedTuple):
    """One of the runs of a cell."""

    number: int
    fault: str
    system: str

    def contender(self) -> Contender | None:
        """Return the system as the fault needs it, or None if it cannot suffer the fault."""
        fault, contender = FAULTS[self.fault], CONTENDERS[self.system]
        if fault.shifts_clock and not contender.has_shiftable_clock:
            return None
        return contender.variants.get(fault.variant) if fault.variant else contender


def _isolate() -> None:
    """Move this process into a new network namespace, in which it is root."""
    user, group = os.getuid(), os.getgid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)):
        raise OSError(ctypes.get_errno(), "this system allows no network namespace")
    if user:
        for name, text in {"setgroups": "deny", "uid_map": f"0 {user} 1", "gid_map": f"0 {group} 1"}.items():
            Path("/proc/self", name).write_text(text, encoding="ascii")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def _cell(prober: Prober, *, healthy: Sequence[Target], of_victim: Sequence[Target], began_s: float) -> dict[str, Any]:
    """Return the figures of the client that fared worst, and the errors and doubled results of all together."""
    series = [[probe for probe in prober.probes[target] if probe.sent_s >= began_s] for target in healthy]
    results = [probe.result for target in (*healthy, *of_victim) for probe in prober.probes[target]]
    numbers = [each for each in results if isinstance(each, int)]
    return {
        "pause": max(longest_pause(each, ended_s=prober.ended_s) for each in series),
        "missed": max(missed_share(each, ended_s=prober.ended_s) for each in series),
        "errors": errors_since([probe for target in healthy for probe in prober.probes[target]], began_s),
        "twice": len(numbers) - len(set(numbers)),
        "succeeded": sum(probe.succeeded_s < math.inf for each in series for probe in each),
    }


def _play(fault: Fault, contender: Contender, folder: Path, settings: Settings) -> dict[str, Any]:
    """Harm the leader of a new cluster, and return what the clients have seen."""
    system = contender.make(folder, settings.directives.split())
    stage = Stage(system, {machine[0].host: Clock(machine) for machine in system.machines if fault.shifts_clock})
    with contextlib.ExitStack() as stack:
        stack.callback(system.stop)
        system.start()
        system.put_leader_first("counter")
        tag = system.tag_led_by_first()
        system.prepare(tag)
        homes = system.machines[1 : 1 + HEALTHY_CLIENTS]
        queues = {name: Queue(system, f"queue{tag}", homes, database=at) for name, at in contender.databases.items()}
        overwrites = Overwrites(system, tag, contender.databases)
        healthy = {
            column: [each for home in homes for each in traffic(system, tag, home)]
            for column, traffic in contender.columns.items()
        }
        # Without a client of its own, a leader that was replaced could hardly give a result twice.
        of_victim = {
            column: [] if column == PLAIN else traffic(system, tag, stage.victim)
            for column, traffic in contender.columns.items()
        }
        timed = [each for targets in (*healthy.values(), *of_victim.values()) for each in targets]
        with probing([*timed, *(each for queue in queues.values() for each in queue.targets)]) as prober:
            served_s = time.monotonic()
            # The fault must not begin in the same phase of the heartbeats each time.
            time.sleep(SystemRandom().uniform(0.5, 1.5))
            system.wait_first_leads(tag)
            with overwrites.writing():
                began_s = time.monotonic()
                fault.harm(stage, settings.seconds)
        elements = {name: queue.account(prober, began_s=began_s) for name, queue in queues.items()}
        stage.heal()
        overwritten = overwrites.count()
    cells = {name: _cell(prober, healthy=healthy[name], of_victim=of_victim[name], began_s=began_s) for name in healthy}
    before = [probe for target in timed for probe in prober.probes[target] if probe.sent_s >= served_s]
    was_slow = any(probe.sent_s + SLOW_S < min(began_s, probe.succeeded_s) for probe in before)
    is_disturbed = was_slow or prober.delay_s > SLOW_S
    return {
        "cells": cells,
        "queues": elements,
        "overwrites": overwritten,
        "delay_s": prober.delay_s,
        "disturbed": is_disturbed,
    }


def _summary(cells: Sequence[dict[str, Any]]) -> str:
    pauses = sorted(Pause(*cell["pause"]) for cell in cells)
    return f"{pauses[len(pauses) // 2]} ({pauses[-1]})"


def _missed(cells: Sequence[dict[str, Any]]) -> str:
    shares, twice = [100 * cell["missed"] for cell in cells], sum(cell["twice"] for cell in cells)
    return f"{statistics.median_high(shares):.0f} ({max(shares):.0f})" + (f"; **{twice:,} twice**" if twice else "")


def _total(cells: Sequence[dict[str, Any]], name: str) -> int:
    return sum(count for cell in cells for count in cell[name].values())


def _errors(cells: Sequence[dict[str, Any]]) -> str:
    return f"{_total(cells, 'errors'):,}"


def _elements(cells: Sequence[dict[str, Any]]) -> str:
    lost, twice = (sum(cell[name] for cell in cells) for name in ("lost", "twice"))
    counts = f"{lost:,} / {_total(cells, 'failed_pops'):,} / {_total(cells, 'failed_pushes'):,}"
    return counts + (f"; **{twice:,} twice**" if twice else "")


def _overwritten(cells: Sequence[dict[str, Any]]) -> str:
    texts = []
    for index in range(len(TIMEOUTS_S)):
        count, tried = (sum(cell[name][index] for cell in cells) for name in ("overwritten", "tried"))
        texts.append(f"**{count:,} of {tried:,}**" if count else f"0 of {tried:,}")
    return " / ".join(texts)


class Table(NamedTuple):
    """A table of the output. `part` names the part of a run's line that has its cells."""

    title: str
    part: str
    describe: Callable[[Sequence[dict[str, Any]]], str]

    def columns(self, contender: Contender) -> list[str]:
        return [*(contender.columns if self.part == "cells" else contender.databases)]


TABLES = (
    Table("longest pause, s", "cells", _summary),
    Table("missed requests, %", "cells", _missed),
    Table("errors", "cells", _errors),
    Table("lost elements / failed pops / failed pushes", "queues", _elements),
    Table(f"overwritten writes, with a timeout of {' / '.join(map(str, TIMEOUTS_S))} s", "overwrites", _overwritten),
)


class Matrix:
    """Some faults and systems, and a file with a line of JSON for each finished run."""

    def __init__(self, path: Path, settings: Settings, *, faults: Sequence[str], systems: Sequence[str]) -> None:
        self._path = path
        self._settings = settings
        self._faults = faults
        self._systems = systems

    def _finished(self) -> dict[Run, dict[str, Any]]:
        lines = [line for line in map(json.loads, self._path.read_text().splitlines()) if "overwrites" in line]
        found = {Run(*line["run"]): line for line in lines if Settings(*line["settings"]) == self._settings}
        return {run: line for run, line in found.items() if run.fault in self._faults and run.system in self._systems}

    def _missing(self, runs: int) -> list[Run]:
        finished = self._finished()
        return [
            run
            for number in range(1, runs + 1)
            for fault in self._faults
            for system in self._systems
            if (run := Run(number, fault, system)) not in finished and run.contender()
        ]

    def measure(self, *, runs: int, jobs: int, keep: Path | None) -> bool:
        """Do the runs that the file lacks, and return whether all have succeeded."""
        self._path.touch()
        missing = self._missing(runs)
        needed = {"ip", "iptables"} if missing else set()
        needed.update(each for run in missing for each in FAULTS[run.fault].programs + CONTENDERS[run.system].programs)
        if absent := sorted(each for each in needed if not programs.find(each)):
            raise SystemExit(programs.advice(absent))
        running: dict[int, BaseProcess] = {}
        starts_at = 0.0
        for index, run in enumerate(missing, 1):
            if len(running) >= jobs:
                for ended in running.keys() & multiprocessing.connection.wait(running):
                    running.pop(ended).join()
            # Starts take the most CPU time, so they are spread evenly.
            time.sleep(max(0.0, starts_at - time.monotonic()))
            starts_at = time.monotonic() + (START_S + self._settings.seconds) / jobs
            print(f"{index} of {len(missing)}: {run.fault}, {run.system}", file=sys.stderr, flush=True)
            process = multiprocessing.get_context("fork").Process(
                target=self._do, args=(run, keep, os.getpid()), name=str(run)
            )
            process.start()
            running[process.sentinel] = process
        for each in running.values():
            each.join()
        if failed := self._missing(runs):
            print(f"{len(failed)} runs have failed. The same command repeats them.", file=sys.stderr)
        return not failed

    def _do(self, run: Run, keep: Path | None, parent: int) -> None:
        """Do a run in a process of its own, and append its result to the file."""
        contender = run.contender()
        assert contender
        _isolate()
        dying_with(parent)()
        # A full garbage collection would stall the probes for about 60 ms, which would count as the server's pause.
        gc.disable()
        # Each probe that waits has a connection, which can be more than the usual limit of 1,024 files.
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        if keep:
            keep.mkdir(parents=True, exist_ok=True)
        with contextlib.ExitStack() as stack:
            base = keep or stack.enter_context(tempfile.TemporaryDirectory())
            folder = Path(tempfile.mkdtemp(prefix=f"{run.fault}-{run.system}-", dir=base)).resolve()
            result = _play(FAULTS[run.fault], contender, folder, self._settings)
        with self._path.open("a") as file:
            file.write(json.dumps({"run": run, "settings": self._settings, **result}) + "\n")

    def tables(self) -> str:
        """Return each of `TABLES` in Markdown."""
        finished = self._finished()
        lines = []
        for table in TABLES:
            columns = [(system, column) for system in self._systems for column in table.columns(CONTENDERS[system])]
            if not columns:
                continue
            lines += [
                f"| {' | '.join([table.title, *(column for _, column in columns)])} |",
                "|---" * (1 + len(columns)) + "|",
            ]
            for fault in self._faults:
                cells = [
                    [line[table.part][column] for run, line in finished.items() if run[1:] == (fault, system)]
                    for system, column in columns
                ]
                texts = [table.describe(each) if each else "not measured" for each in cells]
                lines.append(f"| {' | '.join([FAULTS[fault].title, *texts])} |")
            lines.append("")
        delay_s = max((line["delay_s"] for line in finished.values()), default=0.0)
        disturbed = sum(line["disturbed"] for line in finished.values())
        lines.append("Pauses and shares are the median (worst) of a cell's runs. Counts are their sum.")
        lines.append(f"Longest delay of a client itself: {delay_s:.2f} s.")
        lines.append(f"{disturbed} of {len(finished)} runs were disturbed by other load on the machine.")
        return "\n".join(lines)
