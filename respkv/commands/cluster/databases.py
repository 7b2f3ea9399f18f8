"""The leaders, sizes and settings of the databases, as RESPKV STATUS and plans report them.

Sizes come from gossip, so a report never waits for a node, and is a second or two old.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from respkv.cluster import published
from respkv.commands.cluster.reports import Database, Shard
from respkv.config.database_directives import AVAILABLE, LINEARIZABLE, PER_DATABASE, Databases
from respkv.consensus.leaders import leader_with_majority
from respkv.databases import DATABASES, is_single_leader
from respkv.engine.context import Context
from respkv.ids import NodeId
from respkv.placement.ring import ReplicaSet, Ring
from respkv.placement.slots import SLOT_COUNT


def _size_on(context: Context, node: NodeId, database: int) -> tuple[int, int]:
    return published.decode_size(context.membership.application_value(node, published.SIZES[database]))


def _details_on(context: Context, node: NodeId, database: int) -> published.SizeDetails:
    return published.decode_size_details(context.membership.application_value(node, published.SIZES[database]))


def databases_in_use(context: Context) -> list[Database]:
    """Return the databases that have keys or settings, or are linearizable. Formats without databases have none."""
    numbers = range(DATABASES if context.cluster.ring.single_leader_count else 0)
    found = [_describe(context, number) for number in numbers]
    return [database for database in found if database is not None]


def shares_in(ring: Ring, region: str) -> Sequence[ReplicaSet]:
    """Return `Ring.sets_of_shares` with only the replicas in a region, also of linearizable databases."""
    shares = ring.regional(region).sets_of_shares
    return shares if ring.is_distributed else [ring.within(region, replicas) for replicas in shares]


def _holders_in(context: Context, region: str, number: int) -> list[NodeId]:
    """Return the nodes of a region that hold a database, or parts of it."""
    ring, prefix = context.cluster.ring, context.prefix_for(number)
    first = ring.layout.partitions_behind(prefix).start
    holders: Sequence[NodeId]
    if is_single_leader(prefix):
        holders = ring.regional(region).placements[first].present
    elif ring.shards:
        holders = sorted({node for each in ring.placements[: ring.size : ring.shard_width] for node in each.stored})
    else:
        holders = sorted(ring.holders)
    return [node for node in holders if ring.region_of(node) == region]


def _size_of_copy(context: Context, holders: Sequence[NodeId], number: int) -> tuple[int, int] | None:
    """Return the keys and bytes of one copy of a database in the region of its holders, or None if all are away."""
    table = context.coordinator.table
    live = {node: _size_on(context, node, number) for node in holders if node in table.usable}
    if not live:
        return None
    if is_single_leader(prefix := context.prefix_for(number)):
        first = table.ring.layout.partitions_behind(prefix).start
        leaders = (table.first_live[first], *table.far_leaders[first])
        return next((live[node] for node in leaders if node in live), max(live.values()))
    details = [_details_on(context, node, number) for node in live]
    keys, size = _size_of_distributed(context, live)
    # The leaders count each key once, unless they are changing, or one has not published its count.
    if sum(each.led_partitions for each in details) == table.ring.size:
        keys = sum(each.led_keys for each in details)
    return keys, size


def published_counts(context: Context, number: int) -> tuple[int, int, int]:
    """Return the `keys`, `expires` and `subexpiry` of a whole database, as INFO keyspace names them.

    The last two are scaled from the holders' copies. If all holders are down, their last figures count.
    """
    table = context.coordinator.table
    holders = _holders_of(context, number)
    asked = [node for node in holders if node in table.usable] or holders
    copies = [_size_on(context, node, number)[0] for node in asked]
    if not any(copies):
        return 0, 0, 0
    keys = (_size_of_copy(context, holders, number) or (max(copies), 0))[0]
    details = [_details_on(context, node, number) for node in asked]
    expires, subexpiry = sum(each.expires for each in details), sum(each.subexpiry for each in details)
    return keys, round(keys * expires / sum(copies)), round(keys * subexpiry / sum(copies))


def _holders_of(context: Context, number: int) -> Sequence[NodeId]:
    """Return the nodes whose sizes describe a database: those of this region, or all replicas of a single group."""
    table, prefix = context.coordinator.table, context.prefix_for(number)
    if number in table.ring.linearizable and is_single_leader(prefix):
        return table.primaries(table.ring.layout.partitions_behind(prefix).start)
    return _holders_in(context, table.region, number)


def _copies_by_node(ring: Ring) -> tuple[Counter[NodeId], Counter[NodeId]]:
    """Return of how many distributed partitions each node has all the data, and to how many of them it is written."""
    placements = ring.placements[: ring.size]
    present = Counter(node for placement in placements for node in placement.present)
    return present, Counter(node for placement in placements for node in placement.stored)


def _size_of_distributed(context: Context, sizes: dict[NodeId, tuple[int, int]]) -> tuple[int, int]:
    """Estimate one copy of a distributed database from what some nodes hold, and their shares of the ring."""
    table = context.coordinator.table
    ring = table.whole
    present, stored = context.cached("copies by node", table, lambda: _copies_by_node(ring))
    # A node that gets partitions has an unknown part of them, so it only counts if there is no other.
    chosen = [node for node in present if node in sizes and present[node] == stored[node]] or list(sizes)
    held = sum(stored[node] for node in chosen) or ring.size
    columns = zip(*(sizes[node] for node in chosen), strict=True)
    keys, size = (max(sum(column) * ring.size // held, *column) for column in columns)
    return keys, size


def size_of_region(context: Context, region: str) -> tuple[int, int] | None:
    """Return the keys and bytes of one copy of all databases in a region, or None if all its holders are away."""
    sizes = [_size_of_copy(context, _holders_in(context, region, number), number) for number in range(DATABASES)]
    known = [size for size in sizes if size is not None]
    return (sum(keys for keys, _ in known), sum(size for _, size in known)) if known else None


def _describe(context: Context, number: int) -> Database | None:
    table, prefix = context.coordinator.table, context.prefix_for(number)
    partitions = table.ring.layout.partitions_behind(prefix)
    first = partitions.start
    is_linearizable = number in table.ring.linearizable
    holders = _holders_of(context, number)
    sizes = {node: _size_on(context, node, number) for node in holders}
    families = [family for family in PER_DATABASE if family is not Databases.consistency]
    values = {family.kind: context.settings.of_database(family, number) for family in families}
    settings = {kind.name: " ".join(kind.words(value)) for kind, value in values.items() if value is not None}
    live = [size for node, size in sizes.items() if node in table.usable]
    # What a node has published before it went down only counts if there is nothing better.
    if not settings and not is_linearizable and not any(keys for keys, _ in live or sizes.values()):
        return None
    keys, size = _size_of_copy(context, holders, number) or (None, None)
    quorums = table.quorums(first)
    leader = table.first_live[first] if is_single_leader(prefix) else None
    has_quorum = all(route.has_quorum() for route in set(table.routes[first : partitions.stop]))
    if is_linearizable and is_single_leader(prefix):
        serving = leader_with_majority(number, table, context.membership, me=context.me)
        leader, has_quorum = serving or leader, serving is not None
    shards = [] if number else _describe_shards(context)
    return Database(
        number=number,
        consistency=LINEARIZABLE if is_linearizable else AVAILABLE,
        leader=leader,
        replicas=list(table.whole.placements[first].present) if is_single_leader(prefix) else [],
        keys=keys,
        bytes=size,
        r=quorums.r,
        w=quorums.w,
        has_quorum=has_quorum and all(each.leader for each in shards),
        settings=settings,
        far_leaders=[node for node in table.far_leaders[first] if is_single_leader(prefix) and node in table.usable],
        shards=shards,
    )


def _describe_shards(context: Context) -> list[Shard]:
    table = context.coordinator.table
    count = table.ring.shards
    return [
        Shard(
            number=number,
            first_slot=number * SLOT_COUNT // count,
            last_slot=(number + 1) * SLOT_COUNT // count - 1,
            leader=leader_with_majority(DATABASES + number, table, context.membership, me=context.me),
            replicas=list(table.primaries(number * table.ring.shard_width)),
        )
        for number in range(count)
    ]


def count_with_quorum(context: Context) -> int:
    """Return how many of the single-leader databases can be read and written."""
    table = context.coordinator.table
    ring = table.ring
    return sum(table.routes[ring.layout.first(database)].has_quorum() for database in ring.single_leader_databases)


def stored_bytes(context: Context) -> dict[int, float]:
    """Divide the load of all members among the databases. Each gets the bytes of all its copies."""
    members = context.cluster.members
    load = sum(int(context.membership.application_value(node, published.BYTES) or 0) for node in members)
    sizes = {number: sum(_size_on(context, node, number)[1] for node in members) for number in range(DATABASES)}
    total = sum(sizes.values())
    return {number: load * size / total for number, size in sizes.items()} if total else {0: load}
