"""What init systems need from a process: going into the background, a pid file, and reports to systemd or Upstart.

This file implements the directives `daemonize`, `pidfile` and `supervised`. `Supervision` reports whether the node is
loading, ready, stopping or has failed.

Rule 1: `daemonize` forks, so it comes before any thread starts and before RocksDB opens.
Rule 2: The pid file is written while the directory is locked. A second start must not replace the pid of a live node.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from respkv.config.quoting import printable, printable_lines
from respkv.config.settings import Settings

VARIABLES = {"upstart": "UPSTART_JOB", "systemd": "NOTIFY_SOCKET"}
"""The variable of the environment that each supervisor sets, in the order in which `supervised auto` tries them."""
NOTIFY_TIMEOUT_S = 5.0
_STDIN, _STDOUT, _STDERR = range(3)

Log = Callable[[str, str], None]


def find_supervisor(settings: Settings) -> str:
    """Return `systemd` or `upstart` if `supervised` asks for it and it has started this process, and otherwise `no`."""
    wanted = (name for name in VARIABLES if settings.supervised in {name, "auto"})
    return next((name for name in wanted if os.environ.get(VARIABLES[name])), "no")


def daemonize() -> int:
    """Continue in a child process without a terminal, and return the pipe on which its parent waits.

    The parent exits with 0 when it reads a byte, or with the exit code of the child if that ends first.
    """
    # If a standard stream is closed, the pipe would get its number.
    while (null := os.open(os.devnull, os.O_RDWR)) <= _STDERR:
        pass
    reading, writing = os.pipe()
    if child := os.fork():
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        os.close(writing)
        if os.read(reading, 1):
            os._exit(0)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os._exit(code if code >= 0 else 128 - code)
    os.close(reading)
    os.setsid()
    os.dup2(null, _STDIN)
    os.dup2(null, _STDOUT)
    os.close(null)
    return writing


class Supervision:
    """Tells whoever started the node how far it is."""

    def __init__(self, settings: Settings, log: Log, *, parent_pipe: int | None) -> None:
        """`parent_pipe` is the result of `daemonize`."""
        self.supervisor = find_supervisor(settings)
        self._log = log
        self._parent_pipe = parent_pipe
        self._was_ready = False
        if settings.supervised in VARIABLES and self.supervisor == "no":
            variable = VARIABLES[settings.supervised]
            log("warning", f"supervised {settings.supervised} has no effect, because {variable} is not set")
        if not settings.logfile and not settings.syslog_enabled:
            self._tell_terminal("warning: with daemonize yes and no logfile, the log is discarded")

    def report_loading(self) -> None:
        self._notify("STATUS=Loading the data")

    def report_ready(self) -> None:
        """Report that the node listens and handles signals. A node that starts again within its process repeats it."""
        self._notify("STATUS=Ready to accept connections", "READY=1")
        if self._parent_pipe is not None:
            # A caller that reads the output of the parent waits until the child has closed it too.
            os.dup2(_STDOUT, _STDERR)
            with contextlib.suppress(BrokenPipeError):
                os.write(self._parent_pipe, b"+")
            os.close(self._parent_pipe)
            self._parent_pipe = None
        if self.supervisor == "upstart" and not self._was_ready:
            # Upstart's `expect stop` takes this for readiness, and sends SIGCONT.
            signal.raise_signal(signal.SIGSTOP)
        self._was_ready = True

    def report_stopping(self) -> None:
        self._notify("STATUS=Stopping", "STOPPING=1")

    def report_failure(self, text: str) -> None:
        """Log why the process ends, and show it where the operator looks first."""
        self._log("warning", text)
        self._notify(f"STATUS={printable(text.splitlines()[0])}")
        self._tell_terminal(text)

    def _tell_terminal(self, text: str) -> None:
        if self._parent_pipe is not None:
            with contextlib.suppress(OSError):
                sys.stderr.write(printable_lines(f"respkv: {text}\n"))

    def _notify(self, *assignments: str) -> None:
        """Send a datagram of sd_notify(3). An address that begins with @ is in the abstract namespace."""
        if self.supervisor != "systemd":
            return
        address = os.environ[VARIABLES["systemd"]]
        message = "".join(f"{each}\n" for each in assignments).encode(errors="replace")
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
                channel.settimeout(NOTIFY_TIMEOUT_S)
                channel.sendto(message, f"\0{address[1:]}" if address.startswith("@") else address)
        except OSError as error:
            self._log("warning", f"cannot notify systemd at {address}: {error.strerror or error}")


@contextlib.contextmanager
def pid_file(settings: Settings, log: Log) -> Iterator[None]:
    """Write `pidfile` if it is set, and remove it at the end. As in Redis, a node also runs if that fails."""
    if not settings.pidfile:
        yield
        return
    path, content = Path(settings.dir, settings.pidfile), b"%d\n" % os.getpid()
    try:
        path.write_bytes(content)
    except OSError as error:
        log("warning", f"cannot write the pidfile {path}: {error.strerror}")
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            # Another server may have been given the same path.
            if path.is_file() and path.read_bytes() == content:
                path.unlink()
