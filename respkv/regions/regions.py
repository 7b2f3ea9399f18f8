"""Builds the parts of this package, and connects them with the rest of a node. Pure."""

from __future__ import annotations

import random
from collections.abc import Mapping
from functools import partial

from respkv import formats
from respkv.background.local_node import LocalNode
from respkv.cluster.ring_paxos import RingPaxos
from respkv.ids import NodeId
from respkv.leader.executor import Executor
from respkv.leader.waking import Waking
from respkv.regions import acks
from respkv.regions.arrivals import FarArrivals
from respkv.regions.comparisons import FarComparisons
from respkv.regions.entrance import Entrance
from respkv.regions.joining import RegionJoining
from respkv.repair.exchange import ExchangeStats
from respkv.repair.far_exchange import FarExchangeServer
from respkv.transport.rpc_methods import RpcHandler


class Regions:
    """What a node has for other regions. Each node has it, because a second region may join at any time.

    Its machines are `joining`, `comparisons` and `arrivals`. The node gives each its place in a turn.
    """

    def __init__(
        self,
        local: LocalNode,
        executor: Executor,
        ring_paxos: RingPaxos,
        *,
        waking: Waking,
        returns: Mapping[NodeId, int],
        figures: ExchangeStats,
        rng: random.Random,
    ) -> None:
        """`returns` counts how many times each node has returned, and `figures` what exchanges do."""
        self._coordinator = local.coordinator
        self.joining = RegionJoining(local.cluster, ring_paxos, local.upgrades)
        self.comparisons = FarComparisons(local, returns=returns, figures=figures, rng=rng)
        self.arrivals = FarArrivals(local, executor.endings)
        self.entrance = Entrance(
            local.operations,
            local.replica,
            isolated=executor.reservations.isolated,
            on_entering=waking.before_entering,
            on_entered=waking.wake,
        )
        self._exchange_server = FarExchangeServer(local, spread=self.entrance.spread, figures=figures)
        writes = local.coordinator.writes
        # Comparisons send through the coordinator, so they cannot be its argument.
        writes.relay.owed_since = self.comparisons.owed_since
        # Only writes that enter need this, and the coordinator knows no releases.
        writes.late_repairs.takes_fallback_repairs = partial(
            local.upgrades.is_read_by, feature=formats.FALLBACK_REPAIRS
        )

    def rpc_handlers(self) -> list[RpcHandler]:
        return [*self._exchange_server.rpc_handlers(), acks.rpc_handler(self._coordinator)]

    def follow_routes(self) -> None:
        self.arrivals.follow_routes()
