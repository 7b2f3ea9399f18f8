"""Run the checks of the project, for `tools/test`. A failed check does not stop the others.

Tests with the marker `slow` run only with `--all`. All other arguments go to pytest, which ends with a
list of the ten slowest tests.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

from respkv.compilation import SWITCH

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


def run_tests(arguments: list[str]) -> int:
    """Run the selected tests, and return an exit code of pytest."""
    print("tests" if ALL in arguments else f"tests, without the slow ones ({ALL} adds them)", flush=True)
    selection = ["--timing"] if ALL in arguments else ["-m", "not slow"]
    options = [*ON_WORKERS, SHOW_SLOWEST, *selection, *(argument for argument in arguments if argument != ALL)]
    if ALL not in arguments or os.environ.get(SWITCH, "no") == "no":
        return run_pytest("tests", options)
    # A process loads either the sources or the compiled code.
    codes = [run_pytest("tests", [*options, "--compiled-scenes=without"])]
    codes.append(run_pytest("compiled scenes", [*options, "--compiled-scenes=only"]))
    return max((code for code in codes if code != EXIT_NO_TESTS), key=abs, default=EXIT_NO_TESTS)


def main(arguments: list[str]) -> int:
    """Run all checks. Return the exit code of pytest, or 1 if only another check failed."""
    # Without its cache, mypy takes most of a minute. So it runs while the tests wait for their nodes.
    with start_check("nice", "-n", "19", BIN / "mypy") as types:
        failed = [
            name for name, step in STATIC_STEPS.items() if not has_passed(name, start_check(BIN / step[0], *step[1:]))
        ]
        code = run_tests(arguments)
        if not has_passed("types", types):
            failed.append("types")
    if failed:
        print(f"failed besides the tests: {', '.join(failed)}")
    return code or int(bool(failed))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
