"""Guarantees background work a share of the event loop on a node that its clients saturate. Pure.

Background work normally runs in idle turns. A saturated node has none, and a turn full of pipelines can take a hundred
times as long as a step. So time that goes to clients makes the loop *owe* time to background work, and all other time
pays that off. The debt only grows while clients leave little time free. The server then stops reading its sockets
for the time that is owed, and runs `Node.background_turn` for as long as any work is due.
"""

from __future__ import annotations

from typing import Final

USUAL_SHARE: Final = 0.1
STARTUP_SCAN_SHARE: Final = 0.75
"""While the node scans its tables. It is not ready before that ends, and writes add rows that it has to read. Storing
those writes in RocksDB also takes a part of this share."""
PAYOFF: Final = 6
"""Other time counts this many times. So even during a scan, clients can use two thirds of the loop without a debt."""
BURST_S: Final = 0.3
"""The debt for this much time of clients is never paid. So a burst of requests is not interrupted, and a turn during
which the process had to wait for a processor is not taken for saturation."""
CLIENTS_S_MIN: Final = 0.01
"""Clients have the loop for at least this long between two payments."""
OWED_S_MAX: Final = 0.2
"""No request or heartbeat waits longer for background turns."""
STALL_S: Final = 1.0
"""After a turn that took this long, peers and clients have waited too long already, so nothing is owed."""


class LoopShare:
    """The time that the event loop owes to background work."""

    def __init__(self) -> None:
        self._owed_s = 0.0
        self._noted_at = 0.0

    def take(self, now: float, *, clients_s: float, is_scanning: bool) -> float:
        """Note that `clients_s` of the time since the last call went to clients, and return the time that is due now.

        The caller gives that time to background work. What is not needed expires.
        """
        share = STARTUP_SCAN_SHARE if is_scanning else USUAL_SHARE
        ratio = share / (1 - share)
        other_s, self._noted_at = max(now - self._noted_at - clients_s, 0.0), now
        owed_s = max(self._owed_s - PAYOFF * other_s, 0.0) + ratio * clients_s
        if owed_s < ratio * (BURST_S + CLIENTS_S_MIN):
            self._owed_s = owed_s
            return 0.0
        self._owed_s = ratio * BURST_S
        return min(owed_s - self._owed_s, OWED_S_MAX) if clients_s < STALL_S else 0.0

    def paid(self, now: float) -> None:
        """Note that the background turns for the last result of `take` have ended."""
        self._noted_at = now
