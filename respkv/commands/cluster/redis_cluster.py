"""CLUSTER: shows the ring in the form of Redis Cluster.

Cluster-aware clients read a map of slots to masters and replicas. The subcommands here build that map from the ring and
the live members.

Rule 1: the master of a partition is the first live node of its preference list. So clients that follow the map talk
straight to a replica, and to another one when it dies.
Rule 2: all nodes that see the same ring and the same live members return the same map, except for the flag `myself`.
Rule 3: CLUSTER SLOTS lists each node as a master before it lists it as a replica, because redis-py keeps the first role
that it sees.
Rule 4: CLUSTER SHARDS lists a node that is down in the shard of a live one, as Redis lists a former master after a
failover. go-redis sends commands such as PING, DBSIZE and FLUSHALL to the master of every shard, even of one without
slots, and fails if that is down.
Rule 5: only the own region is shown, so that clients never connect to another one. On a shard port, only the
nodes that have one are shown (see `shared.ports`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import groupby

from respkv.cluster.members import MemberState, MemberView
from respkv.commands.cluster.members import client_host, map_ports, near_members, state_name
from respkv.commands.shared.ports import offered_ports, slot_masters
from respkv.config.founders import is_wildcard
from respkv.config.ports import SHARD
from respkv.coordinator.route_table import RouteTable
from respkv.engine.context import Request
from respkv.engine.declare import command, container
from respkv.ids import NodeId
from respkv.placement.slots import SLOT_COUNT, key_slot
from respkv.resp.writer import array, bulk, encode, integer, mapping, verbatim

FLAGS = {
    MemberState.UP: "master",
    MemberState.SUSPECT: "master,fail?",
    MemberState.DOWN: "master,fail",
    MemberState.UNKNOWN: "master,fail?",
}

container("CLUSTER", group="cluster", since="3.0.0")


def _served_and_dead(table: RouteTable, ring_size: int) -> tuple[int, int]:
    """Return how many partitions have a quorum, and how many have no live replica."""
    unserved = [partition for partition, route in enumerate(table.routes[:ring_size]) if not route.has_quorum()]
    return ring_size - len(unserved), sum(table.usable.isdisjoint(table.primaries(each)) for each in unserved)


@command("CLUSTER|INFO", flags="stale", since="3.0.0", tips="nondeterministic_output")
def cluster_info(request: Request) -> bytes:
    """Shows the cluster's health, size and epoch as this node sees them, in the fields of Redis Cluster."""
    context = request.context
    table = context.coordinator.table
    ring = table.ring if context.cluster.far_members else context.cluster.ring
    slots_count = SLOT_COUNT if ring.epoch else 0
    width = slots_count // ring.size
    served, dead = context.cached("served", (table, ring.size), lambda: _served_and_dead(table, ring.size))
    # ioredis does not connect while the state is `fail`, so one shard without a majority would stop all others.
    is_ok = served > 0 if ring.shards else served == ring.size
    statistics = context.membership.statistics
    traffic = (statistics.gossip, statistics.broadcast)
    fields = {
        "cluster_state": "ok" if ring.epoch and is_ok else "fail",
        "cluster_slots_assigned": slots_count,
        "cluster_slots_ok": served * width,
        "cluster_slots_pfail": (ring.size - served - dead) * width,
        "cluster_slots_fail": dead * width,
        "cluster_known_nodes": len(offered_ports(context, SHARD))
        if request.mode.kind == SHARD
        else context.cluster.members_count - len(context.cluster.far_members),
        "cluster_size": sum(owned > 0 for owned in ring.owned_counts.values()),
        "cluster_current_epoch": ring.epoch,
        "cluster_my_epoch": ring.epoch,
        "cluster_stats_messages_sent": sum(each.messages_sent_total for each in traffic),
        "cluster_stats_messages_received": sum(each.messages_received_total for each in traffic),
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    return verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()), request.resp)


@command("CLUSTER|MYID", flags="stale", since="3.0.0")
def cluster_myid(request: Request) -> bytes:
    """Tells the name under which CLUSTER NODES lists the node that answers."""
    return bulk(request.context.me.encode())


@command("CLUSTER|MYSHARDID", flags="stale", since="7.2.0")
def cluster_myshardid(request: Request) -> bytes:
    """Names this node's shard. Each node is a shard of its own, because it leads other keys than its replicas."""
    return cluster_myid(request)


@command("CLUSTER|LINKS", flags="stale", since="7.0.0", tips="nondeterministic_output")
def cluster_links(request: Request) -> bytes:
    """Shows this node's connections to its peers. The time at which a link was opened is not known."""
    queued = request.context.facts.peer_queue_bytes
    links = [
        {
            "direction": "to",
            "node": node,
            "create-time": 0,
            "events": "rw" if queued.get(node) else "r",
            "send-buffer-allocated": queued.get(node, 0),
            "send-buffer-used": queued.get(node, 0),
        }
        for node in sorted(request.context.live.links)
    ]
    return encode(links, request.resp)


@command("CLUSTER|NODES", flags="stale", since="3.0.0", tips="nondeterministic_output")
def cluster_nodes(request: Request) -> bytes:
    """Shows one line of text for each node, with its ID, address, flags and slots."""
    context = request.context
    lines = []
    members = near_members(context)
    slots = _slots_of_masters(request)
    for node, port in map_ports(request, members).items():
        member = members[node]
        address = member.address
        flags = f"{'myself,' if node == context.me else ''}{FLAGS[member.state]}"
        link = "connected" if member.link_open and member.state is not MemberState.DOWN else "disconnected"
        shown = "".join(f" {first}-{last}" if last > first else f" {first}" for first, last in slots[node])
        # The times of pings and pongs are 0, because they would differ from node to node.
        epoch = context.cluster.ring.epoch
        lines.append(
            f"{node} {_host(request, member)}:{port}@{address.cluster_port} {flags} - 0 0 {epoch} {link}{shown}\n"
        )
    return verbatim("".join(lines), request.resp)


@command("CLUSTER|SHARDS", flags="loading stale", since="7.0.0", tips="nondeterministic_output", returns_map=True)
def cluster_shards(request: Request) -> bytes:
    """Describes the ring to cluster clients shard by shard, each with its slot ranges and its node."""
    shards: dict[NodeId, list[dict[str, object]]] = {}
    failed = []
    members = near_members(request.context)
    slots = _slots_of_masters(request)
    for node, port in map_ports(request, members).items():
        member = members[node]
        is_down = state_name(member) == "down"
        description: dict[str, object] = {
            "id": node,
            "port": port,
            "ip": _host(request, member),
            "endpoint": _host(request, member),
            "role": "master",
            "replication-offset": 0,
            "health": "fail" if is_down else "online",
        }
        if is_down and not slots[node]:
            failed.append(description)
        else:
            shards[node] = [description]
    if shards:
        next(iter(shards.values())).extend(failed)
    reply = [
        {"slots": [slot for ends in slots[node] for slot in ends], "nodes": nodes} for node, nodes in shards.items()
    ]
    return encode(reply, request.resp)


@command("CLUSTER|SLOTS", flags="loading stale", since="3.0.0", tips="nondeterministic_output", returns_map=True)
def cluster_slots(request: Request) -> bytes:
    """Describes the ring to cluster clients range by range, each with the address to send its keys to."""
    context, resp = request.context, request.resp
    members = near_members(context)
    places = [(node, _host(request, members[node]), port) for node, port in map_ports(request, members).items()]
    inputs = context.coordinator.table, places, slot_masters(context, request.mode)
    reply: bytes = context.cached(f"slots {resp} {request.mode.kind}", inputs, lambda: _encode_slots(request, places))
    return reply


def _host(request: Request, member: MemberView) -> str:
    """Return the address of a node for clients.

    If it only knows that it listens on all, they use the one by which they have found it.
    """
    host = client_host(request.context, request.client, member)
    return "" if is_wildcard(host) else host


def _encode_slots(request: Request, places: list[tuple[NodeId, str, int]]) -> bytes:
    table, resp = request.context.coordinator.table, request.resp
    encoded = {
        node: array([bulk(host.encode()), integer(port), bulk(node.encode()), mapping([], resp)])
        for node, host, port in places
    }
    shown = table.usable.intersection(encoded)
    live = [
        (master, *(node for node in table.primaries(partition) if node != master and node in shown))
        for partition, master in enumerate(slot_masters(request.context, request.mode))
    ]
    width = SLOT_COUNT // len(live)
    # The first partition of each master is listed first, and without replicas: rule 3.
    introductions: dict[NodeId, bytes] = {}
    rest = []
    for first, last, nodes in _join(live):
        start = first
        if nodes[0] not in introductions:
            start = first + width if len(nodes) > 1 else last + 1
            introductions[nodes[0]] = array([integer(first), integer(start - 1), encoded[nodes[0]]])
        if start <= last:
            rest.append(array([integer(start), integer(last), *(encoded[node] for node in nodes)]))
    return array([*introductions.values(), *rest])


def _slots_of_masters(request: Request) -> defaultdict[NodeId, list[tuple[int, int]]]:
    """Return the slots of which each node is the master: the first and the last of each range."""
    slots: defaultdict[NodeId, list[tuple[int, int]]] = defaultdict(list)
    masters = slot_masters(request.context, request.mode)
    for first, last, master in request.context.cached(f"ranges {request.mode.kind}", masters, lambda: _join(masters)):
        slots[master].append((first, last))
    return slots


def _join[Nodes](partitions: Sequence[Nodes]) -> list[tuple[int, int, Nodes]]:
    """Join neighbouring partitions with the same nodes. Returns (first slot, last slot, nodes)."""
    width = SLOT_COUNT // len(partitions)
    joined, first = [], 0
    for nodes, group in groupby(partitions):
        end = first + width * len(list(group))
        joined.append((first, end - 1, nodes))
        first = end
    return joined


@command("CLUSTER|KEYSLOT key:string", flags="stale", since="3.0.0")
def cluster_keyslot(request: Request) -> bytes:
    """Computes which of the 16,384 slots a name falls into. Only its {hash tag} counts, if it has one."""
    return integer(key_slot(request.words[2]))
