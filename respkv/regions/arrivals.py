"""Finds out up to which time the writes of other regions have arrived in this one (see `keyspace.endings`). Pure.

Deleting an expired collection is safe only once no earlier write to it is still in flight from another region.
`FarArrivals` polls the other regions to find that out.

Rule 1: All live nodes of other regions are asked, because each coordinates writes. The lag in gossip is not enough:
after a network partition that is not detected yet, gossip still shows the last small lag.
Rule 2: Other regions are polled only while an expired key waits to be deleted, or after a region has returned.
"""

from __future__ import annotations

import math
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.ids import NodeId
from respkv.keyspace.endings import Endings
from respkv.regions.acks import UNACKNOWLEDGED, Unacknowledged
from respkv.transport.steps import Steps

PAUSE_S: Final = 0.05
PAUSE_PER_NODE_S: Final = 0.01
"""The time between two rounds grows with the number of nodes that are asked."""


class FarArrivals:
    """Keeps the `Endings` of this node up to date."""

    def __init__(self, local: LocalNode, endings: Endings) -> None:
        self._local = local
        self._turn = local.turn
        self._endings = endings
        self._returned_ms: int | None = None
        """Since when every other region has had a responsive node, or None while one of them has none."""
        self._wanted_ms = 0
        self._ask_at = 0.0
        """When the next round of polling may begin. Infinite while a round is running."""

    def follow_routes(self) -> None:
        table = self._local.table
        prompt = {region for node, region in table.far_members.items() if node in table.reachable - table.suspects}
        if not table.has_regions or table.unreachable_regions or not table.far_regions <= prompt:
            self._returned_ms = None
        elif self._returned_ms is None:
            self._returned_ms = self._turn.wall_ms
            self.want(self._returned_ms)
        self._update()

    def _update(self) -> None:
        self._endings.is_in_step = self._returned_ms is not None and self._endings.arrived_ms > self._returned_ms

    def want(self, wall_ms: int) -> None:
        """Keep polling the other regions until their writes up to this time have arrived."""
        self._wanted_ms = max(self._wanted_ms, wall_ms)

    def next_due(self) -> float:
        is_needed = self._returned_ms is not None and self._endings.arrived_ms <= self._wanted_ms
        return max(self._ask_at, self._turn.now) if is_needed else math.inf

    def tick(self) -> None:
        assert self._returned_ms is not None, "rule 1: all other regions can be asked"
        assert self._endings.arrived_ms <= self._wanted_ms, "rule 2: something waits for the answer"
        self._ask_at, wall_ms = math.inf, self._turn.wall_ms
        # The clock may have been set back.
        self._wanted_ms = min(self._wanted_ms, wall_ms)
        self._returned_ms = min(self._returned_ms, wall_ms)
        self._local.operations.start(self._ask())

    def _ask(self) -> Steps:
        table, returned_ms = self._local.table, self._returned_ms
        nodes = sorted(table.far_members.keys() & table.reachable)
        answers = (yield from UNACKNOWLEDGED.ask(nodes, None)).good if nodes else {}
        self._ask_at = self._turn.now + max(PAUSE_S, PAUSE_PER_NODE_S * len(nodes))
        if returned_ms == self._returned_ms:
            times_ms = [_delivered_ms(answers.get(node), table.region, asked=nodes) for node in nodes]
            # Limit the result to this node's time, because the clock of a far node may be ahead.
            self._endings.arrived_ms = max(self._endings.arrived_ms, min([self._turn.wall_ms, *times_ms]))
            self._update()
        return b""


def _delivered_ms(answer: Unacknowledged | None, region: str, *, asked: list[NodeId]) -> int:
    """Return the time before which a region has all writes of the node that has answered, or 0 if that is unknown."""
    if answer is None or not set(asked).issuperset(answer.reachable):
        return 0
    age_ms = 1000 * max(answer.ages_s.get(region, math.inf), 0.0)
    return answer.wall_ms - math.ceil(age_ms) if age_ms < math.inf else 0
