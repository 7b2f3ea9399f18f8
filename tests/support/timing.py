"""Plugins of pytest that measure the CPU time of each test, with its fixtures and its child processes."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections import Counter
from pathlib import Path

import pytest

from tools.soaking.usage import descendants

FILES_SHOWN = 20
FOLDER = Path(__file__).parents[2] / "build"


def cpu_time_s(*, with_running_children: bool) -> float:
    """Return the CPU time of this process and of its children that have ended. Finding the others is slower."""
    ticks = 0
    for pid in descendants(os.getpid()) if with_running_children else ():
        with contextlib.suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return sum(os.times()[:4]) + ticks / os.sysconf("SC_CLK_TCK")


class Stopwatch:
    """Adds `cpu_s` and `has_imported` to the report of each phase of a test. It runs in the workers."""

    def pytest_runtest_protocol(self, item: pytest.Item) -> None:
        self._has_nodes = item.get_closest_marker("cluster") is not None
        self._last = self._read()

    def _read(self) -> tuple[float, int]:
        return cpu_time_s(with_running_children=self._has_nodes), len(sys.modules)

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_makereport(self):
        report = yield
        (before_s, modules), self._last = self._last, self._read()
        report.cpu_s, report.has_imported = max(self._last[0] - before_s, 0.0), self._last[1] > modules
        return report


class Timing:
    """Ends a run with the files that took the most CPU time, for `--timing`."""

    def __init__(self, file_name: str) -> None:
        """The file gets a line for each test: its name, its CPU time and its wall time."""
        self._file = FOLDER / file_name
        self._cpu_s: Counter[str] = Counter()
        self._wall_s: Counter[str] = Counter()
        FOLDER.mkdir(exist_ok=True)
        self._file.write_text("")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = report.nodeid
        self._cpu_s[test] += getattr(report, "cpu_s", 0.0)  # A worker that has crashed reports none.
        self._wall_s[test] += report.duration
        if report.when == "teardown":
            with self._file.open("a") as file:
                file.write(json.dumps([test, round(self._cpu_s[test], 2), round(self._wall_s[test], 2)]) + "\n")

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        files: Counter[str] = Counter()
        for test, seconds in self._cpu_s.items():
            files[test.partition("::")[0]] += seconds
        terminalreporter.section("seconds of CPU time by file")
        for name, seconds in [*files.most_common(FILES_SHOWN), ("all files", files.total())]:
            terminalreporter.line(f"{seconds:7.0f}  {name}")
