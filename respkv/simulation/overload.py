"""Machines that are short of CPU time: what a turn costs, and when a process gets the processor.

The costs are a model and not measured, so a seed plays the same on every machine. A process runs for a time slice and
then waits for a gap. It sends nothing in a gap, not even `frames.BUSY`.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from typing import Final

TURN_COST_S: Final = 100e-6
MESSAGE_COST_S: Final = 40e-6
"""For each arrival, frame and reply."""
BYTE_COST_S: Final = 0.2e-6
"""For each byte of a frame that is sent. It stands for decoding as well: nodes receive about as much as they send."""
ROUTE_COST_S: Final = 20e-6
"""For each partition of a new route table."""


def turn_cost_s(*, messages: int, sent_bytes: int, routes: int) -> float:
    """Return the CPU time of a turn."""
    return TURN_COST_S + messages * MESSAGE_COST_S + sent_bytes * BYTE_COST_S + routes * ROUTE_COST_S


@dataclass(frozen=True, kw_only=True)
class Overload:
    """How busy a machine is."""

    share: float = 0.08
    """The part of a processor that the node gets on average."""
    gap_s: float = 0.04
    """The mean wait for the processor."""
    spread: float = 1.0
    """Gaps are log-normal with this sigma. With 1, one in a hundred is six times as long as the mean."""
    client_s: float = 0.0
    leader_s: float = 0.0
    """What a command costs its client's node, and the leader that runs it. With such costs, what a turn sends leaves
    only at its end."""


class Processor:
    """The time slices of one process on an overloaded machine."""

    def __init__(self, overload: Overload, rng: random.Random, *, now: float) -> None:
        assert 0 < overload.share < 1
        self.overload = overload
        self._rng = rng
        self._slice_s = overload.gap_s * overload.share / (1 - overload.share)
        self._slice_at = now
        """When the present or the next slice begins."""

    def available_at(self, when: float) -> float:
        """Return the first moment from `when` on at which the process runs. Calls must not go back in time."""
        gap_s, sigma = self.overload.gap_s, self.overload.spread
        while self._slice_at + self._slice_s <= when:
            self._slice_at += self._slice_s + self._rng.lognormvariate(math.log(gap_s) - sigma * sigma / 2, sigma)
        return max(when, self._slice_at)

    def spend(self, cost_s: float, *, now: float) -> float:
        """Return when work that takes this much CPU time is done."""
        while True:
            now = self.available_at(now)
            slice_end = self._slice_at + self._slice_s
            if now + cost_s <= slice_end:
                return now + cost_s
            now, cost_s = slice_end, cost_s - (slice_end - now)
