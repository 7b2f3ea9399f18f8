"""Which replicas of a ring share a machine. Pure.

Several nodes can run on one host. If they are replicas of the same partition, one failure takes several copies. This
file finds such replica sets.

Rule 1: the ring does not name machines. Each node publishes its own, and a plan uses those of the moment. So a node
that returns on another machine changes no ring and moves no data.
Rule 2: a region is planned without machines while the machine of one of its staying members is unknown. That member
could be on any of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from respkv.placement.claim import Candidate, find_machine_limit
from respkv.placement.ring import Machines, Ring


class Shared(NamedTuple):
    """The numbers of the replica sets that depend on a single machine in some region."""

    every_copy: set[int]
    majority: set[int]
    """Includes `every_copy`."""


def is_crowded(ring: Ring, region: str, machines: Machines) -> bool:
    """Return whether a machine holds more replicas of a partition than a plan for the present holders would allow."""
    sets = {ring.within(region, replicas) for replicas in ring.different_sets}
    holders = {place: ring.members[place] for place in sorted(set().union(*sets))}
    # A holder that is to leave may be down, with an unknown machine. It counts as alone on it.
    nodes = {
        place: Candidate(each.zone, each.weight or 1, machines.get(each.node, each.node))
        for place, each in holders.items()
    }
    # A member on an unknown machine could share any of them.
    if not nodes or any(each.weight and each.node not in machines for each in holders.values()):
        return False
    limit = find_machine_limit(list(nodes.values()), max(map(len, sets)))
    return bool(limit) and any(_most(nodes[place].site for place in replicas) > limit for replicas in sets)


def can_be_mended(ring: Ring, machines: Machines) -> bool:
    return any(is_crowded(ring, region, machines) for region in ring.regions)


def find_shared(ring: Ring, machines: Machines) -> Shared:
    """Find the replica sets that depend on one machine. A region that has only one machine cannot do better."""
    shared = Shared(set(), set())
    for region in ring.regions:
        if len({machines[node] for node in ring.members_in(region) & ring.active if node in machines}) < 2:
            continue
        regional = ring.regional(region)
        most = {each: _most(machines.get(node, node) for node in ring.names(each)) for each in regional.different_sets}
        for number, replicas in enumerate(regional.sets):
            if most[replicas] > max(len(replicas) // 2, 1):
                shared.majority.add(number)
                if most[replicas] == len(replicas):
                    shared.every_copy.add(number)
    return shared


def _most(names: Iterable[object]) -> int:
    return max(Counter(names).values(), default=0)
