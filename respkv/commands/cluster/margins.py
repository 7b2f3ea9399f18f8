"""How many more nodes each database can lose, for `respkv status`, the console and the metrics. Pure.

A database stops when some of its keys cannot be read, or cannot be written, at its configured quorums. That
includes keys without a live replica, which fallbacks report as missing. The margin is for the worst choice of nodes. An
available database has one in each region, and a linearizable database has one for all regions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from respkv.commands.cluster.reports import Margin
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.placement.ring import Placement

Nodes = frozenset[NodeId]
STOPPED: Final = -1


class Need(NamedTuple):
    """At least so many of these live nodes have to stay up."""

    nodes: Nodes
    at_least: int


class Demand(NamedTuple):
    """What the commands for one replica set need."""

    near: tuple[Need, ...]
    far: tuple[tuple[Need, ...], ...] = ()
    """What a write needs in each other region."""
    far_count: int = 0
    """How many of those regions have to take it."""

    def spare(self, without: Nodes = frozenset()) -> int:
        """Return how many nodes may fail in addition to `without`, or STOPPED."""
        spare = _spare(self.near, without)
        if self.far_count:
            costs = sorted(_spare(needs, without) + 1 for needs in self.far)
            spare = min(spare, sum(costs[: len(costs) - self.far_count + 1]) - 1)
        return spare

    def nodes(self) -> Nodes:
        return frozenset().union(*(need.nodes for needs in (self.near, *self.far) for need in needs))


def _spare(needs: Iterable[Need], without: Nodes) -> int:
    return max(min(len(need.nodes - without) - need.at_least for need in needs), STOPPED)


def margin_of(
    database: int, table: RouteTable, *, partitions: range, refusing: Nodes, behind: Nodes, groups: Mapping[str, Nodes]
) -> Margin:
    """Return the margin of the database with these partitions. Nodes that are being rebuilt do not count.

    `refusing` nodes store no writes. Those that are `behind` count for quorums, but lack writes. `groups` are nodes
    that can fail together, by names such as `zone a`.
    """
    ring = table.ring
    is_linearizable = database in ring.linearizable
    firsts = partitions if partitions.start < ring.size else partitions[:1]
    demands = _demands(table, firsts, refusing=refusing, is_linearizable=is_linearizable)
    spares = {demand: demand.spare() for demand in demands}
    has_quorum = all(route.has_quorum() for route in set(table.routes[firsts.start : firsts.stop]))
    spare = min(spares.values()) if has_quorum else STOPPED
    tight = [demand for demand in demands if spares[demand] == spare == 0]
    critical: set[NodeId] = set()
    for demand in tight:
        critical.update([node for node in demand.nodes() - critical if demand.spare(frozenset([node])) == STOPPED])
    fatal = [
        name
        for name, nodes in groups.items()
        # The clients of an available database are lost with their region, and others go on in theirs.
        if 0 < spare < len(nodes) and (is_linearizable or not nodes >= table.near & table.usable)
        if any(demand.spare(nodes) == STOPPED for demand in demands)
    ]
    current = table.usable - behind
    return Margin(
        database=database,
        region=table.region if table.has_regions and not is_linearizable else "",
        nodes=spare,
        critical=sorted(node[:8] for node in critical),
        stopped_by=fatal,
        current_copies=min(len(current.intersection(each)) for each in {table.primaries(first) for first in firsts}),
    )


def _demands(table: RouteTable, firsts: range, *, refusing: Nodes, is_linearizable: bool) -> list[Demand]:
    """Return the demands of the different replica sets of some partitions."""
    far_count = 0 if is_linearizable else table.quorums(firsts.start).regions - 1
    rings = [table.ring, *(table.whole.regional(region) for region in sorted(table.far_regions) if far_count)]
    spares = [
        frozenset(member.node for member in ring.members if member.weight) & table.usable
        if table.sloppy and not is_linearizable
        else None
        for ring in rings
    ]
    found = []
    for placements in {tuple(ring.placements[first] for ring in rings) for first in firsts}:
        needs = [
            _needs(placement, table, firsts.start, fallbacks=fallbacks, refusing=refusing)
            for placement, fallbacks in zip(placements, spares, strict=True)
        ]
        (reads, writes), *far = needs
        found.append(Demand((*reads, *writes), tuple(tuple(each) for _, each in far), far_count))
    return found


def _needs(
    placement: Placement, table: RouteTable, partition: int, *, fallbacks: Nodes | None, refusing: Nodes
) -> tuple[Sequence[Need], Sequence[Need]]:
    """Return what reads and what writes need in one region. `fallbacks` is None if the quorum is strict."""
    counting = frozenset(placement.counting)
    # While a partition moves, there is a time in which both its old and its new replicas need a quorum.
    sets = [counting] if len(placement.sizes) == 1 else [frozenset(placement.present), counting - {*placement.dropped}]
    reads, writes = [], []
    for replicas in sets:
        quorums, live = table.quorums(partition, replicas=len(replicas)), replicas & table.usable
        able = live if fallbacks is None else live | fallbacks
        # Fallbacks alone do not have the data.
        reads += [Need(able, quorums.r), Need(live, max(quorums.pr, 1))]
        writes += [Need(able - refusing, quorums.w), *([Need(live - refusing, quorums.pw)] if quorums.pw else [])]
    return reads, writes
