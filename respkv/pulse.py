"""Lets long work show that it makes progress, so that peers do not take its node for dead. Pure.

A node that sends nothing for half a second loses its keys. No thread can send heartbeats meanwhile, because compiled
code and most libraries keep the GIL. So the work itself reports here, and `server/heartbeats.py` decides what to send.

Rule 1: A loop in a compiled file (see `compilation`) whose length depends on the data calls `step`, directly or through
a function that it uses. Files that are never compiled need no steps, because a timer interrupts them.
Rule 2: In all files, `announce` precedes a single call that may take long, such as sorting or decoding. Peers then wait
for 2.5 s. That also covers a loop that takes less than a microsecond for each element.
Rule 3: Code that changes the queue of a link calls neither, because both may send a frame.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

STEPS_PER_BEAT: Final = 256
"""The listener is called after this many steps. One step is the work for one element: about a microsecond."""
LONG_STEPS: Final = 100_000
"""A single call with this many steps may take a tenth of a second."""
BYTES_PER_STEP: Final = 64


class Pulse:
    """Counts steps of work, and passes them on in batches. Any thread may use it."""

    __slots__ = ("_count", "_listener")

    def __init__(self) -> None:
        self._count = 0
        self._listener: Callable[[int, bool], None] | None = None

    def connect(self, listener: Callable[[int, bool], None] | None) -> None:
        """`listener` gets a number of steps, and whether they belong to a long call that is about to begin."""
        self._listener = listener

    def step(self, count: int = 1) -> None:
        """Count work that was just done."""
        self._count += count
        if self._count >= STEPS_PER_BEAT:
            count, self._count = self._count, 0
            if self._listener is not None:
                self._listener(count, False)

    def announce(self, count: int) -> None:
        """Count work that is about to begin, and that cannot call `step`."""
        if count < LONG_STEPS:
            self.step(count)
        elif self._listener is not None:
            self._listener(count, True)

    def announce_bytes(self, size: int) -> None:
        """Announce a call that copies, decodes or writes this many bytes."""
        self.announce(size // BYTES_PER_STEP)


PULSE: Final = Pulse()
"""It is global, because the code that takes steps is too low to know its node. Only a real node connects a listener."""
