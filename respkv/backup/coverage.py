"""Whether the shares of some nodes have all writes that were acknowledged. Pure."""

from __future__ import annotations

import enum
from collections.abc import Set as AbstractSet

from respkv.config.shared_config import SharedConfig, effective_sloppy, quorums_among
from respkv.databases import name_of_group
from respkv.ids import NodeId
from respkv.placement.ring import Ring


class Coverage(enum.IntEnum):
    """How completely some nodes hold the cluster's data, from the worst to the best."""

    NONE = 0
    """All replicas of some keys are missing, or a linearizable database or a shard lacks its majority."""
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


def why_uncovered(nodes: AbstractSet[NodeId], *, ring: Ring) -> str:
    """Return what some nodes lack if their coverage is NONE."""
    for group, partitions in ring.deciding.items():
        if not _has_majority(nodes, ring.placements[partitions[0]].present):
            return f"{name_of_group(group)} lacks a majority of its replicas"
    return "too many replicas of some keys are missing"


def _has_majority(nodes: AbstractSet[NodeId], replicas: tuple[NodeId, ...]) -> bool:
    return 2 * len(nodes & set(replicas)) > len(replicas)


def _of_replicas(
    nodes: AbstractSet[NodeId], replicas: tuple[NodeId, ...], database: int, *, ring: Ring, config: SharedConfig
) -> Coverage:
    if database in ring.linearizable:
        return Coverage.WHOLE if _has_majority(nodes, replicas) else Coverage.NONE
    if nodes.isdisjoint(replicas):
        return Coverage.NONE
    for region in ring.regions:
        near = ring.members_in(region).intersection(replicas)
        quorums = quorums_among(config, len(near), database)
        acknowledging = ring.members_in(region) & ring.active if effective_sloppy(config) else near
        if near and len(acknowledging - nodes) >= quorums.w and len(near - nodes) >= quorums.pw:
            return Coverage.DOUBTFUL
    return Coverage.WHOLE
