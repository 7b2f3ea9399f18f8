"""A simulated cluster with a change stream."""

from __future__ import annotations

from typing import Any

from tests.simulation.scene import Scene

WATCHED = {"db15-consistency": "linearizable", "db0-change-stream": "k*"}


class Streamed(Scene):
    """A cluster with a change stream."""

    def __init__(self, *, directives: dict[str, str] | None = None, **scenario: Any) -> None:
        super().__init__(directives=WATCHED | (directives or {}), **scenario)
        self.home = self.world.primaries_of(self.node(0).store.layout.first(15))[0].index
        self._last_id = "0"
        assert self.news() == []

    def news(self) -> list[str]:
        """Wait a second, and return the fields of the new entries."""
        self.run(1.0)
        _, entries, _ = self.ask(self.home, "SELECT 15", f"XRANGE changes:0 ({self._last_id} +", "SELECT 0")
        assert isinstance(entries, list), entries
        self._last_id = entries[-1][0].decode() if entries else self._last_id
        pairs = (pair for _, fields in entries for pair in zip(fields[::2], fields[1::2], strict=True))
        return [b" ".join(pair).decode() for pair in pairs]
