"""Count the time in which all members of the cluster are up. Pure.

The cluster is *calm* during that time. The grace period of tombstones is measured in calm time and not by the clock,
because a stalled node finishes its old requests only when it runs again. An absence stops the count but does not reset
it. Otherwise one short stall in each `tombstone-grace` would keep all tombstones for ever.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from typing import Final

LOOK_S: Final = 0.5
"""How often the cluster is observed."""
UNOBSERVED_S: Final = 2 * LOOK_S
"""At most this much time counts after an observation, because this node itself may have stalled."""
SPANS_MAX: Final = 1000


class Calm:
    """A clock that runs while the cluster is calm."""

    def __init__(self) -> None:
        self._spans: list[tuple[float, float]] = []
        """For each calm span: what this clock showed at its beginning, and the monotonic time then."""
        self._seconds = 0.0
        """What this clock showed at the last observation."""
        self._observed_at = -math.inf
        self._is_calm = False
        self.interruptions_total = 0

    def observe(self, now: float, *, is_calm: bool) -> None:
        # After a stall of its own, this node does not know yet that the others have closed their links to it.
        is_calm = is_calm and now - self._observed_at <= UNOBSERVED_S
        self._seconds = self.seconds(now)
        if self._is_calm and not is_calm:
            self.interruptions_total += 1
        if is_calm and not self._is_calm:
            self._spans.append((self._seconds, now))
            if len(self._spans) > SPANS_MAX:
                # The dropped span then counts as part of the span before it, so tombstones wait longer.
                del self._spans[1]
        self._observed_at, self._is_calm = now, is_calm

    def is_running(self, now: float) -> bool:
        return self._is_calm and now - self._observed_at <= UNOBSERVED_S

    def seconds(self, now: float) -> float:
        """Return for how long the cluster has been calm altogether."""
        return self._seconds + (min(now - self._observed_at, UNOBSERVED_S) if self._is_calm else 0.0)

    def age_s(self, calm_s: float, now: float) -> float:
        """Return how many seconds back one has to go to cover `calm_s` seconds of calm time.

        Returns infinity if the cluster has not been calm for that long yet.
        """
        shown_s = self.seconds(now) - calm_s
        if shown_s < 0 or not self._spans:
            return math.inf
        first_s, began = self._spans[bisect_right(self._spans, (shown_s, math.inf)) - 1]
        return now - (began + shown_s - first_s)
