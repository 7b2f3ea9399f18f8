"""Runs the programs of `tests/libraries/programs`. Each has its own process, because libraries keep global settings."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tools.cluster.harness import PATIENCE_S, ROOT
from tools.large_clients import go_redis_variables
from tools.programs import GO_OFFLINE, LARGE_CLIENTS, NODE_MODULES

PROGRAMS = ROOT / "tests" / "libraries" / "programs"
PATIENT = ["--request-timeout", "20000", "--lua-time-limit", "20000", "--gossip-interval", "1000"]
"""Directives of nodes that share their processors with such programs."""


class Program:
    """A running program. What it writes to stderr is part of the output of the test."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process

    def has_exited(self) -> bool:
        return self._process.poll() is not None

    def write(self, line: str) -> None:
        self._process.stdin.write(f"{line}\n".encode())

    def read(self) -> str:
        """Wait for the next line of its output."""
        assert select.select([self._process.stdout], [], [], PATIENCE_S)[0], "the program prints nothing"
        line = self._process.stdout.readline()
        assert line, "the program has ended"
        return line.decode().strip()

    def finish(self) -> int:
        """End its input, and return its exit code."""
        self._process.stdin.close()
        return self._process.wait(PATIENCE_S)


def command_for(name: str, folder: Path, python: str) -> tuple[list[str | Path], dict[str, str]]:
    """Return the command that runs a program, and the variables that its language needs."""
    path = PROGRAMS / name
    if path.suffix == ".go":
        with_debians = GO_OFFLINE | {"GOPATH": "/usr/share/gocode", "GOCACHE": str(folder.parent / "go-cache")}
        variables = go_redis_variables() if name == "ports_go_redis.go" else with_debians
        return ["go", "run", path, PROGRAMS / "ports_protocol.go"], variables | {"GOTMPDIR": str(folder)}
    if path.suffix == ".java":
        return ["java", "-XX:TieredStopAtLevel=1", "--class-path", LARGE_CLIENTS["jedis"] / "*", path], {}
    return [{".py": python, ".cjs": "node", ".php": "php", ".rb": "ruby"}[path.suffix], path], {}


@contextlib.contextmanager
def running_program(name: str, folder: Path, *, python: str = sys.executable, **variables: str) -> Iterator[Program]:
    """Run a program with these environment variables. At the end, kill it and the workers that it has started."""
    command, of_language = command_for(name, folder, python)
    environment = os.environ | {"PYTHONPATH": str(PROGRAMS), "NODE_PATH": str(NODE_MODULES)} | of_language | variables
    # Compiling the libraries takes most of the time, so the programs of a session share their bytecode.
    environment |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(folder.parent / "bytecode")}
    with subprocess.Popen(
        command, cwd=folder, env=environment, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0
    ) as process:
        try:
            yield Program(process)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
