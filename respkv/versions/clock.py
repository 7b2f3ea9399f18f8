"""The hybrid logical clock that stamps writes (Kulkarni et al. 2014), and the wall clock that it follows.

A stamp has 48 bits of milliseconds and 16 bits of a counter.

Rule 1: Each stamp is greater than all earlier stamps of this clock, and greater than those that it has absorbed. So a
write that follows a read wins over what was read.
Rule 2: A single wrong reading of the wall clock has no effect. A hybrid clock could never go back, and expired values
could not be restored.
"""

from __future__ import annotations

import math
from typing import Final

LOGIC_BITS: Final = 16
CLOCK_AHEAD_MAX_MS: Final = 3_600_000 * 24
"""Stamps further in the future are refused. Absorbing one would set the clocks of all nodes forward for good."""
LASTING_S: Final = 10.0
"""A jump of the machine's clock counts once it has lasted so long."""
STEP_MS_MAX_MIN: Final = 1000
"""A process may be stopped for a moment between reading the two clocks."""


class HybridClock:
    """Gives stamps. `last` is the highest one that was given or absorbed.

    After more than 65,536 stamps in one millisecond, the counter carries over into the milliseconds.
    """

    __slots__ = ("last",)

    def __init__(self, last: int = 0) -> None:
        """Start above the highest stamp that this node has stored."""
        self.last = last

    def advance(self, wall_ms: int) -> None:
        """Set the wall time, once per turn."""
        self.last = max(self.last, wall_ms << LOGIC_BITS)

    def next(self) -> int:
        self.last += 1
        return self.last

    def absorb(self, stamp: int) -> None:
        """Make all later stamps greater than this one of another node."""
        self.last = max(self.last, stamp)


class WallClock:
    """The wall time of a node.

    It is that of the machine's clock, unless a reading differs too much from what the monotonic clock predicts. Such
    readings are ignored, and the time continues from the last good one, until `accept` or `follow` is called.
    """

    __slots__ = ("_ignored_since", "_machine_ms", "_now", "_offset_ms", "step_ms_max")

    def __init__(self, now: float, wall_ms: int) -> None:
        self._offset_ms = self._machine_ms = wall_ms - now * 1000.0
        """The time in use and the machine's clock, each minus the monotonic clock."""
        self._now = now
        self._ignored_since = math.inf
        self.step_ms_max = STEP_MS_MAX_MIN
        """Smaller steps are accepted at once."""

    def read(self, now: float, wall_ms: int) -> int:
        """The wall time to use, given the readings of both clocks. Called once per turn."""
        machine_ms = wall_ms - now * 1000.0
        # An ignored clock must come closer, so that one near the limit is not used and ignored in turns.
        step_ms_max = self.step_ms_max if self._ignored_since == math.inf else self.step_ms_max // 2
        if -step_ms_max <= machine_ms - self._offset_ms <= step_ms_max:
            self._offset_ms = self._machine_ms = machine_ms
            self._ignored_since = math.inf
            return wall_ms
        if self._ignored_since == math.inf or abs(machine_ms - self._machine_ms) > self.step_ms_max:
            self._ignored_since = now
        self._machine_ms, self._now = machine_ms, now
        return self.time_ms(now)

    def time_ms(self, now: float) -> int:
        return round(now * 1000.0 + self._offset_ms)

    @property
    def ignored_step_ms(self) -> int | None:
        """By how much the last reading differs, if it is ignored."""
        return None if self._ignored_since == math.inf else round(self._machine_ms - self._offset_ms)

    @property
    def lasting_step_ms(self) -> int:
        """By how much the last reading differs, if the clock has not jumped for `LASTING_S`. Otherwise 0."""
        return round(self._machine_ms - self._offset_ms) if self._now - self._ignored_since >= LASTING_S else 0

    def accept(self) -> None:
        """Use the machine's clock again."""
        self._offset_ms = self._machine_ms
        self._ignored_since = math.inf

    def follow(self, step_ms: int) -> None:
        """Move the time in use. The machine's clock is used if it is close to the result, and ignored otherwise."""
        self._offset_ms += step_ms
        if abs(self._machine_ms - self._offset_ms) <= self.step_ms_max // 2:
            self.accept()
        elif self._ignored_since == math.inf:
            self._ignored_since = -math.inf


def highest_credible(wall_ms: int) -> int:
    """The highest stamp that is accepted from other nodes at this wall time."""
    return (wall_ms + CLOCK_AHEAD_MAX_MS) << LOGIC_BITS


def ahead_us(stamp: int, other: int) -> int:
    """By how many microseconds a stamp is at least later than another one."""
    return 1000 * ((stamp >> LOGIC_BITS) - (other >> LOGIC_BITS) - 1)


def milliseconds(stamp: int) -> int:
    """The wall time of a stamp."""
    return stamp >> LOGIC_BITS
