"""Reservations: locks with a timeout, which keep keys for one command that takes several steps. Pure.

A token identifies the owner. `blocked` has the rules, and makes other commands wait.

Rule 1: Only this file writes the fields of `Reservations`.
Rule 2: A long script may reserve 100,000 keys. So only `shorten`, which follows changes of the cluster, visits all
reservations.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from heapq import heappop, heappush

from respkv.transport.turn import Turn


class Reservations:
    """The reserved keys of a leader."""

    def __init__(self, turn: Turn) -> None:
        self.turn = turn
        self.reserved: dict[bytes, dict[bytes, tuple[float, bytes | None]]] = {}
        """For each key and token: when the reservation ends, and the element being moved (None for the whole key).
        The oldest token is first."""
        self._keys_by_token: dict[bytes, dict[bytes, None]] = {}
        self._due_by_token: dict[bytes, float] = {}
        """No reservation of the token ends before this time."""
        self._dues: list[tuple[float, bytes]] = []
        """A heap of these times and tokens. Outdated entries are dropped when they reach the top."""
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
        end = self.turn.now + seconds
        self.reserved.setdefault(key, {})[token] = end, moving
        self._keys_by_token.setdefault(token, {})[key] = None
        self._note_end(token, end)
        self.is_followed = True

    def _note_end(self, token: bytes, end: float) -> None:
        if end < self._due_by_token.get(token, math.inf):
            self._due_by_token[token] = end
            heappush(self._dues, (end, token))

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
                    self._note_end(token, until)

    def release_expired(self) -> tuple[list[bytes], list[bytes]]:
        """End the reservations whose time is up. Returns their tokens, and the freed keys."""
        now = self.turn.now
        tokens: list[bytes] = []
        freed: list[bytes] = []
        while self.next_end() <= now:
            _, token = heappop(self._dues)
            del self._due_by_token[token]
            ends = {key: self.reserved[key][token][0] for key in self._keys_by_token[token]}
            self._note_end(token, min([end for end in ends.values() if end > now], default=math.inf))
            if expired := [key for key, end in ends.items() if end <= now]:
                tokens.append(token)
                freed += self._release(token, expired)
        return tokens, freed

    def release_token(self, token: bytes) -> list[bytes]:
        """End the reservations with one token. Returns the freed keys."""
        keys = self._keys_by_token.get(token)
        return [] if keys is None else self._release(token, list(keys))

    def _release(self, token: bytes, keys: list[bytes]) -> list[bytes]:
        """End the reservations of a token on these keys. Returns the freed keys."""
        owned, freed = self._keys_by_token[token], []
        for key in keys:
            owners = self.reserved[key]
            del owned[key], owners[token]
            if not owners:
                del self.reserved[key]
                self.busy.pop(key, None)
                self.isolated.discard(key)
                freed.append(key)
        if not owned:
            del self._keys_by_token[token]
            self._due_by_token.pop(token, None)
        return freed

    def next_end(self) -> float:
        """Return a time before which no reservation ends."""
        dues = self._dues
        while dues and self._due_by_token.get(dues[0][1]) != dues[0][0]:
            heappop(dues)
        return dues[0][0] if dues else math.inf
