"""Decides when this node leads again after it was found unfit (see `cluster.fitness`). Pure.

Rule 1: The node must be free of faults for the whole probation. Each relapse doubles its length, so that a node which
flaps causes few failovers.
Rule 2: If no peer is fit either, the probation ends early, because a node that has failed since would go on leading.
That happens once in `PROBATION_MIN_S` at most, and does not lengthen the next probation.
Rule 3: The node takes its keys back in order, like a node that starts (see `handover`).
"""

from __future__ import annotations

import math
from typing import Final

from respkv.cluster.fitness import DISK
from respkv.cluster.gossip import Membership
from respkv.leader.executor import Executor
from respkv.node.membership.handover import Handover
from respkv.node.membership.topology import Topology
from respkv.transport.turn import Turn

PROBATION_MIN_S: Final = 5.0
PROBATION_MAX_S: Final = 300.0
"""A verdict is a relapse if it comes within this time after a probation."""
SYNC_STALLED_S: Final = 3.0
"""A sync of the log that takes longer is reported to the operator."""


class Probation:
    """Watches this node's own health."""

    def __init__(
        self, turn: Turn, *, membership: Membership, executor: Executor, topology: Topology, handover: Handover
    ) -> None:
        self._turn = turn
        self._membership = membership
        self._fitness = membership.fitness
        self._executor = executor
        self._topology = topology
        self._handover = handover
        self._is_on = False
        self._length_s = PROBATION_MIN_S
        self._faulty_at = -math.inf
        self._ended_at = -math.inf
        self._unsynced = (0, 0.0)
        """The oldest turn that waits for a sync of the log, and since when it is the oldest."""

    def tick(self, *, is_stopping: bool) -> None:
        """Call it after `Membership.tick`."""
        now, fitness = self._turn.now, self._fitness
        self._watch_disk(now)
        if not fitness.term % 2:
            return
        if not self._is_on:
            self._is_on, self._faulty_at = True, now
            if now >= self._ended_at + PROBATION_MAX_S:
                self._length_s = PROBATION_MIN_S
        if fitness.is_still_faulty(now) or self._membership.woke_at == now:
            self._faulty_at = now
            return
        is_served = now >= self._faulty_at + self._length_s
        ends_early = now >= self._ended_at + PROBATION_MIN_S and not fitness.has_fit_peer()
        if (is_served or ends_early) and not is_stopping and self._is_idle():
            self._length_s = min(2 * self._length_s, PROBATION_MAX_S) if is_served else self._length_s
            self._end(now)

    def _is_idle(self) -> bool:
        """Return whether the fence may go. The commands that this node began before its verdict must still fail."""
        return not self._handover.is_under_way and all(map(self._executor.is_idle, self._executor.fenced))

    def _end(self, now: float) -> None:
        self._is_on, self._ended_at = False, now
        self._fitness.end_probation()
        self._membership.review(now)
        self._topology.follow_fitness()
        self._handover.take_over()

    def _watch_disk(self, now: float) -> None:
        held = self._turn.held
        oldest = held[0][0] if held else 0
        if not oldest or oldest != self._unsynced[0] or self._membership.woke_at == now:
            self._unsynced = oldest, now
        is_stalled = now - self._unsynced[1] >= SYNC_STALLED_S
        self._fitness.set_fault(DISK, "its disk does not finish a sync of the log" if is_stalled else "")
