"""The members of the ring and their state, as INFO, RESPKV and the commands about all keys need them."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

from respkv.cluster.members import MemberState, MemberView
from respkv.cluster.overview import decode_overview
from respkv.cluster.published import (
    CLEANUP,
    DONE,
    HINTS,
    MOVED_KEYS,
    MOVES,
    MOVES_SINCE,
    OVERVIEW,
    PORTS,
    TLS_PORT,
    decode_progress,
)
from respkv.commands.cluster.reports import Change
from respkv.commands.shared.ports import offered_ports
from respkv.config.founders import is_loopback, is_unix_address
from respkv.config.ports import SHARD, ClientAddress, decode_client_address
from respkv.config.settings import Settings
from respkv.engine.client import Client
from respkv.engine.context import Context, Request
from respkv.errors import ClientError, as_text
from respkv.ids import NodeId
from respkv.placement.moves import regional_moves
from respkv.placement.ring import BOTH, COPY
from respkv.repair.rebalancing.moving import progress_of
from respkv.repair.rebalancing.partition_transfer import sources_needed
from respkv.transport.rpc_methods import UNKNOWN_RPC, Answers


def members_by_id(context: Context) -> dict[NodeId, MemberView]:
    """Return the members of the ring, ordered by address."""
    ring = context.cluster.members
    found = [member for member in context.membership.members(context.turn.now) if member.address.node in ring]
    return {
        member.address.node: member
        for member in sorted(found, key=lambda member: (member.address.host, member.address.port))
    }


def why_unanswered(node: NodeId, answers: Answers[Any]) -> str:
    """Say why a member has given no good answer to an RPC that was meant for all."""
    if node in answers.errors:
        text = as_text(answers.errors[node]).strip().partition(" ")[2]
        return "it runs an earlier release" if answers.errors[node] == UNKNOWN_RPC else text
    return "it did not answer in time" if node in answers.missing else "it is down"


def near_members(context: Context) -> dict[NodeId, MemberView]:
    """Return the members of this node's region, ordered by address. Clients are told of no others."""
    far = context.cluster.far_members
    return {node: member for node, member in members_by_id(context).items() if node not in far}


def find_node(context: Context, word: bytes) -> NodeId:
    """Return the node with this address, or whose id begins with this word."""
    name = word.decode("utf-8", "replace").lower()
    found = [
        node
        for node, member in members_by_id(context).items()
        if (name and node.startswith(name))
        or name in {f"{member.address.host}:{port}" for port in (member.address.port, member.application.get(TLS_PORT))}
    ]
    if len(found) != 1:
        raise ClientError("no node, or more than one, has this id or address; see RESPKV STATUS")
    return found[0]


def find_nodes(context: Context, words: Iterable[bytes]) -> frozenset[NodeId]:
    """Return the nodes that these words name. The name of a region stands for all its members."""
    ring = context.cluster.ring
    found: set[NodeId] = set()
    for word in words:
        name = word.decode("utf-8", "replace")
        try:
            found |= ring.members_in(name) or {find_node(context, word)}
        except ClientError:
            if not ring.has_regions:
                raise
            raise ClientError(
                f"no node, or more than one, has this id or address, and it is none of the regions "
                f"({', '.join(ring.regions)}); see RESPKV STATUS"
            ) from None
    return frozenset(found)


def uses_tls(client: Client | None, settings: Settings) -> bool:
    return bool(settings.tls_port) and client is not None and client.local_address.endswith(f":{settings.tls_port}")


def port_of(member: MemberView, *, with_tls: bool) -> int:
    return int((with_tls and member.application.get(TLS_PORT)) or member.address.port)


def ports_for(request: Request, members: dict[NodeId, MemberView]) -> dict[NodeId, int]:
    """Return the port of each node for the command line: with TLS if this client is connected with TLS."""
    with_tls = uses_tls(request.client, request.context.settings)
    return {node: port_of(member, with_tls=with_tls) for node, member in members.items()}


def _host_in(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _client_address(context: Context, client: Client | None, member: MemberView) -> ClientAddress:
    """Return what a member announces only to clients, if this client is to get it."""
    neighbours = context.facts.neighbours
    if client is not None and neighbours is not None and context.settings.cluster_announce_client_scope == "external":
        is_inside = is_unix_address(client.address)
        if is_inside or neighbours.has(_host_in(client.address), local_host=_host_in(client.local_address)):
            return ClientAddress()
    return decode_client_address(member.application.get(PORTS))


def client_host(context: Context, client: Client | None, member: MemberView) -> str:
    """Return the address of a node for a client's own connections. It may stand for all addresses."""
    announced, settings = _client_address(context, client, member), context.settings
    local_address = "" if client is None or is_unix_address(client.local_address) else client.local_address
    if host := announced.ipv6 if local_address.startswith("[") else announced.ipv4:
        return host
    # In the image, a lone node listens on all addresses, although it would tell other nodes its loopback address.
    is_lone = settings.has_image_bind and not settings.cluster_announce_ip and context.cluster.members_count == 1
    return "*" if is_lone and local_address and not is_loopback(_host_in(local_address)) else member.address.host


def client_port(context: Context, client: Client | None, member: MemberView) -> int:
    announced, with_tls = _client_address(context, client, member), uses_tls(client, context.settings)
    return (announced.tls_port if with_tls else announced.port) or port_of(member, with_tls=with_tls)


def map_ports(request: Request, members: dict[NodeId, MemberView]) -> dict[NodeId, int]:
    """Return the members that a client's slot map shows, each with its port."""
    if request.mode.kind != SHARD:
        return {node: client_port(request.context, request.client, each) for node, each in members.items()}
    ports = offered_ports(request.context, SHARD)
    return {node: ports[node] for node in members if node in ports}


def uptime_ms_of(context: Context, member: MemberView) -> int | None:
    """Return how long the process of a member has been running, or None if it was never heard.

    The generation is the reading of its clock at the start, which may have been wrong. It is only used for a node that
    publishes no start.
    """
    if member.address.node == context.me:
        return round(1000 * (context.turn.now - context.started))
    overview = decode_overview(member.application.get(OVERVIEW))
    started_ms = (overview.started_unix_s * 1000 if overview else 0) or member.generation
    return max(context.turn.wall_ms - started_ms, 0) if started_ms else None


def state_name(member: MemberView) -> str:
    """Return `up`, `suspect` or `down`. A node that has not been heard since this one started counts as down."""
    return "down" if member.state is MemberState.UNKNOWN else member.state.value


STAGES = {COPY: "copying", BOTH: "comparing"}
ESTIMATE_S_MIN = 5
"""How long a node has to copy before it can be said how long the rest will take."""


def _missing_sources(context: Context) -> set[NodeId]:
    """Return the replicas that are away and needed for comparing, because the others may lack acknowledged writes."""
    ring, live, table = context.cluster.ring, context.live.usable(), context.coordinator.table
    groups = {
        (move.present - context.live.lost, sources_needed(table.quorums(move.partition, replicas=len(move.present))))
        for move in regional_moves(ring)
        if move.present and (move.present != move.following or move.takers(context.live.lost))
    }
    return {node for group, needed in groups if len(group & live) < needed for node in group - live}


def change_progress(context: Context) -> Change | None:
    """Return how far a change of the ring has come, or None if no partitions move."""
    ring, published = context.cluster.ring, context.membership.application_value
    if not ring.stage:
        return None
    # Each node counts by its keys. If one does not tell them, all count by their partitions.
    sizes = {node: keys[1] for node in ring.copied_counts if (keys := decode_progress(published(node, MOVED_KEYS)))}
    weights = sizes if len(sizes) == len(ring.copied_counts) else ring.copied_counts
    done, waits_for, left_s = 0, [], 0.0
    for node, count in weights.items():
        how_far = progress_of(published(node, MOVES), ring.epoch)
        percent = 100 if how_far == DONE else int(how_far or 0)
        done += count * percent
        if node not in context.live.usable():
            # Even if it was done: the next stage needs it.
            waits_for.append(node[:8])
            left_s = math.inf
        elif percent < 100:
            waits_for.append(node[:8])
            elapsed_s = context.turn.wall_ms // 1000 - int(published(node, MOVES_SINCE) or 0)
            left_s = max(
                left_s, elapsed_s * (100 - percent) / percent if percent and elapsed_s >= ESTIMATE_S_MIN else math.inf
            )
    if ring.stage != COPY and (missing := _missing_sources(context)):
        waits_for = [node[:8] for node in missing]
    return Change(
        stage=STAGES[ring.stage],
        partitions=len(ring.moves),
        copies=sum(ring.copied_counts.values()),
        percent=done // max(sum(weights.values()), 1),
        left_s=int(left_s) if ring.stage == COPY and left_s < math.inf else None,
        waits_for=sorted(waits_for),
    )


def standings(context: Context) -> dict[NodeId, str]:
    """Return for each member whether it is a `member` with data, is `joining` or `leaving`, or has `left`."""
    ring = context.cluster.ring
    holders = ring.settled
    found = {}
    for member in ring.members:
        if member.weight:
            found[member.node] = "member" if member.node in holders else "joining"
        else:
            found[member.node] = "leaving" if member.node in holders or is_cleaning_up(context, member.node) else "left"
    return found


def is_cleaning_up(context: Context, node: NodeId) -> bool:
    """Return whether a live node still hands over hints, or copies of partitions that it does not hold any more."""
    value_of = context.membership.application_value
    has_any = value_of(node, CLEANUP) != f"{context.cluster.ring.epoch}.0" or bool(value_of(node, HINTS))
    return node in context.live.usable() and has_any


def yes_or_no(truth: object) -> str:
    return "yes" if truth else "no"
