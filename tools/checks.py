"""Run the checks of the project, for `tools/test`. A failed check does not stop the others.

Tests with the marker `slow` run only with `--all` or a path. `selection` finds the tests for a source file.
`--stage=NAME` runs one part of `--all`. All other arguments go to pytest, which ends with a list of the ten slowest
tests.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from respkv.compilation import SWITCH
from tools.selection import SelectionError, select

BIN = Path(sys.executable).parent
STATIC_STEPS = {
    "format": ["ruff", "format", "--check", "--quiet", "."],
    "lint": ["ruff", "check", "--quiet", "."],
    "import contracts": ["lint-imports"],
}
ON_WORKERS = ["-n", "3", "--dist", "loadgroup"]
"""Options of pytest-xdist. Tests with real nodes often wait, so three workers keep two cores busy. `tests/conftest.py`
makes the groups."""
SHOW_SLOWEST = "--durations=10"
ALL = "--all"
STAGE = "--stage="
STATIC = "static"
TEST_STAGES = {
    "unit": ["--compiled-scenes=without", "-m", "not cluster"],
    "real-nodes": ["--compiled-scenes=without", "-m", "cluster"],
    "scenes": ["--compiled-scenes=only"],
}
"""Options of pytest. Each test is in exactly one stage. `.ci/run` has the same names."""
EXIT_USAGE = 2
EXIT_NO_TESTS = 5
EXIT_INTERRUPTED = 130


def start_check(*command: str | Path) -> subprocess.Popen[str]:
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def has_passed(name: str, check: subprocess.Popen[str]) -> bool:
    """Wait for a check, and show its output if it failed."""
    output, _ = check.communicate()
    print(f"{name:<18}FAILED\n{output}" if check.returncode else f"{name:<18}ok", flush=True)
    return not check.returncode


def run_pytest(name: str, options: list[str]) -> int:
    """Run pytest and return its exit code."""
    started = time.monotonic()
    # The tests start many nodes. From cached bytecode, each starts in less than half of the time.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    code = subprocess.run([sys.executable, "-m", "pytest", *options], check=False, env=environment).returncode
    verdict = {0: "ok", EXIT_NO_TESTS: "none selected"}.get(code, f"FAILED (exit code {code})")
    print(f"{name:<18}{verdict}  {time.monotonic() - started:.1f} s", flush=True)
    return code


def run_tests(arguments: list[str], *, has_paths: bool) -> int:
    """Run the selected tests, and return an exit code of pytest."""
    is_quick = ALL not in arguments and not has_paths
    print(f"tests, without the slow ones ({ALL} adds them)" if is_quick else "tests", flush=True)
    selection = ["-m", "not slow"] if is_quick else ["--timing"] if ALL in arguments else []
    options = [*ON_WORKERS, SHOW_SLOWEST, *selection, *(argument for argument in arguments if argument != ALL)]
    if ALL not in arguments or os.environ.get(SWITCH, "no") == "no":
        return run_pytest("tests", options)
    # A process loads either the sources or the compiled code.
    codes = [run_pytest("tests", [*options, "--compiled-scenes=without"])]
    codes.append(run_pytest("compiled scenes", [*options, "--compiled-scenes=only"]))
    return max((code for code in codes if code != EXIT_NO_TESTS), key=abs, default=EXIT_NO_TESTS)


def run_checks(tests: Callable[[], int]) -> int:
    """Run the static checks and some tests. Return the exit code of pytest, or 1 if only another check failed."""
    # Without its cache, mypy takes most of a minute. So it runs while the tests wait for their nodes.
    with start_check("nice", "-n", "19", BIN / "mypy") as types:
        failed = [
            name for name, step in STATIC_STEPS.items() if not has_passed(name, start_check(BIN / step[0], *step[1:]))
        ]
        code = tests()
        if not has_passed("types", types):
            failed.append("types")
    if failed:
        print(f"failed besides the tests: {', '.join(failed)}")
    return code or int(bool(failed))


def run_stage(stage: str, arguments: list[str]) -> int:
    """Run one part of what `--all` runs, and return its exit code."""
    if stage == STATIC:
        return run_checks(lambda: 0)
    if stage not in TEST_STAGES:
        print(f"unknown stage '{stage}': choose one of {', '.join([STATIC, *TEST_STAGES])}", file=sys.stderr)
        return EXIT_USAGE
    others = [argument for argument in arguments if argument != ALL]
    return run_pytest(stage, [*ON_WORKERS, SHOW_SLOWEST, "--timing", *TEST_STAGES[stage], *others])


def main(arguments: list[str]) -> int:
    stages = [argument.removeprefix(STAGE) for argument in arguments if argument.startswith(STAGE)]
    try:
        paths, others = select([argument for argument in arguments if not argument.startswith(STAGE)])
    except SelectionError as error:
        print(error, file=sys.stderr)
        return EXIT_USAGE
    if stages:
        return run_stage(",".join(stages), [*others, *paths])
    return run_checks(lambda: run_tests([*others, *paths], has_paths=bool(paths)))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
