"""Reservations: locks with a timeout, which keep keys for one command that takes several steps. Pure.

A token identifies the owner. `blocked` has the rules, and makes other commands wait.

Rule: Only this file writes the fields of `Reservations`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from respkv.transport.turn import Turn


class Reservations:
    """The reserved keys of a leader."""

    def __init__(self, turn: Turn) -> None:
        self.turn = turn
        self.reserved: dict[bytes, dict[bytes, tuple[float, bytes | None]]] = {}
        """For each key and token: when the reservation ends, and the element being moved (None for the whole key).
        The oldest token is first."""
        self.busy: dict[bytes, bool] = {}
        """Keys of a slow script, on which commands get -BUSY. The value is True if the script is a function."""
        self.isolated: set[bytes] = set()
        """Reserved keys that a long script has copied. The writes of other regions wait for them, too."""
        self._offered = b""
        self.is_followed = False
        """Whether any key is reserved or any command waits. Only then does `blocked` have to check each command."""

    def follow(self, *, has_waits: bool) -> None:
        """Update `is_followed`, given whether any command waits."""
        self.is_followed = has_waits or bool(self.reserved)

    def reserve(self, key: bytes, token: bytes, *, seconds: float, moving: bytes | None = None) -> None:
        """Make other commands on a key wait until this token is released. Moves of other elements may still run."""
        self.reserved.setdefault(key, {})[token] = self.turn.now + seconds, moving
        self.is_followed = True

    def offer(self, keys: Iterable[bytes], token: bytes, *, seconds: float) -> None:
        """Reserve the keys of the current command, a long script, until its node claims them (`blocked`, rule 7)."""
        self._offered = token
        for key in keys:
            self.reserve(key, token, seconds=seconds)

    @property
    def has_offer(self) -> bool:
        """Whether the present command has offered a reservation."""
        return bool(self._offered)

    def take_offered(self) -> bytes:
        """Return the token that the last command has offered, if any."""
        token, self._offered = self._offered, b""
        return token

    def isolate(self, keys: list[bytes], token: bytes, *, seconds: float) -> None:
        """Reserve the keys that a long script copies."""
        for key in keys:
            self.reserve(key, token, seconds=seconds)
        self.isolated.update(keys)

    def make_busy(self, keys: list[bytes], *, is_function: bool) -> None:
        """Make commands on these reserved keys get -BUSY instead of waiting."""
        assert all(key in self.reserved for key in keys)
        self.busy.update(dict.fromkeys(keys, is_function))

    def is_owner(self, key: bytes, token: bytes) -> bool:
        owners = self.reserved.get(key)
        return owners is not None and token in owners

    def extend(self, key: bytes, token: bytes, *, until: float) -> None:
        """Make a reservation last at least until this time."""
        end, element = self.reserved[key][token]
        self.reserved[key][token] = max(end, until), element

    def moving(self, key: bytes) -> set[bytes | None]:
        """Return the names of the elements being moved out of a key. The set has None if the whole key is reserved."""
        return {name for _, name in self.reserved.get(key, {}).values()}

    def shorten(self, is_orphaned: Callable[[bytes, bytes], bool], *, until: float) -> None:
        """End orphaned reservations, whose release will never reach this node, by `until` at the latest.

        `is_orphaned` gets the key and the token.
        """
        for key, owners in self.reserved.items():
            for token, (end, element) in owners.items():
                if end > until and is_orphaned(key, token):
                    owners[token] = until, element

    def release(self, is_over: Callable[[bytes, float], bool]) -> tuple[list[bytes], list[bytes]]:
        """End the reservations for which `is_over(token, end)` holds. Returns their tokens, and the freed keys."""
        tokens, freed = [], []
        for key, owners in list(self.reserved.items()):
            for token in [token for token, (until, _) in owners.items() if is_over(token, until)]:
                del owners[token]
                tokens.append(token)
            if not owners:
                self._free(key)
                freed.append(key)
        return tokens, freed

    def release_token(self, token: bytes) -> list[bytes]:
        """End the reservations with one token. Returns the freed keys."""
        freed = [key for key, owners in self.reserved.items() if owners.pop(token, None) is not None and not owners]
        for key in freed:
            self._free(key)
        return freed

    def _free(self, key: bytes) -> None:
        del self.reserved[key]
        self.busy.pop(key, None)
        self.isolated.discard(key)

    def next_end(self) -> float:
        return min([until for owners in self.reserved.values() for until, _ in owners.values()], default=math.inf)
