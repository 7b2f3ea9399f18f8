"""The system calls that a node can do without.

Emulators and sandboxes implement only a part of Linux. QEMU's user mode returns four bytes of TCP_INFO, WSL 1 refuses
that option, and gVisor fills it with zeros. Each function here has a fallback, so that none of this ends a node.
"""

from __future__ import annotations

import fcntl
import os
import resource
import signal
import socket
import struct
import termios
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import trio

PAGE_BYTES: Final = resource.getpagesize()
_TICKS_CLOCK: Final = -4
"""Linux's CPUCLOCK_PROF of the calling thread."""


def set_option(connection: socket.socket | trio.socket.SocketType, level: int, name: int, value: int | bytes) -> None:
    with suppress(OSError):
        connection.setsockopt(level, name, value)


def tcp_info(connection: socket.socket, size: int) -> bytes:
    """Return the first bytes of `struct tcp_info`, with zeros for what the kernel does not report."""
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, size).ljust(size, b"\0")
    except OSError:
        return bytes(size)


def pending_error(connection: socket.socket) -> int:
    """Return the number of the error that the next call on a socket would raise, or 0."""
    try:
        return connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    except OSError:
        return 0


def unacknowledged_bytes(connection: socket.socket) -> int:
    """Return how many sent bytes the other side has not acknowledged yet, or 0 if that is unknown."""
    if connection.family == socket.AF_UNIX:
        # What was sent is in the queue of the other side. The call below would count the kernel's overhead for it.
        return 0
    try:
        return int(struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0])
    except OSError:
        return 0


def thread_ticks_s() -> float:
    """Return the CPU time of this thread in timer ticks.

    The exact clock is only the fallback, because it can include a time in which the whole virtual machine was paused.
    """
    try:
        return time.clock_gettime(_TICKS_CLOCK)
    except OSError:
        return time.thread_time()


def set_cpu_timer(interval_s: float) -> None:
    """Get SIGVTALRM whenever the process has used this much CPU time, or never if it is 0."""
    with suppress(OSError):
        signal.setitimer(signal.ITIMER_VIRTUAL, interval_s, interval_s)


def lower_priority(niceness: int) -> None:
    with suppress(OSError):
        os.nice(niceness)


def resident_bytes() -> int:
    """Return the memory that this process takes now, or its peak where the system does not tell."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES
    except OSError, ValueError, IndexError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
