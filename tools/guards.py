"""Renew `guards.txt`, which names for each source file the test files that run its lines: `python -m tools.guards`.

Most tests reach the code through commands, so only running them shows what they guard. This runs all tests except
those for a release, uncompiled.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
from collections import Counter, defaultdict
from collections.abc import Mapping

from respkv.compilation import SWITCH
from tools.checks import run_pytest
from tools.selection import GUARDS_FILE, ROOT

RECORDING = ROOT / "build" / "guards"
LEFT_OUT = ["tests/simulation/test_rounds.py", "tests/processes/test_installation.py"]
"""They take minutes. The first runs most lines without aiming at any, and the second runs a copy of the sources."""
ALWAYS = {
    "commands/hashes": "commands/transcripts",
    "node/clients/session": "engine/ordering node/endings node/gaps node/mixes node/pipeline_order",
}
"""Test files that notice mistakes in lines which many others only run. They are added to the measured ones."""
REPEAT_WORTH = 2 / 3
"""What a line is still worth after a chosen file runs it. A test can run a line without noticing a mistake in it."""
FILES_MAX = 12
EXIT_TESTS_FAILED = 1
START_S = 3.0
"""What a test file costs besides its own CPU time."""


def record() -> int:
    """Run the tests, and note their lines and their CPU time. Return the exit code of pytest."""
    shutil.rmtree(RECORDING, ignore_errors=True)
    RECORDING.mkdir(parents=True)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ.update({"GUARDS_FOLDER": str(RECORDING), "PYTHONPATH": str(ROOT / "tools/recording"), SWITCH: "no"})
    options = ["-p", "sitecustomize", "--timing", "--require-programs", "-m", "not release"]
    return run_pytest("tests", [*options, *(f"--ignore={test}" for test in LEFT_OUT)])


def read_costs_s() -> dict[str, float]:
    """Return the CPU time of each test file."""
    costs_s: defaultdict[str, float] = defaultdict(float)
    for test, cpu_s, _ in map(json.loads, RECORDING.with_name("timing.jsonl").read_text().splitlines()):
        costs_s[test.partition("::")[0]] += cpu_s
    return costs_s


def read_recording() -> dict[str, dict[str, set[int]]]:
    """Return the lines that have run, by source file and test file."""
    lines: defaultdict[str, defaultdict[str, set[int]]] = defaultdict(lambda: defaultdict(set))
    for file in RECORDING.glob("*.py"):
        test = file.name.replace(":", "/")
        for source, number in map(str.split, set(file.read_text().splitlines())):
            lines[source][test].add(int(number))
    return {source: dict(by_test) for source, by_test in lines.items()}


def choose(lines: Mapping[str, set[int]], costs_s: Mapping[str, float]) -> list[str]:
    """Pick the test files for one source file, given the lines that each runs. Rarely run lines count the most."""
    runners = Counter(line for each in lines.values() for line in each)
    covers: Counter[int] = Counter()

    def worth(test: str) -> float:
        gain = sum(REPEAT_WORTH ** covers[line] / runners[line] for line in lines[test])
        return float(gain / (costs_s[test] + START_S) ** 0.5)

    chosen: list[str] = []
    while len(chosen) < min(FILES_MAX, len(lines)):
        chosen.append(max(sorted(lines.keys() - chosen), key=worth))
        covers.update(lines[chosen[-1]])
    return sorted(chosen)


def _short(path: str) -> str:
    return path.replace("/test_", "/").partition("/")[2].removesuffix(".py")


def write_table() -> None:
    costs_s = read_costs_s()
    rows = []
    for source, lines in sorted(read_recording().items()):
        tests = {*map(_short, choose(lines, costs_s)), *ALWAYS.get(_short(source), "").split()}
        rows.append(f"{_short(source)}: {' '.join(sorted(tests))}\n")
    GUARDS_FILE.write_text("".join(rows))


def main() -> int | str:
    argparse.ArgumentParser(description=__doc__).parse_args()
    code = record()
    if code in {0, EXIT_TESTS_FAILED}:
        write_table()
        print(f"wrote {GUARDS_FILE}" + ", but the tests that failed have not run all their lines" * code)
    return code


if __name__ == "__main__":
    sys.exit(main())
