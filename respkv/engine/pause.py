"""The pause of CLIENT PAUSE and DEBUG SLEEP, during which commands of this node's clients wait."""

from __future__ import annotations

from respkv.engine.spec import Command, Queued


class ClientPause:
    """Which commands wait, and until when."""

    __slots__ = ("is_for_all", "until")

    def __init__(self) -> None:
        self.until: float | None = None
        """In monotonic seconds, or None without a pause."""
        self.is_for_all = False
        """Whether commands that change nothing wait, too."""

    def begin(self, until: float, *, is_for_all: bool) -> None:
        """Begin a pause, or make the present one longer and stricter."""
        self.until = until if self.until is None else max(until, self.until)
        self.is_for_all |= is_for_all

    def shorten(self, until: float) -> None:
        """Let the present pause end earlier."""
        if self.until is not None:
            self.until = min(until, self.until)

    def end(self) -> None:
        self.until = None
        self.is_for_all = False

    def holds(self, command: Command, queued: Queued | None) -> bool:
        """Return whether a command waits. `queued` are the commands that EXEC would run."""
        return self.until is not None and (self.is_for_all or command.may_write(queued))
