"""Begin new totals where a FLUSHALL could otherwise bring back old ones. Pure.

A flush only sets a stamp, and leaves no receipts (`elements.receipts`). It removes each total whose last increment is
older. A leader that learns of it late goes on with its total, and so keeps all of that. Therefore leaders end their
totals before: they continue as new actors, as after a restart.

Rule 1: With several regions, a flush first asks all nodes to do so. Its flush stamp is later than their answers.
Rule 2: A node also does so when it loses a region, or enough members for a quorum. They may flush without it.
Rule 3: Each new actor adds a total to the numbers that stay, until a fold. So renewals have a minimum pause, except for
a flush that leaves nothing on this node.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Sequence
from typing import Annotated, Any, Final

import msgspec

from respkv import formats
from respkv.background.local_node import LocalNode
from respkv.coordinator.coordinator import Coordinator
from respkv.databases import DATABASES
from respkv.ids import NodeId
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Step
from respkv.versions.clock import highest_credible

PAUSE_S: Final = 10.0
AWAY_MIN: Final = 2
"""Fewer members have no quorum, by default."""
Database = Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
RENEW: Final = RpcMethod("renew", argument=packed(list[Database]), answer=packed(int))
"""The argument are the databases that are about to be flushed. The answer is the latest stamp of the former actor."""


def end_totals(coordinator: Coordinator, databases: Sequence[int]) -> Generator[Step, Any, None]:
    """Prepare a flush by rule 1. A node that does not answer does not prevent it."""
    table = coordinator.table
    if table.has_regions:
        answers = yield RENEW.to(sorted(table.reachable | {coordinator.me}), list(databases))
        for stamp in answers.values():
            if isinstance(stamp, int) and stamp <= highest_credible(coordinator.turn.wall_ms):
                coordinator.clock.absorb(stamp)


class ActorRenewal:
    """Lets this node continue as a new actor."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._reachable: frozenset[NodeId] = frozenset()
        self._away_regions: frozenset[str] = frozenset()
        self._renewed_at = -math.inf

    def follow_routes(self) -> None:
        table = self._local.table
        away = table.whole.holders - table.reachable - {self._local.me}
        is_cut = len(away) >= AWAY_MIN or not table.away_regions <= self._away_regions
        if is_cut and not away.isdisjoint(self._reachable) and formats.RECEIPTS.is_in(table.whole.format):
            self._renew_after_pause()
        self._reachable, self._away_regions = table.reachable, table.away_regions

    def _renew_after_pause(self) -> None:
        local = self._local
        if local.turn.now >= self._renewed_at + PAUSE_S:
            self._renewed_at = local.turn.now
            local.coordinator.local_actor.renew_actor()

    def rpc_handlers(self) -> list[RpcHandler]:
        return [RENEW.served_by(self._serve_renew)]

    def _serve_renew(self, request: RpcRequest, databases: list[int]) -> None:
        store, coordinator = self._local.store, self._local.coordinator
        kept = [
            each for database in set(range(DATABASES)) - set(databases) for each in store.layout.ranges_of(database)
        ]
        if all(store.is_unused(partition) for partitions in kept for partition in partitions):
            coordinator.local_actor.renew_actor()
        else:
            self._renew_after_pause()
        request.answer(RENEW.encode_answer(coordinator.clock.last))
