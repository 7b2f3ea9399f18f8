"""Nodes that are forks of a process which has already imported them. Imports are most of the work of starting a node.

The process is the fork server of `multiprocessing`. It ends with the tests, and the nodes end with it.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
from collections.abc import Sequence
from importlib.machinery import ExtensionFileLoader
from pathlib import Path

from respkv.cli.entry import main
from respkv.cli.processes import dying_with
from respkv.compilation import HOT, SWITCH

_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(["tools.cluster.preloaded", __name__])


def wants_compiled() -> bool:
    """Return whether nodes must run compiled code."""
    return os.environ.get(SWITCH, "no") != "no"


def _check_compiled() -> None:
    loaded = [sys.modules[name] for name in HOT if name in sys.modules]
    interpreted = [module.__name__ for module in loaded if not isinstance(module.__loader__, ExtensionFileLoader)]
    assert not interpreted, f"{SWITCH} asks for compiled nodes, but {interpreted[0]} is not: run `respkv compile`"


def _run(arguments: Sequence[str], log_path: Path, environment: dict[str, str], *, must_be_compiled: bool) -> None:
    """Do what `respkv` does with these arguments, in a new process."""
    dying_with(os.getppid())()
    os.setpgid(0, 0)
    os.environ.clear()
    os.environ.update(environment)
    with log_path.open("ab") as log:
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())
    if must_be_compiled:
        _check_compiled()
    sys.argv[1:] = arguments
    sys.exit(main())


class Fork:
    """A forked process, with the methods of `subprocess.Popen` that the tests need."""

    def __init__(self, arguments: Sequence[str], *, log_path: Path) -> None:
        self._process = _CONTEXT.Process(
            target=_run,
            args=(arguments, log_path, dict(os.environ)),
            kwargs={"must_be_compiled": wants_compiled()},
            daemon=True,
        )
        self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float) -> int:
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired("respkv", timeout)
        return self._process.exitcode
