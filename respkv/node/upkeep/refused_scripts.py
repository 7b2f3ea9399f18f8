"""Notices that database 0 refuses scripts on several slots, which programs often only write to their own logs. Pure."""

from __future__ import annotations

from typing import Final

from respkv.metrics import NodeStatistics

SHOWN_S: Final = 600.0
"""How long a refusal is reported."""


class RefusedScripts:
    """Compares the counter of such refusals with its former value."""

    def __init__(self, statistics: NodeStatistics) -> None:
        self._statistics = statistics
        self._count = 0
        self._shown_until = 0.0

    def are_recent(self, now: float) -> bool:
        """Return whether a script was refused lately, and since CONFIG RESETSTAT. Call this regularly."""
        former, self._count = self._count, self._statistics.scripts_across_slots_total
        if self._count != former:
            self._shown_until = now + SHOWN_S if self._count else 0.0
        return now < self._shown_until
