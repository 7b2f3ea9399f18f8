"""Which replica can serve a group. Pure. Safety does not depend on the answer."""

from __future__ import annotations

from respkv.cluster.gossip import Membership
from respkv.cluster.published import reached_by
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId


def leader_with_majority(group: int, table: RouteTable, membership: Membership, *, me: NodeId) -> NodeId | None:
    """Return the first replica of a group that reaches a majority, as far as gossip tells.

    This node may reach a leader that is cut off from the other replicas, while they follow the next one.
    """
    home = table.ring.layout.first(group)
    if not table.routes[home].has_quorum():
        return None
    replicas = table.primaries(home)
    counting = [node for node in replicas if node in table.usable]
    for node in (table.first_live[home], *table.by_rank(counting, home)):
        reached = reached_by([node], counting, membership=membership)
        if node == me or len(reached) > len(replicas) // 2:
            return node
    return None
