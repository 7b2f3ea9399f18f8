"""Keeps blocked clients in their order while this node takes over as the leader of partitions. Pure.

Nodes detect a failed leader up to seconds apart, and each then retries its clients' blocking commands (*waits*) at the
next leader. So each node gossips which leaders it sees. Until all see the same, the partitions are *disputed*: their
waits are collected, and none is served.

When a network partition heals, the leader on this side has taken nothing over, but it receives the waits of the other
side. So waits that have lost their leader are also collected after a node becomes reachable again. Other waits are not
delayed, because a link may be flapping.

With several regions, only the nodes of one region have to agree. Linearizable databases have one leader for all
regions, so there is a second agreement for them.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from typing import Final

from respkv.cluster import published
from respkv.cluster.detector import SLACK_MAX_S
from respkv.cluster.gossip import Membership
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import View
from respkv.ids import NodeId
from respkv.leader.blocked import COLLECT_S, BlockedCommands

DISPUTE_MAX_S: Final = SLACK_MAX_S + 1.0
"""How long a new leader waits for all nodes to agree. During a partial network partition they never do."""


class _Agreement:
    """Tracks whether a set of nodes agrees on the leaders of a set of partitions."""

    def __init__(self, membership: Membership, waits: BlockedCommands, *, name: str) -> None:
        """`name` is the gossip key under which each node publishes a checksum of the leaders that it sees."""
        self._membership = membership
        self._waits = waits
        self._name = name
        self.kinds: tuple[bool, ...] = ()
        """Which databases the agreement covers: the linearizable ones (True), the others (False), or both."""
        self._excluded: frozenset[NodeId] = frozenset()
        self.led: frozenset[int] = frozenset()
        """The partitions that this node leads. Empty while it is isolated, because the other nodes then have leaders of
        their own."""
        self.disputes: list[tuple[float, frozenset[int]]] = []
        """(deadline, partitions) for each takeover that is disputed. The oldest is first."""
        self._disagreed_at = 0.0
        self._usable: frozenset[NodeId] = frozenset()
        self._returned_at = -math.inf
        """When the first node became reachable again that does not agree with this node yet."""

    def use_leaders(
        self, partitions: Sequence[int], first_live: list[NodeId], view: View, now: float, *, without: frozenset[NodeId]
    ) -> None:
        """Follow the leaders of the partitions. Unfit nodes need not agree, because they may not answer."""
        leaders, me = [first_live[each] for each in partitions], view.me
        is_isolated = len(view.usable - without) < 2
        self._excluded = without | view.unfit
        usable = view.usable - self._excluded
        if leaders:
            self._membership.publish(self._name, zlib.crc32("".join(leaders + sorted(usable)).encode()))
        led = frozenset([] if is_isolated else [each for each in partitions if first_live[each] == me])
        if led - self.led:
            self.dispute(led - self.led, now)
        if leaders and usable - self._usable and now >= self._returned_at + DISPUTE_MAX_S:
            self._returned_at = self._disagreed_at = now
            self._expect_lost(now + DISPUTE_MAX_S)
        self.led, self._usable = led, usable

    def look(self, now: float) -> bool:
        """End disputes once all nodes have agreed for long enough to retry their waits. Returns whether any ended."""
        if not self.disputes and now >= self._returned_at + DISPUTE_MAX_S:
            return False
        membership, count = self._membership, len(self.disputes)
        if len({membership.application_value(node, self._name) for node in membership.up() - self._excluded}) > 1:
            self._disagreed_at = now
        if now >= self._disagreed_at + COLLECT_S:
            self.disputes = []
            self._returned_at = -math.inf
            self._expect_lost(now)
        elif self.disputes and now >= self.disputes[0][0]:
            del self.disputes[0]
        return len(self.disputes) < count

    def dispute(self, partitions: frozenset[int], now: float) -> None:
        self._disagreed_at = now
        self.disputes.append((now + DISPUTE_MAX_S, partitions))

    def _expect_lost(self, until: float) -> None:
        for kind in self.kinds:
            self._waits.expect_lost(until=until, in_linearizable=kind)


class Takeovers:
    """Tells the waiting commands which partitions are disputed."""

    def __init__(self, membership: Membership, waits: BlockedCommands) -> None:
        self._membership = membership
        self._waits = waits
        self._near = _Agreement(membership, waits, name=published.LEADERS)
        self._world = _Agreement(membership, waits, name=published.WORLD_LEADERS)
        self._world.kinds = (True,)

    def use_routes(self, table: RouteTable, view: View, now: float, *, far: frozenset[NodeId]) -> None:
        """Take note of the leader of each partition. `far` are the members of other regions."""
        partitions = table.ring.partitions
        world = [each for each in partitions if table.routes[each].is_linearizable] if far else []
        near = [each for each in partitions if not table.routes[each].is_linearizable] if world else partitions
        self._near.kinds = (False,) if far else (False, True)
        self._near.use_leaders(near, table.first_live, view, now, without=far)
        self._world.use_leaders(world, table.first_live, view, now, without=frozenset())
        self._tell_waits()

    def look(self, now: float) -> None:
        """End the disputes that are over. Call it in each turn."""
        near, world = self._near, self._world
        if self._membership.woke_at == now and (near.led or world.led):
            # This process was paused, so others may have declared it down and moved their waits. An element popped for
            # one of those old waits would be lost.
            self._waits.follow_leaders(lambda _: False)
            for each in (near, world):
                if each.led:
                    each.dispute(each.led, now)
            self._tell_waits()
        if near.look(now) | world.look(now):
            self._tell_waits()

    def _tell_waits(self) -> None:
        disputes = self._near.disputes + self._world.disputes
        self._waits.dispute(frozenset(partition for _, partitions in disputes for partition in partitions))
