"""Decides when a node that is held up by long work tells its peers that it is alive (`frames.BUSY`).

The work reports its progress through `pulse`. Interpreted code is also interrupted by a timer that counts CPU time.

Rule 1: Only work counts: CPU time of the main thread, and reads of the disk that have ended. A process that was stopped
or starved in an ordinary turn sends nothing, so that peers can find it slow. Nor does one whose disk never answers.
Rule 2: Only the main thread sends. Long scripts take steps in other threads.
Rule 3: This file is not compiled. Each call from compiled code then lets Python pass the GIL on, so that a long command
of a script's thread does not hold up the main thread.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator

from respkv.cluster.detector import BUSY_INTERVAL_S
from respkv.pulse import PULSE
from respkv.server import kernel

WORK_MIN_S = 0.04
"""A turn sends heartbeats after this much work. With a tenth of a core, that is still before peers lose patience."""
MEASURE_INTERVAL_S = 0.01
"""Reading the CPU time is a system call. So short turns share one reading, and work is overestimated by up to this."""
TIMER_S = 0.04
PROBE_S, PROBE_CPU_S = 0.5, 0.05
"""`measure_share` ends after this time or this CPU time. A quota is usually granted anew every 0.1 s."""


class Heartbeats:
    """Sends heartbeats while the main thread works without beginning a new turn."""

    def __init__(
        self,
        send: Callable[[], None],
        *,
        clock: Callable[[], float] = time.monotonic,
        cpu_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        """Create it in the main thread."""
        self._send, self._clock, self._cpu_clock = send, clock, cpu_clock
        self._thread = threading.get_ident()
        self._due = self._cpu_before_s = self._read_s = self._ticks_s = 0.0
        self._is_sending = False
        self.begin_turn(clock())

    def begin_turn(self, now: float) -> None:
        """Start to measure anew. Turns within `MEASURE_INTERVAL_S` of the last call need not call this."""
        self._due = now + BUSY_INTERVAL_S
        self._cpu_before_s, self._read_s = self._cpu_clock(), 0.0
        self._ticks_s = kernel.thread_ticks_s()

    def take_cpu_s(self) -> float:
        """Return the CPU time of the main thread since the last call, or since the turn began."""
        before_s, self._ticks_s = self._ticks_s, kernel.thread_ticks_s()
        return self._ticks_s - before_s

    def measure_share(self) -> float:
        """Return which share of a core this thread gets, by using all that it can for a moment.

        A CPU quota, a low priority and a crowded machine all limit that share, and no counter shows all three.
        """
        began, cpu_before_s = self._clock(), self._cpu_clock()
        while True:
            cpu_s, took_s = self._cpu_clock() - cpu_before_s, self._clock() - began
            if cpu_s >= PROBE_CPU_S or took_s >= PROBE_S:
                return cpu_s / took_s

    def beat(self, _count: int = 0, is_announced: bool = False) -> None:  # noqa: FBT001, FBT002 - as `Pulse` calls it
        """Send a heartbeat if one is due, or if a long call is about to begin."""
        now = self._clock()
        if (now < self._due and not is_announced) or threading.get_ident() != self._thread or self._is_sending:
            return
        if is_announced or self._cpu_clock() - self._cpu_before_s + self._read_s >= WORK_MIN_S:
            self._due = now + BUSY_INTERVAL_S
            # The timer may interrupt the sending.
            self._is_sending = True
            try:
                self._send()
            finally:
                self._is_sending = False

    def after_read(self, seconds: float) -> None:
        """Count the time that a turn has waited for the disk as work."""
        if threading.get_ident() == self._thread:
            self._read_s += seconds
            self.beat()

    @contextlib.contextmanager
    def listening(self, *, may_interrupt: Callable[[], bool]) -> Iterator[None]:
        """Listen to the pulse, and run the timer. `may_interrupt` returns False while the links may be in use."""

        def on_timer(_number: int, _frame: object) -> None:
            if may_interrupt():
                self.beat()

        signal.signal(signal.SIGVTALRM, on_timer)
        # System calls of libraries continue after the signal, instead of failing with EINTR.
        signal.siginterrupt(signal.SIGVTALRM, False)
        kernel.set_cpu_timer(TIMER_S)
        PULSE.connect(self.beat)
        try:
            yield
        finally:
            PULSE.connect(None)
            kernel.set_cpu_timer(0)
            signal.signal(signal.SIGVTALRM, signal.SIG_IGN)
