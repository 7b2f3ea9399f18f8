"""Builds the parts of this package, and connects them with the rest of a node. Pure."""

from __future__ import annotations

import random
from collections.abc import Callable

from respkv.background.local_node import LocalNode
from respkv.cluster.ring_paxos import RingPaxos
from respkv.ids import NodeId
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.linearizable.closings import Closings, RunningCommands
from respkv.linearizable.leadership import Leaderships
from respkv.linearizable.switching import Switching
from respkv.repair.anti_entropy.collection_sync import CollectionSyncs
from respkv.transport.rpc_methods import RpcHandler


class Linearizable:
    """A node's parts for linearizable databases. Every node has them, because any database may become linearizable.

    Only `leaderships` has timers for the node to run.
    """

    def __init__(
        self,
        local: LocalNode,
        executor: Executor,
        ring_paxos: RingPaxos,
        *,
        collection_syncs: CollectionSyncs,
        commands: RunningCommands,
        pass_on: Callable[[Job, NodeId], None],
        announce: Callable[[], None],
        detours: dict[int, NodeId],
    ) -> None:
        """See `Leaderships` for `pass_on`, `announce` and `detours`."""
        self._acceptor = local.acceptor
        self.detours = detours
        self.leaderships = Leaderships(
            local,
            executor,
            collection_syncs,
            pass_on=pass_on,
            announce=announce,
            detours=detours,
            rng=random.Random(local.coordinator.actor),
        )
        self.closings = Closings(local, ring_paxos, commands)
        self.switching = Switching(local, ring_paxos)

    def rpc_handlers(self) -> list[RpcHandler]:
        return [*self._acceptor.rpc_handlers(), *self.leaderships.rpc_handlers(), *self.closings.rpc_handlers()]

    def follow_routes(self) -> None:
        self.closings.follow_routes()
        self.leaderships.follow_routes()
