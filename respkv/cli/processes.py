"""Starts and stops one process per node. No node outlives the process that started it."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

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


def stop(processes: Sequence[subprocess.Popen[bytes]], *, is_hurried: Callable[[], bool]) -> int:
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
        process.kill()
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
