"""Which nodes have a port with a given mode, and which of them stand in for the nodes without such a port.

A node can have extra ports on which it acts as a standalone Redis, a Sentinel or a shard of a cluster. Not every node
needs to have them, so the addresses given to their clients are chosen here.

Rule 1: A client of such a port is redirected only to a port of the same kind, in the same region, and with the same use
of TLS as this node's port. A node of an earlier release has no such ports.
Rule 2: Every node serves every key. So a node with the port can stand in for one without it, at the cost of a hop.
Rule 3: Nodes that see the same members choose the same stand-in. So each partition has exactly one master.
Rule 4: The master of a shard is its leader. If that is in another region, a node of this region stands in for it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from respkv.cluster.published import PORTS
from respkv.config.ports import SHARD, decode_ports
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.modes import PortMode
from respkv.ids import NodeId
from respkv.placement.slots import SLOT_COUNT, key_slot
from respkv.pubsub.subscriptions import Subscriber


def offered_ports(context: Context, kind: str) -> dict[NodeId, int]:
    """Return the port number of each node that has this kind of port (rule 1). This node must have one."""
    cluster, value_of = context.cluster, context.membership.application_value
    near = {node: value_of(node, PORTS) for node in (context.me, *cluster.members) if node not in cluster.far_members}

    def find() -> dict[NodeId, int]:
        has_tls = context.settings.mode_ports()[kind].has_tls
        ports = {node: decode_ports(text).get(kind) for node, text in near.items()}
        return {node: port.number for node, port in ports.items() if port and port.has_tls == has_tls}

    found: dict[NodeId, int] = context.cached(f"{kind} ports", near, find)
    return found


def stand_in(context: Context, wanted: NodeId, *, partition: int, among: Collection[NodeId]) -> NodeId:
    """Return `wanted` if it is in `among`, or else a live node of `among`, preferably a replica, or this node."""
    if wanted in among:
        return wanted
    table = context.coordinator.table
    candidates = (*table.primaries(partition), *sorted(context.cluster.ring.active))
    return next((node for node in candidates if node in among and node in table.usable), context.me)


def slot_masters(context: Context, mode: PortMode) -> Sequence[NodeId]:
    """Return for each partition of the distributed database the node that clients of a mode see as its master."""
    table = context.coordinator.table
    ports = offered_ports(context, SHARD) if mode.kind == SHARD else None
    detours = context.linearizable.detours if table.ring.shards else {}

    def find() -> Sequence[NodeId]:
        leaders = _masters_of_shards(context) if table.ring.shards else table.first_live[: table.ring.size]
        if ports is None:
            return leaders
        return [stand_in(context, leader, partition=number, among=ports) for number, leader in enumerate(leaders)]

    found: Sequence[NodeId] = context.cached(f"masters {mode.kind}", (table, ports, detours.copy()), find)
    return found


def _masters_of_shards(context: Context) -> list[NodeId]:
    """Return for each partition the node to which this one forwards, or the stand-in of that node (rule 4)."""
    table, far = context.coordinator.table, context.cluster.far_members
    masters: list[NodeId] = []
    for first in range(0, table.ring.size, table.ring.shard_width):
        leader = context.linearizable.detours.get(table.ring.group_of(first), table.first_live[first])
        if leader in far:
            wanted = next((node for node in table.candidates(first) if node not in far), leader)
            leader = stand_in(context, wanted, partition=first, among=table.near)
        masters += [leader] * table.ring.shard_width
    return masters


def master_of_name(masters: Sequence[NodeId], name: bytes) -> NodeId:
    """Return the master of the slot of a key or a shard channel. `masters` is the result of `slot_masters`."""
    return masters[key_slot(name) * len(masters) // SLOT_COUNT]


def hears_of(context: Context, client: Subscriber, key: bytes) -> bool:
    """Return whether a client gets the keyspace events of a key from this node.

    A master of a Redis Cluster reports only its own keys, so cluster clients subscribe on all masters.
    """
    assert isinstance(client, Client)
    return not client.mode.divides_subscribers or master_of_name(slot_masters(context, client.mode), key) == context.me
