"""Runs Python's garbage collector in short steps, between turns.

Left to itself, it runs after a number of allocations and follows every item of every list: 100 ms for a sorted set of a
million members. Here it runs by the clock, and what has survived a slow run is frozen. So a run has little more to do
than to look at what is new.

Rule: What lasts longer than a turn must not end in a reference cycle. If it was frozen, its memory would never be
freed. In a compiled file, an inner function that another one uses is such a cycle. `tests/node/test_cycles.py`
looks for both.
"""

from __future__ import annotations

import gc
import time

from respkv.pulse import PULSE

INTERVAL_S = 0.1
GROWTH_MIN = 700
"""A run needs this many more objects than the last one has left. So an idle node has few runs."""
INTERVAL_MAX_S = 10.0
"""After this time it runs in any case, because a few objects can hold long values."""
SLOW_S = 0.002
"""A run that takes longer is followed by a freeze. So the collector takes at most 2 % of the time of a node whose data
does not grow."""


def take_over_collector() -> None:
    """Stop the automatic runs, and freeze the code and the data that the node has started with."""
    gc.disable()
    gc.collect()
    gc.freeze()


class Collector:
    """Decides when to run."""

    def __init__(self) -> None:
        self.due = 0.0
        self._ran_at = 0.0

    def tick(self, now: float) -> None:
        """Call this after the first turn at or after `due`."""
        self.due = now + INTERVAL_S
        if gc.get_count()[0] < GROWTH_MIN and now < self._ran_at + INTERVAL_MAX_S:
            return
        self._ran_at = now
        PULSE.announce(gc.get_count()[0])
        started = time.thread_time()
        gc.collect()
        if time.thread_time() - started > SLOW_S:
            gc.freeze()
