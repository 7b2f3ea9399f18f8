"""Counts the memory of a reply or a result while it is built, so that a short command cannot exhaust a node.

A command charges the bytes that it produces to a `Budget`, and fails with an error when that is used up.

Rule 1: A command needs a budget if it can repeat a value, or gather the values of any number of keys. One that returns
each part of a key at most once needs none: `client-output-buffer-limit` applies to its reply.
Rule 2: A command spends before it allocates much, and before it changes anything.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from respkv.errors import Outcome, RefusalError
from respkv.pulse import PULSE

PART_BYTES: Final = 128
"""About what an element takes in lists and dictionaries besides its own bytes. It counts where the request does not
bound their number."""


class Budget:
    """The bytes that one command may still take."""

    __slots__ = ("_error", "_outcome", "left_bytes")

    def __init__(self, bytes_max: int, error: str, outcome: Outcome | None = None) -> None:
        """`error` and `outcome` are for the RefusalError that all methods raise once the budget is exceeded."""
        self.left_bytes = bytes_max
        self._error = error
        self._outcome = outcome

    def spend(self, size: int) -> None:
        PULSE.step()
        self.left_bytes -= size
        if self.left_bytes < 0:
            raise RefusalError(self._error, outcome=self._outcome)

    def keep(self, part: bytes) -> bytes:
        """Count a part, and return it."""
        self.spend(len(part))
        return part

    def look_up[Name](self, names: Iterable[Name], find: Callable[[Name], bytes | None]) -> list[bytes | None]:
        """Return the value of each name.

        A repeated one counts each time, but is found only once, so that a refusal takes no time.
        """
        known: dict[Name, bytes] = {}
        values: list[bytes | None] = []
        for name in names:
            value = known.get(name)
            if value is None:
                value = find(name)
            if value is not None:
                self.spend(len(value))
                if len(value) > PART_BYTES:
                    known[name] = value
            values.append(value)
        return values
