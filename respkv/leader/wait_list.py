"""The commands that wait at a leader until a key holds something, in the order of their age. Pure.

`blocked` decides when a wait begins, is served or ends. Only `WaitList` keeps waits, so each is either listed under its
token, all its keys and its deadline, or not at all.
"""

from __future__ import annotations

import heapq
import math
from bisect import insort
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from respkv.leader.internal_names import WAIT
from respkv.leader.jobs import Job
from respkv.transport import codec


class Wait(msgspec.Struct, array_like=True, frozen=True):
    """A command that waits until one of its keys holds something."""

    commands: dict[bytes, list[bytes]]
    """What to run for each key, in the order in which they are tried. XREAD has one command for all, at the first
    key."""
    kind: int
    """The type that the keys must have."""
    token: bytes
    since: int
    """When the client began to wait: a stamp of the clock that all nodes share."""
    milliseconds: int
    """How long it waits at most before its node repeats it."""
    needs_keys: bool = False
    """Whether it fails if a key is gone or has another type. All others go on to wait."""
    has_lost_leader: bool = False
    """Whether its last leader did not answer, or does not lead any more."""
    is_renewed: bool = False
    """Whether its node will repeat it after `milliseconds`, because the client waits longer."""

    def words(self) -> list[bytes]:
        """Return the command that brings it to the leader."""
        return [WAIT, msgspec.msgpack.encode(self)]


decode_wait: Final = codec.decoder(Wait)


class Waiter:
    """A command that has found nothing yet."""

    __slots__ = ("due", "is_away", "job", "wait")

    def __init__(self, job: Job, wait: Wait) -> None:
        self.job = job
        self.wait = wait
        self.due = math.inf
        """Only `WaitList` changes it."""
        self.is_away = False
        """Whether this only keeps the place for a job that runs again, or for the repetition of one that has ended with
        AGAIN."""

    def __lt__(self, other: Waiter) -> bool:
        return self.wait.since < other.wait.since


class WaitList:
    """All waits at this node."""

    def __init__(self) -> None:
        self._by_token: dict[bytes, Waiter] = {}
        self._by_key: dict[bytes, list[Waiter]] = {}
        """The oldest wait is first. No list is empty."""
        self._dues: list[tuple[float, bytes]] = []
        """A heap of (time, token). It keeps the entries of waits that have ended or have another deadline."""

    def __len__(self) -> int:
        return len(self._by_token)

    def __iter__(self) -> Iterator[Waiter]:
        return iter(self._by_token.values())

    def get(self, token: bytes) -> Waiter | None:
        return self._by_token.get(token)

    def on(self, key: bytes) -> Sequence[Waiter]:
        """Return the waits for a key, the oldest first. Copy the result before adding or removing any."""
        return self._by_key.get(key, ())

    def add(self, waiting: Waiter, *, due: float) -> None:
        """List a wait, in place of an earlier one with the same token."""
        self.discard(waiting.wait.token)
        self._by_token[waiting.wait.token] = waiting
        for key in waiting.wait.commands:
            insort(self._by_key.setdefault(key, []), waiting)
        self.set_due(waiting, due)

    def discard(self, token: bytes) -> None:
        """Remove the wait with this token, if there is one."""
        waiting = self._by_token.pop(token, None)
        if waiting is not None:
            for key in waiting.wait.commands:
                others = self._by_key[key]
                others.remove(waiting)
                if not others:
                    del self._by_key[key]

    def set_due(self, waiting: Waiter, due: float) -> None:
        """Change the deadline of a listed wait."""
        waiting.due = due
        heapq.heappush(self._dues, (due, waiting.wait.token))

    def next_due(self) -> float:
        """Return a time before which no wait is due."""
        return self._dues[0][0] if self._dues else math.inf

    def overdue(self, now: float) -> Iterator[Waiter]:
        """Yield each wait whose deadline has come. The caller has to discard it, or give it a later one."""
        while self.next_due() <= now:
            due, token = heapq.heappop(self._dues)
            waiting = self._by_token.get(token)
            if waiting is not None and waiting.due == due:
                yield waiting
