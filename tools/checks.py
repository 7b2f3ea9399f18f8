"""Run the checks of the project, for `tools/test`. A failed check does not stop the others.

Tests with the marker `slow` run only with `--slow`, `--all` or a path. `--all` adds those with the marker `release`.
`selection` finds the tests for a source file. `--stage=NAME` runs one part of `--all`. All other arguments go to
pytest, which ends with a list of the ten slowest tests.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

from respkv.compilation import SWITCH
from tools.selection import SelectionError, select

BIN = Path(sys.executable).parent
PYTEST = [sys.executable, "-m", "pytest"]
STATIC_TESTS = ["tests/test_tidy.py", "tests/test_layout.py"]
"""They parse all files, so they share one process."""
FIRST_STEPS = {"format": ["ruff", "format", "--check", "--quiet", "."], "lint": ["ruff", "check", "--quiet", "."]}
BACKGROUND_STEPS = {
    "import contracts": ["lint-imports"],
    "layout": ["python", "-m", "pytest", "--quiet", "--noconftest", "-p", "no:cacheprovider", *STATIC_TESTS],
    "types": ["mypy"],
}
"""They take from seconds to a minute, so they run while the tests wait for their nodes."""
WORKERS_COUNT = 3
ON_WORKERS = ["-n", str(WORKERS_COUNT), "--dist", "loadgroup"]
"""Options of pytest-xdist. Tests with real nodes often wait, so three workers keep two cores busy. `tests/conftest.py`
makes the groups."""
SHOW_SLOWEST = "--durations=10"
SLOW, ALL = "--slow", "--all"
STAGE = "--stage="
STATIC = "static"
QUICK = ["-m", "not slow"]
TEST_STAGES = {
    "unit": ["--compiled-scenes=without", "-m", "not cluster and not release"],
    "real-nodes": ["--compiled-scenes=without", "-m", "cluster and not release"],
    "scenes": ["--compiled-scenes=only"],
    "release": ["-m", "release"],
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


def run_pytest(name: str, options: list[str], output: IO[str] | None = None, *, first_port_share: int = 0) -> int:
    """Run pytest and return its exit code."""
    started = time.monotonic()
    command = [*PYTEST, *ON_WORKERS, SHOW_SLOWEST, *[f"--ignore={test}" for test in STATIC_TESTS], *options]
    variables = os.environ | {"FIRST_PORT_SHARE": str(first_port_share)}
    code = subprocess.run(command, stdout=output, env=variables, check=False).returncode
    verdict = {0: "ok", EXIT_NO_TESTS: "none selected"}.get(code, f"FAILED (exit code {code})")
    print(f"{name:<18}{verdict}  {time.monotonic() - started:.1f} s", file=output, flush=True)
    return code


def run_quick_tests(arguments: list[str]) -> int:
    print(f"tests, without the slow ones ({SLOW} adds them)", flush=True)
    if not Path(".pytest_cache").exists():
        # Otherwise each worker of a first run would compile the same files to bytecode.
        subprocess.run([*PYTEST, "--collect-only", "-qq", *QUICK], capture_output=True, check=False)
    return run_pytest("tests", [*QUICK, *arguments])


def run_tests(arguments: list[str], *, has_paths: bool) -> int:
    """Run the selected tests, and return an exit code of pytest."""
    options = [argument for argument in arguments if argument not in {SLOW, ALL}]
    if options == arguments:
        return run_pytest("tests", options) if has_paths else run_quick_tests(options)
    options = ["--timing", *([] if ALL in arguments else ["-m", "not release"]), *options]
    if os.environ.get(SWITCH, "no") == "no":
        return run_pytest("tests", options)
    # A process loads either the sources or the compiled code. The scenes use the cores while real nodes wait.
    with tempfile.TemporaryFile("a+") as output, ThreadPoolExecutor() as pool:
        of_scenes = ["-n", "2", *options, "--compiled-scenes=only"]
        scenes = pool.submit(run_pytest, "compiled scenes", of_scenes, output, first_port_share=WORKERS_COUNT)
        codes = [run_pytest("tests", [*options, "--compiled-scenes=without"])]
        print("waiting for the compiled scenes", flush=True)
        codes.append(scenes.result())
        output.seek(0)
        print(output.read(), end="", flush=True)
    return max((code for code in codes if code != EXIT_NO_TESTS), key=abs, default=EXIT_NO_TESTS)


def run_checks(tests: Callable[[], int]) -> int:
    """Run the static checks and some tests. Return the exit code of pytest, or 1 if only another check failed."""
    with contextlib.ExitStack() as stack:
        running = {
            name: stack.enter_context(start_check("nice", "-n", "10", BIN / step[0], *step[1:]))
            for name, step in BACKGROUND_STEPS.items()
        }
        failed = [
            name for name, step in FIRST_STEPS.items() if not has_passed(name, start_check(BIN / step[0], *step[1:]))
        ]
        code = tests()
        failed += [name for name, check in running.items() if not has_passed(name, check)]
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
    others = [argument for argument in arguments if argument not in {SLOW, ALL}]
    return run_pytest(stage, ["--timing", *TEST_STAGES[stage], *others])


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
    # The tests start many nodes. From cached bytecode, each starts in less than half of the time.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
