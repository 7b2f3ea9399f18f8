"""Keeps blocked clients in their order while this node takes partitions over. Pure.

Nodes give up a silent leader up to seconds apart, and each one then repeats the waits of its clients at the next
leader. So each node publishes which leaders it sees. Until all see the same, the partitions are *disputed*: their waits
are collected, and none is served.

When a cut heals, the leader on this side has taken nothing over, but the waits of the other side come to it. So waits
that have lost their leader are also collected after a node has returned. Other waits are not delayed, because a link
may be flapping.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from typing import Final

from respkv.cluster import published
from respkv.cluster.detector import SLACK_MAX_S
from respkv.cluster.gossip import Membership
from respkv.coordinator.routes import View
from respkv.ids import NodeId
from respkv.leader.blocked import COLLECT_S, BlockedCommands

DISPUTE_MAX_S: Final = SLACK_MAX_S + 1.0
"""How long a new leader waits for the agreement of all nodes. If some links are cut and others are not, they never
agree."""


class Takeovers:
    """Tells the waiting commands which partitions are disputed."""

    def __init__(self, membership: Membership, waits: BlockedCommands) -> None:
        self._membership = membership
        self._waits = waits
        self._led: frozenset[int] = frozenset()
        """The partitions that this node leads. A node that is alone has none, because the others have leaders of their
        own."""
        self._disputes: list[tuple[float, frozenset[int]]] = []
        """(deadline, partitions) for each takeover that is disputed. The oldest is first."""
        self._disagreed_at = 0.0
        self._usable: frozenset[NodeId] = frozenset()
        self._returned_at = -math.inf
        """When the first of the nodes returned that do not agree with this one yet."""

    def use_leaders(self, leaders: Sequence[NodeId], view: View, now: float) -> None:
        """Take note of the leader of each partition."""
        self._membership.publish(published.LEADERS, zlib.crc32("".join([*leaders, *sorted(view.usable)]).encode()))
        led = frozenset(
            partition for partition, leader in enumerate(leaders) if leader == view.me and len(view.usable) > 1
        )
        if led - self._led:
            self._dispute(led - self._led, now)
        if view.usable - self._usable and now >= self._returned_at + DISPUTE_MAX_S:
            self._returned_at = self._disagreed_at = now
            self._waits.expect_lost(until=now + DISPUTE_MAX_S)
        self._led, self._usable = led, view.usable

    def look(self, now: float) -> None:
        """End a dispute once all nodes have agreed for long enough to repeat their waits. Call it in each turn."""
        membership = self._membership
        if membership.woke_at == now and self._led:
            # Others may have given this node up during its pause. What it took for their former waits would be lost.
            self._waits.follow_leaders(lambda _: False)
            self._dispute(self._led, now)
        if self._disputes or now < self._returned_at + DISPUTE_MAX_S:
            if len({membership.application_value(node, published.LEADERS) for node in membership.up()}) > 1:
                self._disagreed_at = now
            if now >= self._disagreed_at + COLLECT_S:
                self._use_disputes([])
                self._returned_at = -math.inf
                self._waits.expect_lost(until=now)
            elif self._disputes and now >= self._disputes[0][0]:
                self._use_disputes(self._disputes[1:])

    def _dispute(self, partitions: frozenset[int], now: float) -> None:
        self._disagreed_at = now
        self._use_disputes([*self._disputes, (now + DISPUTE_MAX_S, partitions)])

    def _use_disputes(self, disputes: list[tuple[float, frozenset[int]]]) -> None:
        self._disputes = disputes
        self._waits.dispute(frozenset(partition for _, partitions in disputes for partition in partitions))
