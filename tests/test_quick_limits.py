"""The quick run fails when a test, or all tests together, take too much CPU time."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tools.cluster.harness import ROOT

pytestmark = pytest.mark.slow

CONFTEST = """
from tests.support import quick_limits, timing

quick_limits.TEST_S_MAX, quick_limits.RUN_S_MAX, quick_limits.slowness = 0.2, 0.25, lambda: 1

def pytest_configure(config):
    config.pluginmanager.register(timing.Stopwatch())
    config.pluginmanager.register(quick_limits.QuickLimits(is_quick=True))
"""
TESTS = """
import time, pytest

def test_busy():
    end = time.process_time() + 0.3
    while time.process_time() < end:
        pass

@pytest.mark.quick
def test_listed():
    test_busy()

def test_waiting():
    time.sleep(0.3)
"""


@pytest.mark.parametrize(
    ("name", "code", "said"),
    [
        ("busy", 1, ["1 failed", "`slow`"]),
        ("listed", 1, ["1 passed", "quick tests took"]),
        ("waiting", 0, ["1 passed"]),
    ],
)
def test_cpu_time_is_limited_and_waiting_is_not(tmp_path, name, code, said):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_sample.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-k", f"test_{name}"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, [text for text in said if text not in done.stdout]) == (code, []), done.stdout
