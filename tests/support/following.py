"""Runs `respkv import --follow` or `respkv export` as a process, and reads what it prints."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from tests.support.copy_servers import Server
from tools.cluster.harness import wait_until

PATIENCE_S = 120
NO_FAULTS = "cluster_source.LiveCluster.quiet_s = lambda _: 0"
"""Spares an export the seconds in which it would notice that a node is cut off."""


class Following:
    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process, self._output, self._read_until = process, output, 0

    @property
    def said(self) -> str:
        return self._output.read_text()

    def wait_for(self, *texts: str) -> None:
        """Wait until it has printed these texts, in this order and after those that were waited for before."""
        for text in texts:
            wait_until(
                f"it says {text!r}",
                lambda text=text: text in self.said[self._read_until :] or self.process.poll() is not None,
                within_s=PATIENCE_S,
            )
            assert text in self.said[self._read_until :], self.said
            self._read_until = self.said.index(text, self._read_until) + len(text)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stop the process, so that it learns of some changes together."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def is_stopped(self) -> bool:
        return os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOHANG) is not None

    def end(self, number: int | None = signal.SIGINT, *, code: int = 0) -> str:
        """Send a signal, check the exit code, and return all output."""
        if number:
            self.process.send_signal(number)
        assert self.process.wait(PATIENCE_S) == code, self.said
        assert ("both sides are equal" in self.said) == (code == 0), self.said
        return self.said


@contextmanager
def following(
    url: str, port: int, *options: object, setup: str = "", command: str = "import --follow"
) -> Iterator[Following]:
    """`setup` is code that runs first, such as a lower limit."""
    imports = (
        "from respkv.cli import entry, following as run\n"
        "from respkv.copying import redis_source\n"
        "from respkv.copying.follow import changes, cluster_source, equality, follower, source"
    )
    program = f"{imports}\n{setup}\nraise SystemExit(entry.main())"
    words = [sys.executable, "-c", program, *command.split(), url, "-p", str(port), *map(str, options)]
    with tempfile.NamedTemporaryFile() as output:
        process = subprocess.Popen(words, stdout=output, stderr=subprocess.STDOUT)
        try:
            yield Following(process, Path(output.name))
        finally:
            process.kill()
            process.wait()
            print(Path(output.name).read_text())  # noqa: T201


class Way:
    """An import from a Redis, or an export to it."""

    def __init__(self, verb: str, *, theirs: Server, ours: Server) -> None:
        self.verb, self.theirs, self.ours = verb, theirs, ours
        self.source, self.target = (theirs, ours) if verb == "import" else (ours, theirs)
        self.called = "the cluster" if verb == "import" else "the target"

    def following(
        self, *options: object, database: int | None = None, setup: str = ""
    ) -> AbstractContextManager[Following]:
        """`database` is the only one of the source that is followed."""
        url = self.theirs.url
        if database is not None and self.verb == "import":
            url += f"/{database}"
        elif database is not None:
            options += ("--database", database)
        return following(url, self.ours.port, *options, setup=f"{NO_FAULTS}\n{setup}", command=f"{self.verb} --follow")
