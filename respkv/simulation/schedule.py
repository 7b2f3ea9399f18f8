"""Virtual time: a queue of events, and a trace of what happened.

A simulated run never waits for a real clock. `Schedule` jumps from one event to the next, so the same seed always gives
the same run. `Trace` records it.

Rule: everything that happens is an event of this queue. Events at the same time run in the order in which they were
added.
"""

from __future__ import annotations

import heapq
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, Final

TRACE_LEN: Final = 4000
TINY_S: Final = 1e-6


class Schedule:
    """Events, ordered by time."""

    __slots__ = ("_heap", "_order", "now")

    def __init__(self) -> None:
        self.now = 0.0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = 0

    def at(self, when: float, action: Callable[..., None], *arguments: Any) -> None:
        """Run an action at a time. If that time has passed, the action runs next."""
        self._order += 1
        heapq.heappush(self._heap, (when, self._order, action, arguments))

    def after(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now + delay_s, action, *arguments)

    def run_until(self, end: float) -> None:
        heap = self._heap
        pop = heapq.heappop
        while heap and heap[0][0] <= end:
            when, _, action, arguments = pop(heap)
            self.now = max(self.now, when)
            action(*arguments)
        self.now = max(self.now, end)


class Trace:
    """What happened in a run: the last events as text, violations, and a checksum over all data that nodes sent."""

    __slots__ = ("_schedule", "digest", "is_kept", "lines", "problems")

    def __init__(self, schedule: Schedule, *, is_kept: bool) -> None:
        self._schedule = schedule
        self.is_kept = is_kept
        self.lines: deque[tuple[float, str]] = deque(maxlen=TRACE_LEN)
        self.problems: list[str] = []
        """Violations that were noticed during the run."""
        self.digest = 0
        """Two runs of a seed are equal if this is. It does not depend on whether text is kept."""

    def add(self, data: bytes) -> None:
        self.digest = zlib.crc32(data, self.digest)

    def note(self, text: str) -> None:
        if self.is_kept:
            self.lines.append((self._schedule.now, text))
