"""Starts and stops one process per node. No node outlives the process that started it."""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn

from setproctitle import setproctitle

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STOP_PATIENCE_S = 15.0
POLL_INTERVAL_S = 0.05
# From <sys/prctl.h>.
PR_SET_PDEATHSIG = 1


def respkv_command(*arguments: str) -> list[str]:
    """Return the command that runs respkv with this Python."""
    # Pass -P on, so that no file in the working directory shadows a library.
    safe_path = ["-P"] if sys.flags.safe_path else []
    return [sys.executable, *safe_path, "-m", "respkv", *arguments]


def start(command: Sequence[str], *, log_path: Path) -> subprocess.Popen[bytes]:
    """Start a node in its own process group, so that Ctrl-C in the terminal reaches only the supervisor.

    Call it from the main thread. Linux takes the end of the starting thread for the death of the parent.
    """
    with log_path.open("ab") as log:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            process_group=0,
            # This is safe, because no other thread can hold a lock during the fork.
            preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
        )


class Fork:
    """A child that runs a function of this process, and so needs no imports. Otherwise it is like one of `start`."""

    def __init__(self, run: Callable[[], int], *, title: str, log_path: Path) -> None:
        """`run` returns the exit code, and `title` is for `ps`. This process must have only one thread."""
        arm = dying_with(os.getpid())
        self.returncode: int | None = None
        sys.stdout.flush()
        sys.stderr.flush()
        # Garbage that owns a file would close it in the child, where its number has another use by then.
        gc.collect()
        with log_path.open("ab") as log, Path(os.devnull).open("rb") as nothing:
            # A signal must not reach the child while that still has the handlers of its parent.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
            try:
                self.pid = os.fork()
                if not self.pid:
                    _run_child(run, arm=arm, title=title, files=(nothing.fileno(), log.fileno(), log.fileno()))
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def poll(self) -> int | None:
        return self._reap(os.WNOHANG)

    def wait(self) -> int | None:
        return self._reap(0)

    def _reap(self, options: int) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, options)
            self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)


Child = subprocess.Popen[bytes] | Fork


def _run_child(run: Callable[[], int], *, arm: Callable[[], None], title: str, files: Sequence[int]) -> NoReturn:
    """`files` become the standard input, output and error. All other files are closed."""
    code = 1
    try:
        arm()
        os.setpgid(0, 0)
        setproctitle(title)
        for number, file in enumerate(files):
            os.dup2(file, number)
        os.closerange(len(files), _end_of_descriptors())
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
        code = run()
        sys.stdout.flush()
    except BaseException:
        traceback.print_exc()
    finally:
        # The child must not return into the code of its parent.
        os._exit(code)


def _end_of_descriptors() -> int:
    """Return a number above all open descriptors. Some Pythons close each number, and the limit may be a billion."""
    try:
        return max(int(path.name) for path in Path("/proc/self/fd").iterdir()) + 1
    except OSError:
        return os.sysconf("SC_OPEN_MAX")


def dying_with(parent: int) -> Callable[[], None]:
    """Return a function that makes the child die with its parent.

    The signal is SIGKILL, because a paused node would ignore a gentler one and keep its port. Nothing acknowledged
    depends on a clean end.
    """
    prctl = ctypes.CDLL(None, use_errno=True).prctl

    def arm() -> None:
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:  # The parent died before the line above.
            os._exit(1)

    return arm


def stop(processes: Sequence[Child], *, is_hurried: Callable[[], bool]) -> int:
    """Ask each process to end, wait, and kill the remaining ones. Return how many were killed."""
    running = [process for process in processes if process.poll() is None]
    for process in running:
        process.send_signal(signal.SIGTERM)
        # A paused process gets the signal only when it continues.
        process.send_signal(signal.SIGCONT)
    deadline = time.monotonic() + STOP_PATIENCE_S
    while any(process.poll() is None for process in running) and time.monotonic() < deadline and not is_hurried():
        time.sleep(POLL_INTERVAL_S)
    stubborn = [process for process in running if process.poll() is None]
    for process in stubborn:
        process.send_signal(signal.SIGKILL)
        process.wait()
    return len(stubborn)


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and all that it has started."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def ending_of(returncode: int) -> str:
    if returncode >= 0:
        return f"ended with exit code {returncode}"
    try:
        return f"was ended by {signal.Signals(-returncode).name}"
    except ValueError:
        return f"was ended by signal {-returncode}"
