"""Plan the next replica sets of a ring, for each region alone. Pure.

After a change of the members or of N, this file decides how many copies each region holds, and which nodes hold them.
The plan is deterministic: equal arguments give the same result on every node.

Rule 1: a new region first gets one copy of each partition, and the others in a second change. So its data crosses the
wide link once.
Rule 2: databases have a plan of their own, because each may hold as much as all distributed partitions. Shards are
planned like databases.
Rule 3: replicas that shared a machine needlessly before a change are only moved apart when an operator says so, because
that can copy a third of all data. Otherwise a change keeps the machines apart.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Generator, Iterable, Mapping

from respkv.config.directives import REPLICAS_MAX
from respkv.placement.claim import Plan, with_even_owners
from respkv.placement.machines import is_crowded
from respkv.placement.next_ring import candidates, joined_sets
from respkv.placement.ring import NO_MACHINES, Machines, Member, ReplicaSet, Ring
from respkv.placement.runs import keeps_runs


def wanted_counts(members: Iterable[Member], replication_factor: int) -> dict[str, int]:
    """Return how many copies of each key a region should hold. Those that leave are missing."""
    staying = Counter(member.region for member in members if member.weight)
    return {region: min(replication_factor, count) for region, count in staying.items()}


def copies_problem(members: Iterable[Member], replication_factor: int) -> str:
    """Return why these regions cannot hold their copies, or nothing. A linearizable database counts all of them."""
    counts = wanted_counts(members, replication_factor)
    if (total := sum(counts.values())) <= REPLICAS_MAX:
        return ""
    return (
        f"{len(counts)} regions with replication-factor {replication_factor} would hold {total} copies of each key, "
        f"and at most {REPLICAS_MAX} are possible"
    )


def next_counts(ring: Ring, replication_factor: int) -> dict[str, int]:
    """Return how many copies each region holds after the next change."""
    return {
        region: count if ring.regional(region).replica_count else 1
        for region, count in wanted_counts(ring.members, replication_factor).items()
    }


def has_wanted_counts(ring: Ring, replication_factor: int) -> bool:
    wanted = wanted_counts(ring.members, replication_factor)
    return all(ring.regional(region).replica_count == wanted.get(region, 0) for region in ring.regions)


def plan_sets(
    ring: Ring, counts: Mapping[str, int], machines: Machines = NO_MACHINES, *, mends: bool = False
) -> Generator[None, None, tuple[ReplicaSet, ...]]:
    """Work out the next replica sets in small steps. Equal arguments give the same ones on every node."""
    parts = []
    for region in ring.regions:
        if region in counts:
            # Separating replicas that already share a machine can copy much data, so only an operator starts it.
            separates = mends or not is_crowded(ring, region, machines)
            parts.append((yield from _plan_region(ring, region, counts[region], machines, mends=separates)))
    return joined_sets(parts)


def _plan_region(
    ring: Ring, region: str, count: int, machines: Machines, *, mends: bool
) -> Generator[None, None, tuple[ReplicaSet, ...]]:
    members = candidates(ring.members_for(region), machines)
    inside = {replicas: ring.within(region, replicas) for replicas in ring.different_sets}
    present = [inside[replicas] for replicas in ring.sets]
    found: tuple[ReplicaSet, ...] = ()
    for sets in filter(None, (present[: ring.size : ring.shard_width], present[ring.size :])):
        are_few = bool(found or ring.shards)
        in_runs = not are_few and keeps_runs(ring.size, ring.format)
        # A node has so few shards that the usual tolerance rounds its share up, and leaves none for a new node.
        is_exact, rng = bool(ring.shards) and not found, random.Random(ring.epoch)
        plan = Plan(sets, members, replica_count=count, rng=rng, mends=mends, in_runs=in_runs, is_exact=is_exact)
        yield
        yield from plan.steps()
        planned = with_even_owners(plan.result(), members) if are_few else plan.result()
        found += planned if found else ring.for_each_partition(planned)
    return found
