"""Runs `respkv up` on free ports."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

from respkv.cli.processes import dying_with
from tools.cluster.harness import LOG_LINES_SHOWN, PATIENCE_S, ROOT
from tools.cluster.wire import wire_to

RESPKV = (sys.executable, "-m", "respkv")


class Supervisor:
    """A `respkv up` process and its output."""

    def __init__(self, folder: Path, *arguments: str, command: Sequence[str] = RESPKV) -> None:
        self.process = subprocess.Popen(
            [*command, "up", "--dir", str(folder), *arguments],
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
            preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
        )
        assert self.process.stdout is not None
        self._output: IO[str] = self.process.stdout
        self._folder = folder
        self.said = ""

    def read_until(self, text: str) -> str:
        """Wait for a line with this text, and return all output up to it."""
        deadline = threading.Timer(PATIENCE_S, self.process.kill)
        deadline.start()
        try:
            while text not in self.said:
                line = self._output.readline()
                assert line, f"it ended or timed out without {text!r}:\n{self.said}{self._log_tails()}"
                self.said += line
        finally:
            deadline.cancel()
            deadline.join()
        return self.said

    def _log_tails(self) -> str:
        return "\n".join(
            f"{path.relative_to(self._folder)}: {line}"
            for path in sorted(self._folder.glob("*/respkv.log"))
            for line in path.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
        )

    def nodes(self) -> dict[str, tuple[int, int, list[str]]]:
        """Return the port, process id and start command of each node in the banner, by its name."""
        rows = re.findall(r"^  ([0-9a-f]{8}) +(\d+) +(\d+) +(.+)$", self.said, flags=re.MULTILINE)
        return {name: (int(port), int(pid), line.split()) for name, port, pid, line in rows}

    def stop(self, number: signal.Signals = signal.SIGINT) -> int:
        """Send a signal and return the exit code."""
        self.process.send_signal(number)
        self.said += self._output.read()
        return self.process.wait(PATIENCE_S)


@contextlib.contextmanager
def supervised(folder: Path, *arguments: str, command: Sequence[str] = RESPKV) -> Iterator[Supervisor]:
    supervisor = Supervisor(folder, *arguments, command=command)
    try:
        yield supervisor
    finally:
        # This also ends its nodes.
        supervisor.process.kill()
        supervisor.process.wait()
        supervisor.process.stdout.close()


def ask(port: int, *words: str) -> object:
    with wire_to(port) as wire:
        return wire.ask(*words)
