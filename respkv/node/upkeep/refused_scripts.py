"""Notices that scripts are refused with -CROSSSLOT, which programs often only write to their own logs. Pure."""

from __future__ import annotations

from typing import Final

from respkv.engine.table import COMMANDS
from respkv.errors import CrossSlotError
from respkv.metrics import NodeStatistics

SHOWN_S: Final = 600.0
"""How long a refusal is reported."""
_SCRIPTS: Final = ("EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "FCALL", "FCALL_RO")


class RefusedScripts:
    """Compares the counters of errors with their former values."""

    def __init__(self, statistics: NodeStatistics) -> None:
        self._statistics = statistics
        self._counts = self._count()
        self._shown_until = 0.0

    def _count(self) -> tuple[int, int]:
        """Return the numbers of -CROSSSLOT replies, and of scripts that got any error."""
        scripts = [COMMANDS[name].statistics for name in _SCRIPTS]
        return self._statistics.errors.get(CrossSlotError.code, 0), sum(each.failed + each.rejected for each in scripts)

    def are_recent(self, now: float) -> bool:
        """Return whether a script was refused lately, and since CONFIG RESETSTAT. Call this regularly."""
        (former_replies, former_scripts), (replies, scripts) = self._counts, self._count()
        self._counts = replies, scripts
        # Other commands get this error too, such as MOVE into a linearizable database.
        if replies > former_replies and scripts > former_scripts:
            self._shown_until = now + SHOWN_S
        elif replies < former_replies:
            self._shown_until = 0.0
        return now < self._shown_until
