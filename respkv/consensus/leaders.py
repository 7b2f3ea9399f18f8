"""Which replica can serve a group. Pure. Safety does not depend on the answer."""

from __future__ import annotations

from respkv.cluster.gossip import Membership
from respkv.cluster.published import UNREACHABLE, reached_by
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import Route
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


def find_detours(table: RouteTable, membership: Membership, *, me: NodeId) -> dict[int, NodeId]:
    """Return the groups whose leader does not reach a majority, each with another node that does."""
    detours: dict[int, NodeId] = {}
    layout = table.ring.layout
    # Many shards have the same replicas and the same leader.
    sound: set[tuple[NodeId, Route]] = set()
    for group in table.ring.deciding:
        home = layout.first(group)
        routed, route = table.first_live[home], table.routes[home]
        if routed == me or membership.application_value(routed, UNREACHABLE) == "" or (routed, route) in sound:
            continue
        leader = leader_with_majority(group, table, membership, me=me)
        if leader == routed:
            sound.add((routed, route))
        elif leader and leader != me:
            detours[group] = leader
    return detours
