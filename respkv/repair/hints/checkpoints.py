"""Record how much of the log other replicas have: a restarted node sends them only the rest. Pure.

Once a second, a checkpoint goes into the log. It is confirmed when all writes that were in flight then have been
acknowledged or have become hints. After a crash, the writes behind the last confirmed checkpoint may be known to this
node alone.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from respkv.storage.log_format import LOG_CHECKPOINT, LOG_CONFIRMED

INTERVAL_S: Final = 1.0


class Checkpoints:
    """The checkpoints in the log that are not confirmed yet."""

    def __init__(self, now: float) -> None:
        self._checkpoints: deque[int] = deque()
        """Each checkpoint is identified by the number of the turn that wrote it."""
        self.due = now + INTERVAL_S
        """Before this time, `tick` has nothing to do."""
        self._written = False

    def wrote(self) -> None:
        """Record that the log has grown. An idle node writes no checkpoints."""
        self._written = True

    def tick(self, *, now: float, turn_number: int, oldest_in_flight: int | None) -> list[tuple[int, bytes]]:
        """Return the entries for the log of this turn. `oldest_in_flight` is the turn of the oldest write in flight."""
        if now < self.due:
            return []
        self.due = now + INTERVAL_S
        entries: list[tuple[int, bytes]] = []
        confirmed: int | None = None
        while self._checkpoints and (oldest_in_flight is None or self._checkpoints[0] < oldest_in_flight):
            confirmed = self._checkpoints.popleft()
        if confirmed is not None:
            entries.append((LOG_CONFIRMED, confirmed.to_bytes(8)))
        if self._written:
            self._written = False
            entries.append((LOG_CHECKPOINT, turn_number.to_bytes(8)))
            self._checkpoints.append(turn_number)
        return entries
