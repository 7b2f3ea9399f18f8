"""What a change of the ring means for each region. Pure."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import NamedTuple

from respkv.ids import NodeId
from respkv.placement.ring import Ring


class Move(NamedTuple):
    """The replicas of some partitions in one region, before and after a change. They may be the same.

    A linearizable database has a single move, with the replicas of all regions.
    """

    partition: int
    """The first one of the database, because each has its own quorums."""
    present: frozenset[NodeId]
    following: frozenset[NodeId]
    others: tuple[tuple[str, frozenset[NodeId]], ...]
    """The other regions that will have replicas, each with its present ones."""

    def takers(self, lost: AbstractSet[NodeId]) -> list[str]:
        """Return the regions that depend on the present replicas: all if these leave, else those without copies."""
        return [region for region, present in self.others if not self.following or present <= lost]


def regional_moves(ring: Ring) -> frozenset[Move]:
    """Return the moves of the replica sets that change in any region, each once. Keep the result: it takes a while."""
    regions = {name: ring.members_in(name) for name in ring.regions}
    found = set()
    for partition, before, after in ring.transfers_by_database:
        present, following = ring.nodes(before), ring.nodes(after)
        if ring.is_linearizable(partition):
            found.add(Move(partition, present, following, ()))
            continue
        staying = [(name, present & members) for name, members in regions.items() if following & members]
        for name, members in regions.items():
            others = tuple(each for each in staying if each[0] != name)
            found.add(Move(partition, present & members, following & members, others))
    return frozenset(found)
