"""Keeps the increments that a counter got before a FLUSHALL from coming back after it. Pure.

A counter is the sum of one running *total* for each *actor* that has incremented it. An actor is one run of a node, as
the author of writes. A flush only sets a timestamp (the *stamp*), and unlike DEL it does not record how much of each
total it removed (`elements.receipts`). It removes each total whose last increment is older than the stamp. A leader
that learns of the flush late keeps adding to its total, so all its earlier increments survive. Therefore leaders end
their totals before a flush: they continue as new actors, as after a restart. That is a *renewal*.

Rule 1: With several regions, a flush first asks all nodes to renew. Its flush stamp is later than their answers.
Rule 2: A node also renews when it loses contact with a region, or with enough members to form a quorum. Those nodes may
flush without it.
Rule 3: Each new actor adds a total to the surviving counters, until `datatypes.folding` sums up the totals of actors
that have ended. So renewals are at least `PAUSE_S` apart, except for a flush that leaves nothing on this node.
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
"""With the default settings, fewer unreachable members than this cannot form a quorum of their own."""
Database = Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
RENEW: Final = RpcMethod("renew", argument=packed(list[Database]), answer=packed(int))
"""The argument is the databases that are about to be flushed. The answer is the latest stamp of the former actor."""


def end_totals(coordinator: Coordinator, databases: Sequence[int]) -> Generator[Step, Any]:
    """Before a flush with several regions, ask all nodes to continue as new actors, and advance the clock past them.

    A node that does not answer does not prevent the flush.
    """
    table = coordinator.table
    if table.has_regions:
        answers = yield from RENEW.ask(sorted(table.reachable | {coordinator.me}), list(databases))
        for stamp in answers.good.values():
            if stamp <= highest_credible(coordinator.turn.wall_ms):
                coordinator.clock.absorb(stamp)


class ActorRenewal:
    """Lets this node continue as a new actor."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._reachable: frozenset[NodeId] = frozenset()
        self._unreachable_regions: frozenset[str] = frozenset()
        self._renewed_at = -math.inf

    def follow_routes(self) -> None:
        table = self._local.table
        unreachable = table.whole.holders - table.reachable - {self._local.me}
        is_cut = len(unreachable) >= AWAY_MIN or not table.unreachable_regions <= self._unreachable_regions
        if is_cut and not unreachable.isdisjoint(self._reachable) and formats.RECEIPTS.is_in(table.whole.format):
            self._renew_after_pause()
        self._reachable, self._unreachable_regions = table.reachable, table.unreachable_regions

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
