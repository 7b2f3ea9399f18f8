"""A plugin of pytest that keeps the quick run from growing. It limits the CPU time of each quick test, and of all.

The limits are for a 2.0 GHz Xeon, and grow in proportion on a slower machine. Waiting for a busy core does not count.
"""

from __future__ import annotations

import time

import pytest

TEST_S_MAX = 1.0
RUN_S_MAX = 240.0
WHOLE_RUN_FACTOR = 3
"""In a run with the slow tests, a quick one may take this much longer, because the process holds many more objects."""
REFERENCE_S = 0.18
"""The CPU time of the loop in `slowness` on that Xeon."""


def slowness() -> float:
    """Return how many times slower this machine is now, but at least 1."""
    started = time.thread_time()
    for _ in range(50):
        sorted({str(number): number for number in range(10_000)})
    return max((time.thread_time() - started) / REFERENCE_S, 1.0)


def _exceeds(seconds: float, limit_s: float) -> bool:
    return seconds > limit_s and seconds > limit_s * slowness()


class QuickLimits:
    """Uses the figures of `timing.Stopwatch`."""

    def __init__(self, *, is_quick: bool) -> None:
        self._is_quick = is_quick
        self._total_s = 0.0

    def _is_limited(self, item: pytest.Item) -> bool:
        # Only the quick run shortens property tests. The CPU time of real nodes depends on how long they have to wait.
        exempt = {"slow", "quick", "cluster"} | (set() if self._is_quick else {"hypothesis"})
        return exempt.isdisjoint(marker.name for marker in item.iter_markers())

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        # The first import of a library can take seconds, and says nothing about the test that happens to need it first.
        if report.when == "call" and report.passed and not report.has_imported and self._is_limited(item):
            limit_s = TEST_S_MAX if self._is_quick else TEST_S_MAX * WHOLE_RUN_FACTOR
            if _exceeds(report.cpu_s, limit_s):
                report.outcome = "failed"
                report.longrepr = (
                    f"it took {report.cpu_s:.1f} s of CPU time, and the limit of a quick test is {TEST_S_MAX:g} s. "
                    "Give it the marker `slow`, or `quick` if its package has no other quick test of this kind"
                )
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._total_s += getattr(report, "cpu_s", 0.0)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._is_quick and not hasattr(session.config, "workerinput") and _exceeds(self._total_s, RUN_S_MAX):
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED
            session.config.get_terminal_writer().line(
                f"\nFAILED: the quick tests took {self._total_s:.0f} s of CPU time, and the limit is {RUN_S_MAX:g} s. "
                "`./tools/test --timing` shows which files need the marker `slow`"
            )
