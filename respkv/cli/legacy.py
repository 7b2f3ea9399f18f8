"""`respkv up --restart`, which earlier releases offered: decides when a node that died is started again. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass

DELAY_MIN_S = 1.0
DELAY_MAX_S = 30.0
STEADY_S = 60.0


@dataclass(slots=True)
class Restart:
    """The back-off of one node. Its delay doubles with each death, and begins anew after a minute of running."""

    due: float = math.inf
    _started_at: float = 0.0
    _delay_s: float = 0.0

    def note_start(self, now: float) -> None:
        self._started_at, self.due = now, math.inf

    def cancel(self) -> None:
        self.due = math.inf

    def note_death(self, now: float) -> float:
        """Return how long the node stays down."""
        is_steady = now - self._started_at >= STEADY_S
        self._delay_s = DELAY_MIN_S if is_steady else min(max(2 * self._delay_s, DELAY_MIN_S), DELAY_MAX_S)
        self.due = now + self._delay_s
        return self._delay_s
