"""How long to wait after a failure: twice as long each time, up to a limit. Pure."""

from __future__ import annotations


class Backoff:
    """The next delay."""

    __slots__ = ("first_s", "longest_s", "next_s")

    def __init__(self, first_s: float, longest_s: float) -> None:
        self.first_s = first_s
        self.longest_s = longest_s
        self.next_s = first_s

    def failed(self) -> float:
        """Return how long to wait now."""
        now_s = self.next_s
        self.next_s = min(2 * now_s, self.longest_s)
        return now_s

    def reset(self) -> None:
        """Begin with the first delay again, because something has worked."""
        self.next_s = self.first_s
