"""Builds the parts of this package, and connects them with the rest of a node. Pure."""

from __future__ import annotations

import random
from collections.abc import Mapping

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
from respkv.repair.anti_entropy.exchange import ExchangeStats
from respkv.repair.anti_entropy.far_exchange import FarExchangeServer
from respkv.transport.rpc_methods import RpcHandler


class Regions:
    """The parts of a node that deal with other regions. Each node has them, because a region may join at any time.

    `joining`, `comparisons` and `arrivals` are tasks, which the node runs in its turns.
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
        """`returns` counts how often each node has come back after an absence. `figures` counts the comparisons."""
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

    def rpc_handlers(self) -> list[RpcHandler]:
        return [*self._exchange_server.rpc_handlers(), acks.rpc_handler(self._coordinator)]

    def follow_routes(self) -> None:
        self.arrivals.follow_routes()
