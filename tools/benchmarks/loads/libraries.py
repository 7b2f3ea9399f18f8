"""Jobs a second of Celery and BullMQ, which find their server through Sentinel.

Each has a program, whose environment names the Sentinels, the master and the database. For each number in its input it
adds this many jobs, waits until its worker has done them, and prints the seconds.

The jobs do nothing, and use database 1. The libraries share the cores with the servers, so the servers' CPU time for a
job is shown too.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple, TextIO

from tools import programs
from tools.benchmarks.loads.bench import Bench, System, median_us, ratio
from tools.benchmarks.rows import Figure, Figures
from tools.benchmarks.servers import valkey_sentinel
from tools.cluster.harness import HOST, ROOT, NodeProcess

HEADS = ("jobs a second", "respkv", "Valkey", "ratio", "μs of respkv for a job", "of Valkey", "Valkey / respkv")
DATABASE = 1
MASTER_NAME = f"db{DATABASE}"
WARMING_JOBS = 100


class Library(NamedTuple):
    """A job library."""

    title: str
    command: Sequence[str]
    jobs: int
    """In one round."""
    needs: Sequence[str] = ()


LIBRARIES = (
    Library("Celery", (sys.executable, "-m", "tools.benchmarks.loads.celery_jobs"), 400),
    Library("BullMQ", ("node", str(Path(__file__).with_name("bullmq_jobs.cjs"))), 1000, ("node", "bullmq")),
)


class Round(NamedTuple):
    """The result of some jobs."""

    jobs_per_s: float
    processor_us: float
    """Of the servers, for one job."""


@contextlib.contextmanager
def _running(
    library: Library, system: System, sentinels: Sequence[NodeProcess], log: TextIO
) -> Iterator[Callable[[int], Round]]:
    """Run the program of a library, and return a function that lets it do jobs."""
    # Celery's variables would override the addresses.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}
    environment["SENTINELS"] = json.dumps([(HOST, node.port) for node in sentinels])
    environment |= {"MASTER_NAME": MASTER_NAME, "DATABASE": str(DATABASE), "NODE_PATH": str(programs.NODE_MODULES)}
    pipe = subprocess.PIPE
    with subprocess.Popen(
        library.command, cwd=ROOT, env=environment, stdin=pipe, stdout=pipe, stderr=log, text=True, process_group=0
    ) as program:

        def do_jobs(count: int) -> Round:
            assert program.stdout is not None
            before_s = system.processor_s()
            print(count, file=program.stdin, flush=True)
            seconds = program.stdout.readline()
            assert seconds, f"the program of {library.title} has ended; see {log.name}"
            system.wait_quiet()
            return Round(count / float(seconds), 1e6 * (system.processor_s() - before_s) / count)

        try:
            yield do_jobs
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)


def jobs(bench: Bench, *, library: Library) -> Figures:
    missing = [name for name in library.needs if programs.find(name) is None]
    assert not missing, programs.advice(missing)
    with (
        bench.respkv() as ours,
        bench.valkey() as theirs,
        valkey_sentinel(theirs.nodes[0], name=MASTER_NAME) as sentinel,
        (bench.folder / "library.log").open("a") as log,
        _running(library, ours, ours.nodes, log) as on_ours,
        _running(library, theirs, [sentinel], log) as on_theirs,
    ):
        for do_jobs in (on_ours, on_theirs):
            do_jobs(bench.scaled(WARMING_JOBS))
        rounds = bench.in_turn([partial(do_jobs, bench.scaled(library.jobs)) for do_jobs in (on_ours, on_theirs)])
    own, other = ([each.jobs_per_s for each in found] for found in rounds)
    rates = (f"{statistics.median(own):,.0f}", f"{statistics.median(other):,.0f}", str(ratio(own, other)))
    own, other = ([each.processor_us for each in found] for found in rounds)
    yield Figure(library.title, (*rates, median_us(own), median_us(other), str(ratio(other, own))))
