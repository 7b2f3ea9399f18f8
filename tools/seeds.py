"""Play many fresh seeds of all kinds on idle cores.

python tools/seeds.py 5000    # until 5,000 seeds have been played
python tools/seeds.py 90m     # until they have been played for 90 minutes (s, m or h)

Ctrl-C stops the run, and the same command resumes it. The results belong to the present sources of respkv, so after an
edit a new run begins. The run pauses while a benchmark or another measurement runs on this machine.
Exit code 0: all seeds were played and have passed; 1: a seed has failed; 130: stopped before the end.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import gc
import itertools
import multiprocessing
import os
import re
import resource
import secrets
import shlex
import signal
import sys
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from tools import simulate  # noqa: E402 - it loads the compiled code, so it comes first

# isort: split
from respkv.cli.processes import dying_with  # noqa: E402
from respkv.compilation import compiled_folder, is_turned_off  # noqa: E402

KINDS = (
    "",
    "--mixed",
    "--linearizable",
    "--gray",
    "--regions",
    "--waking",
    "--operator",
    "--pipelines",
    "--overload",
    "--paged",
    "--mixed --paged",
    "--mixed --with 'change streams'",
    "--linearizable --with shards",
    "--with fields",
    "--with backups",
    "--reads",
    "--mixed --reads",
    "--regions --reads",
)
"""Options of `simulate.py`. The seeds take turns among them."""
FRESH_SEEDS = range(10**6, 10**9)
SEED_CPU_S_MAX = 900
"""A seed that takes more CPU time fails, so that an endless loop does not stop the run."""
MEASUREMENT = re.compile(
    rb"^[^\0]*python[\d.]*\0(-\w+\0)*([^\0]*[/.])?(benchmark|benchmarks[/.]\w+|chaos|soak|large_cluster)(\.py)?\0"
)
"""The command line of a tool that needs the machine for itself."""
LOOK_S, LINE_S = 0.5, 30.0
"""How often the run looks for measurements, and how often it prints its progress to a file."""
SECONDS_BY_UNIT = {"s": 1, "m": 60, "h": 3600}
VIOLATION_CHARACTERS_MAX = 300
EXIT_STOPPED = 130


class Goal(NamedTuple):
    """When a run ends. One of the two is infinite."""

    seeds: float = float("inf")
    seconds: float = float("inf")


class Result(msgspec.Struct):
    """One line of a journal."""

    place: int
    """How many seeds of the run come before this one."""
    seed: int
    kind: str
    violation: str = ""
    cpu_s: float = 0.0
    elapsed_s: float = 0.0
    """How long the run had played when this seed ended, without stops and pauses."""

    def arguments(self) -> list[str]:
        return [*shlex.split(self.kind), "--seed", str(self.seed)]


def parse_goal(text: str) -> Goal:
    if not (found := re.fullmatch(r"([1-9]\d*)([smh]?)", text)):
        raise argparse.ArgumentTypeError(f"expected a number of seeds, or a time such as 90s, 30m or 2h, not {text!r}")
    return Goal(seconds=int(found[1]) * SECONDS_BY_UNIT[found[2]]) if found[2] else Goal(seeds=int(found[1]))


def is_measurement_running() -> bool:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if MEASUREMENT.match(path.read_bytes()):
                return True
    return False


def _play(result: Result, pipe: Connection, parent: int) -> None:
    """Play a seed in a process of its own, so that a crash of compiled code fails only this seed."""
    dying_with(parent)()
    os.nice(19)
    resource.setrlimit(resource.RLIMIT_CPU, (SEED_CPU_S_MAX, SEED_CPU_S_MAX + 1))
    verdict, cpu_s = simulate.play_seed(result.seed, simulate.parse(result.arguments()))
    lines = verdict.violations[0].strip().splitlines() if verdict.violations else [""]
    pipe.send((lines[-1 if lines[0].startswith("Traceback") else 0][:VIOLATION_CHARACTERS_MAX], cpu_s))


class Run:
    """Plays the seeds that a journal lacks, and appends their results to it."""

    def __init__(self, journal: BinaryIO, goal: Goal, *, first_seed: int | None) -> None:
        """Raises ValueError if the file is no journal, or one of other seeds."""
        self._journal, self._goal = journal, goal
        journal.seek(0)
        whole, end, torn = journal.read().rpartition(b"\n")
        self.results = [msgspec.json.decode(line, type=Result) for line in whole.splitlines()]
        if not b'{"place":'.startswith(torn[:9]):
            raise ValueError("its last line is no result")
        journal.truncate(len(whole + end))
        self._first_seed = secrets.choice(FRESH_SEEDS) if first_seed is None else first_seed
        if self.results:
            self._first_seed = self.results[0].seed - self.results[0].place
        if first_seed not in {None, self._first_seed}:
            raise ValueError(f"its first seed is {self._first_seed}")
        self._elapsed_s = max((each.elapsed_s for each in self.results), default=0.0)
        self._running: dict[Connection, tuple[Result, multiprocessing.context.ForkProcess]] = {}
        self._shown_at = 0.0
        self.is_stopped = False

    def _unplayed(self) -> Iterator[Result]:
        played = {each.place for each in self.results}
        for place in itertools.count():
            if place >= self._goal.seeds or self._elapsed_s >= self._goal.seconds:
                return
            if place not in played:
                yield Result(place, self._first_seed + place, KINDS[place % len(KINDS)])

    def stop(self, *_: object) -> None:
        self.is_stopped = True

    def play(self, processes: int) -> None:
        unplayed = self._unplayed()
        while not self.is_stopped:
            began = time.monotonic()
            for result in itertools.islice(unplayed, processes - len(self._running)):
                self._start(result)
            if not self._running:
                break
            ended = wait(self._running, LOOK_S)
            self._elapsed_s += time.monotonic() - began
            for pipe in [each for each in self._running if each in ended]:
                self._finish(pipe)
            self._show_progress()
            self._wait_for_measurements()
        self._signal(signal.SIGKILL)

    def _start(self, result: Result) -> None:
        receiver, sender = multiprocessing.Pipe(duplex=False)
        process = multiprocessing.get_context("fork").Process(target=_play, args=(result, sender, os.getpid()))
        process.start()
        sender.close()
        self._running[receiver] = result, process

    def _finish(self, pipe: Connection) -> None:
        result, process = self._running.pop(pipe)
        process.join()
        with pipe:
            try:
                result.violation, result.cpu_s = pipe.recv()
            except EOFError:
                code = process.exitcode or 0
                result.violation = f"its process has ended: {signal.strsignal(-code) if code < 0 else f'code {code}'}"
        result.elapsed_s = self._elapsed_s
        self.results.append(result)
        self._journal.write(msgspec.json.encode(result) + b"\n")
        self._journal.flush()
        if result.violation:
            _show(describe_failure(result))

    def _signal(self, number: signal.Signals) -> None:
        for _, process in self._running.values():
            if process.pid is not None and process.is_alive():
                os.kill(process.pid, number)

    def _wait_for_measurements(self) -> None:
        if is_measurement_running():
            self._signal(signal.SIGSTOP)
            _show("paused until a measurement has ended")
            while not self.is_stopped and is_measurement_running():
                time.sleep(4 * LOOK_S)
            self._signal(signal.SIGCONT)

    def _show_progress(self) -> None:
        if self.results and (sys.stderr.isatty() or time.monotonic() >= self._shown_at + LINE_S):
            self._shown_at = time.monotonic()
            done = min(max(len(self.results) / self._goal.seeds, self._elapsed_s / self._goal.seconds), 1.0)
            failed = sum(bool(each.violation) for each in self.results)
            left_min = self._elapsed_s * (1 - done) / done / 60
            _show(f"{done:.0%}: {len(self.results)} seeds, {failed} failed, {left_min:.0f} min left", stays=False)


def _show(text: str, *, stays: bool = True) -> None:
    """On a terminal, the next line replaces one that does not stay."""
    end = "\033[K" + ("\n" if stays else "\r") if sys.stderr.isatty() else "\n"
    print(text, end=end, file=sys.stderr, flush=True)


def describe_failure(result: Result) -> str:
    return f".venv/bin/python tools/simulate.py {shlex.join(result.arguments())} -v\n    {result.violation}"


def summarize(results: list[Result]) -> None:
    print(f"{'kind':<34}{'seeds':>7}{'failed':>8}{'CPU s':>8}")
    rows = {kind or "plain": [each for each in results if each.kind == kind] for kind in KINDS} | {"all": results}
    for name, row in rows.items():
        failed = sum(bool(each.violation) for each in row)
        print(f"{name:<34}{len(row):7d}{failed:8d}{sum(each.cpu_s for each in row):8.0f}")
    if failures := [each for each in results if each.violation]:
        print("\nTo repeat the failures:", *map(describe_failure, failures), sep="\n")


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("goal", type=parse_goal, metavar="NUMBER|TIME", help="including what was played before a stop")
    parser.add_argument("--dir", type=Path, default=ROOT / "build/seeds", help="for the results (default: build/seeds)")
    parser.add_argument("--first", type=int, metavar="SEED", help="the first seed (default: a random one)")
    parser.add_argument(
        "--processes", type=int, default=len(os.sched_getaffinity(0)), help="default: one for each core"
    )
    options = parser.parse_args(arguments)
    if options.processes < 1:
        parser.error("--processes must be at least 1")
    compiled = compiled_folder()
    path = options.dir / f"{compiled.name[:16]}.jsonl"
    with contextlib.ExitStack() as stack:
        try:
            options.dir.mkdir(parents=True, exist_ok=True)
            journal = stack.enter_context(path.open("a+b"))
            fcntl.flock(journal, fcntl.LOCK_EX | fcntl.LOCK_NB)
            run = Run(journal, options.goal, first_seed=options.first)
        except BlockingIOError:
            parser.error(f"another run uses {path}. Stop it, or choose another --dir")
        except (OSError, ValueError, msgspec.DecodeError) as error:
            parser.error(f"cannot use {path}: {error}. Choose another --dir")
        _show(f"{len(run.results)} seeds have been played on these sources; results go to {path}")
        if is_turned_off() or not compiled.is_dir():
            _show("the code is not compiled, so seeds take twice as long")
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, run.stop)
        gc.freeze()
        run.play(options.processes)
    _show("stopped; the same command resumes the run" if run.is_stopped else "")
    summarize(run.results)
    return 1 if any(each.violation for each in run.results) else EXIT_STOPPED * run.is_stopped


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
