"""Whether the shares of some nodes have all writes that were acknowledged. Pure."""

from __future__ import annotations

import enum
from collections.abc import Set as AbstractSet

from respkv.config.shared_config import SharedConfig, effective_sloppy, quorums_among
from respkv.ids import NodeId
from respkv.placement.ring import Ring


class Coverage(enum.IntEnum):
    """How completely some nodes hold the cluster's data, from the worst to the best."""

    NONE = 0
    """All replicas of some keys are missing, or a linearizable database lacks its majority."""
    DOUBTFUL = 1
    """In some region, the missing nodes (replicas or fallbacks) could have formed a write quorum by themselves."""
    WHOLE = 2


def coverage_of(nodes: AbstractSet[NodeId], *, ring: Ring, config: SharedConfig) -> Coverage:
    found = {
        (ring.layout.database(partition), placement.present)
        for placement, partitions in ring.groups
        for partition in partitions
    }
    return min(_of_replicas(nodes, replicas, database, ring=ring, config=config) for database, replicas in found)


def _of_replicas(
    nodes: AbstractSet[NodeId], replicas: tuple[NodeId, ...], database: int, *, ring: Ring, config: SharedConfig
) -> Coverage:
    if database in ring.linearizable:
        return Coverage.WHOLE if 2 * len(nodes & set(replicas)) > len(replicas) else Coverage.NONE
    if nodes.isdisjoint(replicas):
        return Coverage.NONE
    for region in ring.regions:
        near = ring.members_in(region).intersection(replicas)
        quorums = quorums_among(config, len(near), database)
        acknowledging = ring.members_in(region) & ring.active if effective_sloppy(config) else near
        if near and len(acknowledging - nodes) >= quorums.w and len(near - nodes) >= quorums.pw:
            return Coverage.DOUBTFUL
    return Coverage.WHOLE
