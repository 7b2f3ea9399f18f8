"""Network namespaces, for tests that listen beyond the loopback interface.

Nothing outside a namespace can reach what listens in it.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from respkv.cli.processes import dying_with
from tools.cluster.harness import PATIENCE_S, ROOT

UNSHARE = ("unshare", "--user", "--map-root-user", "--net")
needs_namespace = pytest.mark.stock("ip", "unshare")


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True)


def run_in_namespace(scene: Callable[[Path], None], folder: Path, *, within_s: float = PATIENCE_S) -> None:
    """Call a function of a module in a new process, whose network has only a loopback interface. It needs no root."""
    refusal = subprocess.run([*UNSHARE, "true"], capture_output=True, text=True, check=False)
    if refusal.returncode:
        pytest.skip(f"this system allows no network namespace: {refusal.stderr.strip()}")
    program = f"import pathlib, sys, {scene.__module__} as module; module.{scene.__name__}(pathlib.Path(sys.argv[1]))"
    done = subprocess.run(
        [*UNSHARE, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, "-c", program, str(folder)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=within_s,
        check=False,
        preexec_fn=dying_with(os.getpid()),
    )
    assert done.returncode == 0, done.stdout + done.stderr
