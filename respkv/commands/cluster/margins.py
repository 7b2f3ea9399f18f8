"""How many more nodes each database can lose, for `respkv status`, the console and the metrics. Pure.

A database stops when some of its keys cannot be read, or cannot be written, at its configured quorums. That
includes keys without a live replica, which fallbacks report as missing. The margin is for the worst choice of nodes. An
available database has one in each region, and a linearizable database has one for all regions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from respkv.commands.cluster.reports import Margin
from respkv.config.quorums import Quorums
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
    """What the commands for one or more replica sets need."""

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

    def critical(self) -> set[NodeId]:
        """Return the nodes of which any failure is one too many."""
        far = {node for needs in self.far for need in needs for node in need.nodes}
        found = {node for node in far if self.spare(frozenset([node])) == STOPPED}
        return found.union(*(need.nodes for need in self.near if len(need.nodes) == need.at_least))


def _spare(needs: Iterable[Need], without: Nodes) -> int:
    return max(min(len(nodes) - len(nodes & without) - at_least for nodes, at_least in needs), STOPPED)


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
    has_quorum = all(route.has_quorum() for route in set(table.routes[firsts.start : firsts.stop]))
    spare = min(demand.spare() for demand in demands) if has_quorum else STOPPED
    critical = {node for demand in demands if spare == 0 for node in demand.critical()}
    fatal = [
        name
        for name, nodes in groups.items()
        # The clients of an available database are lost with their region, and others go on in theirs.
        if 0 < spare < len(nodes) and (is_linearizable or not nodes >= table.near & table.usable)
        if any(demand.spare(nodes) == STOPPED for demand in demands)
    ]
    current = table.usable - behind
    replica_sets = {placement.present for placement in set(ring.placements[firsts.start : firsts.stop])}
    return Margin(
        database=database,
        region=table.region if table.has_regions and not is_linearizable else "",
        nodes=spare,
        critical=sorted(node[:8] for node in critical),
        stopped_by=fatal,
        current_copies=min(len(current.intersection(each)) for each in replica_sets),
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
    quorums = cache(lambda size: table.quorums(firsts.start, replicas=size))
    found: defaultdict[tuple[tuple[Need, ...], ...], set[Need]] = defaultdict(set)
    for placements in set(zip(*[ring.placements[firsts.start : firsts.stop] for ring in rings], strict=True)):
        needs = [
            _needs(placement, quorums, usable=table.usable, fallbacks=fallbacks, refusing=refusing)
            for placement, fallbacks in zip(placements, spares, strict=True)
        ]
        (reads, writes), *far = needs
        found[tuple(tuple(each) for _, each in far)].update(reads, writes)
    return [Demand(tuple(near), far, far_count) for far, near in found.items()]


def _needs(
    placement: Placement,
    quorums_among: Callable[[int], Quorums],
    *,
    usable: Nodes,
    fallbacks: Nodes | None,
    refusing: Nodes,
) -> tuple[Sequence[Need], Sequence[Need]]:
    """Return what reads and what writes need in one region. `fallbacks` is None if the quorum is strict."""
    counting = frozenset(placement.counting)
    # While a partition moves, there is a time in which both its old and its new replicas need a quorum.
    sets = [counting] if len(placement.sizes) == 1 else [frozenset(placement.present), counting - {*placement.dropped}]
    reads, writes = [], []
    for replicas in sets:
        quorums, live = quorums_among(len(replicas)), replicas & usable
        # Most replica sets share one object, which is hashed and compared only once.
        able = live if fallbacks is None else fallbacks if live <= fallbacks else live | fallbacks
        # Fallbacks alone do not have the data.
        reads += [Need(able, quorums.r), Need(live, max(quorums.pr, 1))]
        writes += [
            Need(able - refusing if refusing else able, quorums.w),
            *([Need(live - refusing, quorums.pw)] if quorums.pw else []),
        ]
    return reads, writes
