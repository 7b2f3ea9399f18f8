"""A plugin of pytest that ends a whole run with the time of each worker and of each folder."""

from __future__ import annotations

from collections import Counter

import pytest

FOLDERS_SHOWN = 20


class Timing:
    """Adds up the wall time of tests, with their fixtures. Tests that compete for a core take longer than alone."""

    def __init__(self) -> None:
        self._workers: Counter[str] = Counter()
        self._folders: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._workers[getattr(report, "worker_id", "main")] += report.duration
        self._folders["/".join(report.nodeid.partition("::")[0].split("/")[:2])] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for title, rows in (
            ("worker", sorted(self._workers.items())),
            ("folder", self._folders.most_common(FOLDERS_SHOWN)),
        ):
            terminalreporter.section(f"seconds by {title}")
            for name, seconds in rows:
                terminalreporter.line(f"{seconds:7.0f}  {name}")
