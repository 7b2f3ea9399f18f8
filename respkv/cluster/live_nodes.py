"""Which nodes can take requests now, and which of them lack data. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from respkv.cluster import published
from respkv.cluster.advice import IF_GONE
from respkv.cluster.gossip import Membership
from respkv.cluster.members import MemberState
from respkv.cluster.state import ClusterState
from respkv.config.shared_config import mark_of
from respkv.ids import NodeId
from respkv.storage.hints import HintBook


class LiveNodes:
    """Combines open links with what membership and the shared config say about each node."""

    def __init__(self, *, membership: Membership, cluster: ClusterState, hints: HintBook) -> None:
        """`hints` are those of this node."""
        self._membership = membership
        self._cluster = cluster
        self._hints = hints
        self.links = membership.links
        """Peers to which this node has an open link."""
        self.lost: frozenset[NodeId] = frozenset()
        """Members that were told to leave and have been away since. Nobody waits for their data. If they return,
        `repair.rebalancing.cleanup` hands it over. Only `repair.rebuilding.downtime` changes this."""

    def usable(self) -> frozenset[NodeId]:
        """Return the nodes that take requests now, including this one."""
        return self._membership.up()

    def near(self) -> frozenset[NodeId]:
        """Return the nodes of this node's region that take requests now, including this one."""
        cluster, usable = self._cluster, self._membership.up()
        if not cluster.ring.has_regions:
            return usable
        return usable & cluster.ring.members_in(cluster.region) | {cluster.me}

    def unheard(self) -> list[NodeId]:
        """Return the nodes that accept links from this one, but are not heard."""
        return sorted(node for node in self.links if self._membership.state_of(node) is not MemberState.UP)

    def far_members(self) -> frozenset[NodeId]:
        """Return the members of other regions, live or not."""
        return self._cluster.far_members

    def shares_databases(self) -> bool:
        """Return whether commands cross regions, because there are several, and a database is linearizable."""
        ring = self._cluster.ring
        return ring.has_regions and len(ring.linearizable) > 0

    def has_majority(self) -> bool:
        """Return whether this node can reach more than half of the nodes that choose the ring, counting itself.

        Of two nodes, the older one is enough. Otherwise it would wait for ever for the data of the other one, after
        that was told to leave.
        """
        voters = self._cluster.ring.voters
        return 2 * len(self.usable() & voters) > len(voters)

    def why_ring_is_stuck(self) -> str:
        """Return why the ring cannot change and what an operator can do, or nothing if enough voters are up."""
        voters = self._cluster.ring.voters
        # Others are only late, or were not heard yet because this node has just started. Nobody should give them up.
        unreachable = {node for node in voters if self._membership.state_of(node) is MemberState.DOWN}
        if 2 * len(unreachable) < len(voters) or not unreachable:
            return ""
        names = " ".join(sorted(node[:8] for node in unreachable))
        return (
            f"{len(unreachable)} of the {len(voters)} nodes that choose the ring are away, "
            "so no node can join or leave. "
            f"Start them, or repair the network: {names}. {IF_GONE}"
        )

    def with_other_ring(self) -> list[NodeId]:
        """Return the live nodes that use another ring of the same epoch: each side of a cut has recovered alone."""
        cluster, value = self._cluster, self._membership.application_value
        own = value(cluster.me, published.RING_HASH)
        return [
            node
            for node in sorted(self.usable())
            if value(node, published.RING_EPOCH) == cluster.ring.epoch
            and value(node, published.RING_HASH) not in {own, None}
        ]

    def why_split(self) -> str:
        """Return that the cluster is split in two and what an operator can do, or nothing."""
        if not self._cluster.is_bootstrapped or not (others := self.with_other_ring()):
            return ""
        return (
            f"the cluster is split: {', '.join(node[:8] for node in others)} use another ring, because both sides of a "
            "cut were recovered without the other. Their writes do not reach each other. On the side that is to go on, "
            "send RESPKV REBALANCE; the other one then refuses clients and hands over its data"
        )

    def lacks_data(self, node: NodeId) -> bool:
        """Return whether another node is being rebuilt, or must be rebuilt and may not know it yet."""
        return bool(self._membership.application_value(node, published.REBUILDING)) or bool(
            mark_of(self._cluster.config, node)
        )

    def has_missed_reaping(self, node: NodeId) -> bool:
        """Return whether a node may hold values whose tombstones were reaped: it was removed, or it is outdated.

        This asks the present ring, because the routes may follow it a little later.
        """
        return self._cluster.ring.is_outsider(node) or bool(
            self._membership.application_value(node, published.OUTDATED)
        )

    def may_have_old_copies(self, node: NodeId) -> bool:
        """Return whether a member may hold copies from before it was removed from the ring.

        It may not know of that removal yet.
        """
        ring = self._cluster.ring
        if node not in ring.places or not ring.is_outsider(node):
            return False
        epoch, _, count = str(self._membership.application_value(node, published.CLEANUP)).partition(".")
        return not (count == "0" and epoch.isdecimal() and int(epoch) >= ring.members[ring.places[node]].since)

    def has_only_current_copies(self, node: NodeId) -> bool:
        """Return whether no copy of a node can bring back a value whose tombstone was reaped.

        That also holds for a new member without partitions once it has cleaned up, and so may serve as a fallback.
        """
        is_outdated = bool(self._membership.application_value(node, published.OUTDATED))
        return node in self._cluster.ring.places and not is_outdated and not self.may_have_old_copies(node)

    def behind(self) -> frozenset[NodeId]:
        """Return the members that are known to lack writes.

        Hints wait for them, or they got none and have not been repaired since.
        """
        members = self._cluster.members
        told = [text for node in self.usable() if (text := self._membership.application_value(node, published.BEHIND))]
        return frozenset(self.hints_outstanding()).union(
            [node for text in told for node in members if published.names(text, node)]
        )

    def are_in_step(self, nodes: Sequence[NodeId]) -> bool:
        """Return whether some replicas should differ only by writes on their way.

        That is so if none of them is behind, and none was away since they were compared.
        """
        told = [self._membership.application_value(node, published.UNCOMPARED) for node in nodes]
        return self.behind().isdisjoint(nodes) and not any(
            published.names(text, node) for text in told for node in nodes
        )

    def hints_outstanding(self) -> dict[NodeId, int]:
        """Return for each member that lacks writes how many hints all nodes that can be reached hold for it."""
        digits, members = published.ID_DIGITS, self._cluster.members
        totals = {owner[:digits]: len(rows) for owner, rows in self._hints.rows.items()}
        for node in self.usable() & members - {self._cluster.me}:
            if told := self._membership.application_value(node, published.HINTS):
                for name, count in published.decode_hints(told).items():
                    totals[name] = totals.get(name, 0) + count
        if not totals:
            return {}
        return {node: totals[node[:digits]] for node in members if totals.get(node[:digits])}
