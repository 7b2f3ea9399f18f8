"""Runs Python's garbage collector in short steps, between turns.

Left to itself, it runs after a number of allocations and follows every item of every list: 100 ms for a sorted set of a
million members. Here it runs by the clock, and what has survived a slow run is frozen. So a run has little more to do
than to look at what is new.

Rule: What lasts longer than a turn must not end in a reference cycle. If it was frozen, its memory would never be
freed.
"""

from __future__ import annotations

import gc
import time

INTERVAL_S = 0.1
GROWTH_MIN = 700
"""A run needs this many more objects than the last one has left. So an idle node has almost none."""
SLOW_S = 0.002
"""A run that takes longer is followed by a freeze. So the collector takes at most 2 % of the time of a node whose data
does not grow."""


def take_over_collector() -> None:
    """Stop the automatic runs, and freeze the code and the data that the node has started with."""
    gc.disable()
    gc.collect()
    gc.freeze()


def collect_garbage() -> None:
    """Call this every `INTERVAL_S` while there are turns."""
    if gc.get_count()[0] < GROWTH_MIN:
        return
    started = time.thread_time()
    gc.collect()
    if time.thread_time() - started > SLOW_S:
        gc.freeze()
