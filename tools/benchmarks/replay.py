"""Builds and runs the client `load.c`, and encodes the operations that it replays."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from tools.cluster.wire import Word, packed

Command = Sequence[Word]
Operation = Sequence[Command]
"""Commands that a client sends together."""
CLIENTS = 50
RUN_S_MAX = 600


class ReplayError(Exception):
    """The client has failed, for instance at an error reply."""


class Run(NamedTuple):
    """What the client reports."""

    operations: int
    seconds: float
    latencies_s: list[float]
    """Only at a fixed rate."""


def encode(operations: Iterable[Operation]) -> bytes:
    return b"".join(b"*%d\r\n%b" % (len(each), b"".join(packed(*words) for words in each)) for each in operations)


class Replayer:
    """The client, compiled into a folder."""

    def __init__(self, folder: Path) -> None:
        self._program, self._file = folder / "load", folder / "operations"
        subprocess.run(["cc", "-O2", "-o", self._program, Path(__file__).with_name("load.c")], check=True)

    def play(
        self,
        operations: bytes,
        ports: Sequence[int],
        *,
        greeting: Operation = (),
        clients: int = CLIENTS,
        depth: int = 1,
        rate: float = 0,
        seconds: float = 0,
        expected: str = "",
        is_grpc: bool = False,
    ) -> Run:
        """Send what `encode` has returned. The top of `load.c` explains the options."""
        self._file.write_bytes(encode([greeting]) + operations)
        options = ["-c", clients, "-P", depth, "-r", rate, "-t", seconds, "-e", expected, *(["-g"] if is_grpc else [])]
        command = [str(word) for word in (self._program, *options, self._file, *ports)]
        done = subprocess.run(command, capture_output=True, errors="replace", check=False, timeout=RUN_S_MAX)
        if done.returncode:
            raise ReplayError(done.stderr.strip() or f"the client has ended with code {done.returncode}")
        count, took_s, *latencies_s = done.stdout.split()
        return Run(int(count), float(took_s), [float(each) for each in latencies_s])
