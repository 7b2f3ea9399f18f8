"""Decides to which region a node belongs, and warns if its configuration file names another one. Pure.

`RegionJoining` checks this node's own region against the ring, and chooses the region of each node that asks to join.

Rule 1: the ring has the region of each member. The directive `region` is used only when a node joins, and to name the
default region.
Rule 2: a node without the directive never creates a default region beside named ones, because that new region would
receive a copy of all data.
Rule 3: a new node with the directive asks to be added only by members whose release supports regions. An older member
would put the node into the member's own region.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from typing import Any

from respkv import formats
from respkv.cluster.ring_paxos import RingPaxos
from respkv.cluster.state import ClusterState
from respkv.cluster.upgrades import Upgrades
from respkv.errors import ClientError
from respkv.ids import NodeId
from respkv.placement import next_ring
from respkv.placement.planning import copies_problem
from respkv.placement.ring import DEFAULT_REGION, Member, Ring

LOOK_S = 1.0


class RegionJoining:
    """Checks the region of this node, and chooses the region of each node that asks to join."""

    def __init__(self, cluster: ClusterState, ring_paxos: RingPaxos, upgrades: Upgrades) -> None:
        self._cluster = cluster
        self._ring_paxos = ring_paxos
        self._upgrades = upgrades
        self._look_at = 0.0 if cluster.settings.region else math.inf

    def region_for(self, node: str, wanted: str) -> str:
        """Return the region in which a node joins, given its directive. Raises ClientError if it cannot join now."""
        ring = self._cluster.ring
        names = ", ".join(ring.regions)
        if not wanted and DEFAULT_REGION not in ring.regions and ring.has_regions:
            raise ClientError(f"the cluster has the regions {names}: set the directive region")
        region = wanted or (DEFAULT_REGION if ring.has_regions else ring.regions[0])
        assert wanted or region in ring.regions, "rule 2: only the directive begins a region"
        if region not in ring.regions and not self._upgrades.want(formats.REGIONS):
            obstacle = self._upgrades.obstacle(formats.REGIONS) or "the switch has not ended"
            raise ClientError(f"{formats.REGIONS.needs(f'region {region}')}, but {obstacle}")
        if region == self._new_name(ring):
            raise ClientError(f"the default region is about to be named {region}")
        if problem := copies_problem(
            [*ring.members, Member(node, region=region)], self._cluster.settings.replication_factor
        ):
            raise ClientError(problem)
        return region

    def needs_support(self) -> bool:
        """Return whether only a member whose release supports regions may add this node."""
        return not self._cluster.is_bootstrapped and self._cluster.settings.region not in {"", DEFAULT_REGION}

    def ask_for_support(self, members: list[NodeId], *, timeout_s: float) -> Generator[Any, Any, dict[NodeId, bool]]:
        """Return, for the members that answer, whether their release supports regions."""
        return self._upgrades.ask_who_reads(formats.REGIONS, members, timeout_s=timeout_s)

    def _new_name(self, ring: Ring) -> str:
        """Return the name that this node's configuration gives to the default region, or an empty string."""
        wanted = self._cluster.settings.region
        is_unnamed = self._cluster.me in ring.members_in(DEFAULT_REGION)
        return wanted if is_unnamed and wanted not in ring.regions else ""

    def next_due(self) -> float:
        return self._look_at

    def tick(self) -> None:
        cluster = self._cluster
        ring, wanted = cluster.ring, cluster.settings.region
        self._look_at = cluster.turn.now + LOOK_S
        if not cluster.is_bootstrapped or cluster.me not in ring.places:
            return
        if not self._new_name(ring):
            self._look_at = math.inf
            if (region := ring.region_of(cluster.me)) != wanted:
                advice = "To move a node, let it leave. Once it is shown as `left`, start it with an empty directory"
                cluster.turn.events.append(("warning", f"region is {region}, not {wanted} as the file says. {advice}"))
        elif not ring.stage and self._upgrades.want(formats.REGIONS):
            self._look_at = math.inf
            self._upgrades.start(self._ring_paxos.choose(next_ring.with_default_named(ring, wanted)), self._ended)

    def _ended(self, _: bytes) -> None:
        self._look_at = self._cluster.turn.now + LOOK_S
