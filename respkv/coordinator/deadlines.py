"""Which batches are slow, and which are late. Pure.

A batch is slow after `speculative-retry`: then further nodes are asked. It is late after `request-timeout`: then its clients get an
error. Batches with long values are slow later, by the time that sending them takes.
"""

from __future__ import annotations

import math
from bisect import insort
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import Final

from respkv.coordinator.accounts import CoordinatorStatistics
from respkv.coordinator.batches import Batch
from respkv.ids import NodeId
from respkv.transport.bounds import transfer_s
from respkv.transport.turn import Turn

SPECULATION_START: Final = 1000
"""Keys that may be asked for twice before `SPECULATION_RATIO` has earned any."""
SPECULATION_RATIO: Final = 0.05
"""At most this part of all keys is asked for a second time, so that a slow cluster is not slowed further."""


class Deadlines:
    """The batches in flight, by the time when something has to be done about them."""

    def __init__(self, turn: Turn, statistics: CoordinatorStatistics) -> None:
        self._turn = turn
        self._statistics = statistics
        self.request_timeout_s = 1.0
        self.speculative_retry_s = 0.05
        """0 turns speculation off."""
        self.speculation_allowed = True
        self.on_late: Callable[[NodeId], None] = lambda _: None
        """Called for each replica that is slower than `speculative-retry`: evidence for the failure detector."""
        self._slow: deque[tuple[float, Batch, bool]] = deque()
        """(time, batch, whether the time for sending long values is included)."""
        self._late: deque[tuple[float, Batch]] = deque()

    def watch(self, batch: Batch) -> None:
        now = self._turn.now
        if self.speculative_retry_s:
            self._slow.append((now + self.speculative_retry_s, batch, False))
        self._late.append((now + self.request_timeout_s, batch))

    def next_due(self) -> float:
        slow, late = self._slow, self._late
        while slow and not slow[0][1].open:
            slow.popleft()
        while late and not late[0][1].open and not late[0][1].waiting:
            late.popleft()
        return min(slow[0][0] if slow else math.inf, late[0][0] if late else math.inf)

    def take_slow(self) -> list[Batch]:
        now, slow = self._turn.now, self._slow
        found: list[Batch] = []
        while slow and slow[0][0] <= now:
            at, batch, is_extended = slow.popleft()
            if not is_extended:
                at += transfer_s(batch.carried_bytes())
            if at > now:
                insort(slow, (at, batch, True), key=itemgetter(0))
            else:
                found.append(batch)
        return found

    def take_late(self) -> list[Batch]:
        now, late = self._turn.now, self._late
        found: list[Batch] = []
        while late and late[0][0] <= now:
            found.append(late.popleft()[1])
        return found

    def may_speculate(self) -> bool:
        """Return whether further nodes may be asked about a slow batch."""
        statistics = self._statistics
        spent = statistics.speculative_reads_total + statistics.speculative_writes_total
        earned = SPECULATION_RATIO * (statistics.reads_total + statistics.writes_total)
        return self.speculation_allowed and bool(spent <= earned + SPECULATION_START)
