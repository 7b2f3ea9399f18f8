"""The leaders, sizes and settings of the databases, as RESPKV STATUS and plans report them.

Sizes come from gossip, so a report never waits for a node, and is a second or two old.
"""

from __future__ import annotations

from respkv.cluster import published
from respkv.commands.cluster.reports import Database
from respkv.config.database_directives import AVAILABLE, LINEARIZABLE, PER_DATABASE, Databases
from respkv.consensus.leaders import leader_with_majority
from respkv.databases import DATABASES
from respkv.engine.context import Context
from respkv.ids import NodeId


def _size_on(context: Context, node: NodeId, database: int) -> tuple[int, int]:
    return published.decode_size(context.membership.application_value(node, published.SIZES[database]))


def databases_in_use(context: Context) -> list[Database]:
    """Return the databases that have keys or settings, or are linearizable. Formats without databases have none."""
    found = [_describe(context, number) for number in range(DATABASES)] if context.cluster.ring.together_count else []
    return [database for database in found if database is not None]


def _describe(context: Context, number: int) -> Database | None:
    table, prefix = context.coordinator.table, context.prefix_for(number)
    partitions = table.ring.layout.partitions_behind(prefix)
    first = partitions.start
    holders = table.primaries(first) if prefix else sorted(table.ring.holders)
    sizes = {node: _size_on(context, node, number) for node in holders}
    is_linearizable = number in table.ring.linearizable
    families = [family for family in PER_DATABASE if family is not Databases.consistency]
    values = {family.kind: context.settings.of_database(family, number) for family in families}
    settings = {kind.name: " ".join(kind.words(value)) for kind, value in values.items() if value is not None}
    live = [size for node, size in sizes.items() if node in table.usable]
    # What a node has published before it went down only counts if there is nothing better.
    if not settings and not is_linearizable and not any(keys for keys, _ in live or sizes.values()):
        return None
    keys: int | None = None
    size: int | None = None
    if live and prefix:
        keys, size = sizes[table.first_live[first]] if table.first_live[first] in sizes else max(live)
    elif live:
        places = {table.ring.places[node] for node in sizes if node in table.usable}
        held = sum(place in places for replicas in table.ring.sets_of_shares for place in replicas)
        keys, size = (sum(column) * len(partitions) // max(held, 1) for column in zip(*live, strict=True))
    quorums = table.quorums(first)
    leader = table.first_live[first] if prefix else None
    has_quorum = all(route.has_quorum() for route in set(table.routes[first : partitions.stop]))
    if is_linearizable:
        serving = leader_with_majority(number, table, context.membership, me=context.me)
        leader, has_quorum = serving or leader, serving is not None
    return Database(
        number=number,
        consistency=LINEARIZABLE if is_linearizable else AVAILABLE,
        leader=leader,
        replicas=list(holders) if prefix else [],
        keys=keys,
        bytes=size,
        r=quorums.r,
        w=quorums.w,
        has_quorum=has_quorum,
        settings=settings,
    )


def count_with_quorum(context: Context) -> int:
    """Return how many of the databases that are together can be read and written."""
    table = context.coordinator.table
    ring = table.ring
    return sum(table.routes[first].has_quorum() for first in ring.partitions[ring.size :: ring.layout.width])


def stored_bytes(context: Context) -> dict[int, float]:
    """Divide the load of all members among the databases. Each gets the bytes of all its copies."""
    members = context.cluster.members
    load = sum(int(context.membership.application_value(node, published.BYTES) or 0) for node in members)
    sizes = {number: sum(_size_on(context, node, number)[1] for node in members) for number in range(DATABASES)}
    total = sum(sizes.values())
    return {number: load * size / total for number, size in sizes.items()} if total else {0: load}
