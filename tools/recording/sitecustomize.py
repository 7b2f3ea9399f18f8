"""Record which lines of respkv each test file runs. `tools/guards.py` makes every Python process import this file.

Each line is reported only once, so the tests run at nearly their usual speed. It is written at once, because tests
kill their nodes, and coverage.py would lose the data of those. PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import contextlib
import os
import sys
from pathlib import Path
from types import CodeType
from typing import Any

FOLDER = os.environ.get("GUARDS_FOLDER", "")
ROOT = f"{Path(__file__).parents[2]}/"
IS_FUNCTION = 2
"""`inspect.CO_NEWLOCALS`. The top levels of modules and classes lack it."""
monitoring: Any = getattr(sys, "monitoring", None)
_descriptors: dict[str, int] = {}


def on_start(code: CodeType, _offset: int) -> object:
    if code.co_filename.startswith(f"{ROOT}respkv/") and code.co_flags & IS_FUNCTION:
        monitoring.set_local_events(monitoring.COVERAGE_ID, code, monitoring.events.LINE)
    return monitoring.DISABLE


def on_line(code: CodeType, line: int) -> object:
    test = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]
    # Some tests take away the descriptors or the permissions of a process.
    with contextlib.suppress(OSError):
        if test:
            if test not in _descriptors:
                while _descriptors:
                    os.close(_descriptors.popitem()[1])
                path = Path(FOLDER, test.replace("/", ":"))
                _descriptors[test] = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            os.write(_descriptors[test], f"{code.co_filename.removeprefix(ROOT)} {line}\n".encode())
    return monitoring.DISABLE


def pytest_runtest_logstart(nodeid: str) -> None:
    """Report all lines again for each test file. This module is also a plugin of pytest."""
    if _descriptors and nodeid.partition("::")[0] not in _descriptors:
        monitoring.restart_events()


if FOLDER and monitoring is not None:
    monitoring.use_tool_id(monitoring.COVERAGE_ID, "guards")
    monitoring.register_callback(monitoring.COVERAGE_ID, monitoring.events.PY_START, on_start)
    monitoring.register_callback(monitoring.COVERAGE_ID, monitoring.events.LINE, on_line)
    monitoring.set_events(monitoring.COVERAGE_ID, monitoring.events.PY_START)
