"""The node that Sentinel's clients are given as the master of each name, and the message that it has changed.

respkv has no single master, but a client of Redis Sentinel asks for one by name. This file chooses that node, and
publishes `+switch-master` when the choice changes.

Rule 1: A name stands for the leader of a database. Every node serves every database, so a client with an outdated
answer only pays for a further hop.
Rule 2: A node that cannot serve a database names no master for it. The client then asks the next node.
Rule 3: Each node tells only its own subscribers of a change, as each Sentinel does. It does so when its
routes change, so these messages do not depend on what gossip says about the links of other nodes.
Rule 4: Clients stay in their region. In place of a leader in another one, they get a replica in theirs.
Rule 5: A sentinel port names standalone ports, and so only nodes that have one (see `shared.ports`).
Rule 6: Lettuce never asks a second Sentinel after an error. So in spite of rule 2, a sentinel port answers a question
for one name with a replica that it cannot reach. If the network is cut, that one can probably serve. If it can serve no
database at all, it accepts no connection.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from respkv.cluster.members import MemberView
from respkv.cluster.published import PORTS, REFUSES
from respkv.commands.cluster.members import client_host, client_port, members_by_id
from respkv.commands.shared.ports import offered_ports, stand_in
from respkv.config.founders import is_unix_address, is_wildcard
from respkv.config.ports import SENTINEL, STANDALONE, decode_ports
from respkv.config.settings import Settings
from respkv.consensus.leaders import leader_with_majority
from respkv.engine.client import Client
from respkv.engine.context import Context
from respkv.engine.modes import PortMode
from respkv.ids import NodeId
from respkv.pubsub.subscriptions import Subscriber

SWITCH_CHANNEL: Final = b"+switch-master"


class Address(NamedTuple):
    """Where a client connects to."""

    host: str
    port: int


def databases_by_name(settings: Settings) -> dict[str, int]:
    """Return all names of masters, and the database of each."""
    return dict.fromkeys(settings.sentinel_names, 0) | {f"db{number}": number for number in range(settings.databases)}


def master_of(context: Context, database: int, mode: PortMode) -> NodeId | None:
    """Return the node to which clients of a database are sent, or None if this node knows none that can serve it."""
    leader = _routed_leader(context, database)
    if leader and database in context.cluster.ring.linearizable:
        table = context.coordinator.table
        group = table.ring.group_of(_first_partition(context, database))
        leader = leader_with_majority(group, table, context.membership, me=context.me)
    return _with_port(context, database, _in_region(context, database, leader), mode)


def serves_any(context: Context) -> bool:
    """Return whether this node can name a master for any database."""
    return any(master_of(context, database, context.modes.usual) for database in range(context.settings.databases))


def replicas_of(context: Context, database: int, mode: PortMode) -> list[NodeId]:
    """Return the replicas of a database that clients may be sent to, also its master. `port` names none."""
    if mode.kind != SENTINEL or not context.cluster.ring.epoch:
        return []
    ports = offered_ports(context, STANDALONE)
    return [node for node in context.coordinator.table.primaries(_first_partition(context, database)) if node in ports]


def followers(context: Context, client: Client | None) -> list[Address]:
    """Return the live replicas that INFO and ROLE show to a client.

    There are some only on a standalone port, if this node's sentinel port names it as a master. They are those of the
    client's database if this node leads it, or else of the first that it leads: a name selects no database.
    """
    mode = context.modes.further.get(SENTINEL)
    if client is None or mode is None or client.mode.kind != STANDALONE:
        return []
    numbers = (client.database, *range(context.settings.databases))
    database = next((number for number in numbers if master_of(context, number, mode) == context.me), None)
    if database is None:
        return []
    members, ports = members_by_id(context), offered_ports(context, STANDALONE)
    others = [node for node in replicas_of(context, database, mode) if node != context.me]
    return [
        Address(client_host(context, client, members[node]), ports[node])
        for node in others
        if node in context.coordinator.table.usable
    ]


def guess_master(context: Context, database: int, mode: PortMode) -> NodeId | None:
    """Return a replica that this node cannot reach (rule 6). They take turns, because some may be dead."""
    unreachable = [
        node for node in replicas_of(context, database, mode) if node not in context.coordinator.table.usable
    ]
    return unreachable[int(context.turn.now) % len(unreachable)] if unreachable else None


def _with_port(context: Context, database: int, leader: NodeId | None, mode: PortMode) -> NodeId | None:
    """Return the leader of a database, or the node that stands in for it because it lacks the port (rule 5)."""
    if leader is None or mode.kind != SENTINEL:
        return leader
    return stand_in(
        context, leader, partition=_first_partition(context, database), among=offered_ports(context, STANDALONE)
    )


def _first_partition(context: Context, database: int) -> int:
    ring = context.coordinator.table.ring
    # In an older format the databases have no replicas yet. They get them when a client has connected and sent SELECT.
    return ring.layout.partitions_behind(context.prefix_for(database if ring.single_leader_count else 0)).start


def _in_region(context: Context, database: int, leader: NodeId | None) -> NodeId | None:
    """Return the leader of a database, or the node that stands for it in this region (rule 4)."""
    table, far = context.coordinator.table, context.cluster.far_members
    if leader not in far:
        return leader
    replicas = table.primaries(_first_partition(context, database))
    near = [node for node in replicas if node in table.usable and node not in far]
    staying = [node for node in near if not context.membership.application_value(node, REFUSES)]
    return (staying or near or [context.me])[0]


def _routed_leader(context: Context, database: int) -> NodeId | None:
    """Return the leader of a database, or of its first partition. Returns None if this node cannot serve it."""
    table = context.coordinator.table
    if not table.ring.epoch or not context.settings.has_tcp_ports:
        return None
    partition = _first_partition(context, database)
    route = table.routes[partition]
    # Fallbacks alone can be a quorum, but they have none of the data.
    return table.first_live[partition] if route.has_quorum() and route.primaries_up else None


def address_for(client: Client, member: MemberView, context: Context, *, kind: str = STANDALONE) -> Address:
    """Return the address at which a client reaches a node.

    A client of a sentinel port gets the port of this kind. Others get `port`, or `tls-port` if they use TLS.
    """
    host = client_host(context, client, member)
    if is_wildcard(host):
        # Such a node has no peers, so the client is connected to it.
        loopback = "::1" if ":" in host else "127.0.0.1"
        used = client.local_address.rpartition(":")[0].strip("[]")
        host = loopback if is_unix_address(client.local_address) else used
    if client.mode.kind == SENTINEL and (port := decode_ports(member.application.get(PORTS)).get(kind)):
        return Address(host, port.number)
    return Address(host, client_port(context, client, member))


class MasterSwitches:
    """Publishes `+switch-master` to the clients of one mode."""

    def __init__(self, context: Context, mode: PortMode) -> None:
        self._context = context
        self._mode = mode
        self._named: dict[int, MemberView] = {}
        """The last master of each database. It stays while this node names none."""

    def follow_routes(self) -> None:
        """Tell the subscribers of this node which masters have changed."""
        context = self._context
        names = databases_by_name(context.settings)
        leaders = {each: _in_region(context, each, _routed_leader(context, each)) for each in names.values()}
        masters = {each: _with_port(context, each, leader, self._mode) for each, leader in leaders.items()}
        former = self._named
        wanted = context.cluster.members & {*masters.values(), *[each.address.node for each in former.values()]}
        members = {each.address.node: each for each in context.membership.members(context.turn.now, among=wanted)}
        self._named = former | {database: members[node] for database, node in masters.items() if node in members}
        for name, database in names.items():
            old = former.get(database)
            if old is not None and old.address != self._named[database].address:
                # Its port for TLS may have arrived by gossip since it was named.
                latest = next((member for member in members.values() if member.address == old.address), old)
                self._publish(name, old=latest, new=self._named[database])

    def _publish(self, name: str, *, old: MemberView, new: MemberView) -> None:
        context = self._context

        def text_for(client: Subscriber) -> bytes:
            assert isinstance(client, Client)
            if client.mode is not self._mode:
                return b""
            words = (name, *address_for(client, old, context), *address_for(client, new, context))
            return " ".join(map(str, words)).encode("utf-8", "surrogateescape")

        self._context.messages.tell_each(SWITCH_CHANNEL, text_for)
