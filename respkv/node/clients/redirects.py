"""MOVED and CLUSTERDOWN, which make cluster clients read the map of slots again (`PortMode.redirects`). Pure.

Any node can run any command. So a redirect is only advice, and in doubt the command runs here.

Rule 1: MOVED names a replica that has this node's ring or a later one. That node either runs the command, or redirects
by a later ring. So redirects cannot loop.
Rule 2: A command with keys of several slots is never redirected. Of a transaction, only the first keys decide.
Rule 3: CLUSTERDOWN only replaces NOQUORUM, so it also means that nothing was done.
"""

from __future__ import annotations

from respkv.cluster.published import RING_EPOCH
from respkv.commands.cluster.members import client_host, map_ports, members_by_id
from respkv.commands.shared.ports import slot_masters
from respkv.databases import is_single_leader
from respkv.engine.client import Client
from respkv.engine.context import Context, Request
from respkv.engine.spec import Command
from respkv.errors import ClientError, ClusterDownError, MovedError, NoQuorumError, Outcome
from respkv.placement.slots import SLOT_COUNT, key_slot


def is_redirected(client: Client) -> bool:
    """Return whether a client gets MOVED and CLUSTERDOWN. The commands of an EXEC that has begun never do.

    Nor does a single-leader database, because it has no slots.
    """
    return (
        client.mode.redirects
        and client.takes_redirects
        and not client.runs_inside_exec
        and not is_single_leader(client.prefix)
    )


def is_cut_off(context: Context) -> bool:
    """Return whether this node needs other nodes of its region, and reaches none."""
    cluster = context.cluster
    if cluster.is_bootstrapped and cluster.members_count - len(cluster.far_members) == 1:
        return False
    return len(context.live.near()) == 1


def check_membership(context: Context, client: Client, command: Command) -> None:
    """Close a client that wants keys, messages or the map from a node that has left its cluster.

    It can still be added to one.
    """
    wants_data = bool(command.keys) or command.group == "pubsub" or command.returns_map
    if wants_data and client.takes_redirects and context.has_left():
        context.turn.events.append(
            ("notice", "closing a client that asks for data, because this node has left its cluster")
        )
        client.begin_closing()
        error = ClusterDownError if client.mode.redirects else NoQuorumError
        raise error("this node has left its cluster", outcome=Outcome.NOTHING_DONE)


def check_place(context: Context, client: Client, command: Command, words: list[bytes]) -> None:
    """Raise MovedError if another node should run a command, or ClusterDownError if another should return the map."""
    table = context.coordinator.table
    # The map of such a node gives all slots to itself. A client that took it would forget the other nodes.
    if command.returns_map and is_cut_off(context) and not any(route.has_quorum() for route in table.placed_routes):
        raise ClusterDownError
    # Every node serves all shard channels, and has no copy of any.
    slots = {key_slot(key) for key in command.keys.of(words)} if command.group != "pubsub" else set()
    if len(slots) != 1:
        return
    slot = slots.pop()
    partition = slot * table.ring.size // SLOT_COUNT
    if table.holds[partition] or _continues_transaction(client):
        return
    leader = slot_masters(context, client.mode)[partition]
    epoch = context.membership.application_value(leader, RING_EPOCH)
    knows_ring = isinstance(epoch, int) and epoch >= table.ring.epoch
    if knows_ring and leader in table.stored(partition) and leader not in table.suspects:
        members = members_by_id(context)
        if leader in members:
            ports = map_ports(Request(context, words, client=client, resp=client.resp, quorum=None), members)
            raise MovedError(slot, host=client_host(context, client, members[leader]), port=ports[leader])


def _continues_transaction(client: Client) -> bool:
    """Return whether this node has accepted keys of the client's open transaction, perhaps in a pending WATCH."""
    queued = client.transaction
    return queued is not None and (
        bool(client.watched) or client.has_pending_keys() or any(entry.keys.of(words) for entry, words in queued)
    )


def as_cluster_down(context: Context, client: Client, command: Command, error: ClientError) -> ClientError:
    """Return the error that a redirected client gets: CLUSTERDOWN instead of NOQUORUM if this node is cut off."""
    is_down = (
        error.code == NoQuorumError.code and command.needs_others and is_redirected(client) and is_cut_off(context)
    )
    return ClusterDownError() if is_down else error
