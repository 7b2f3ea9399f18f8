"""Replicas avoid sharing a machine, without overloading a node or moving more than they must."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence

import msgspec
import pytest

from respkv import formats
from respkv.placement import next_ring
from respkv.placement.claim import OVERLOAD_MAX, Candidate, Plan, Sets, find_machine_limit, find_shares, first_sets
from respkv.placement.machines import can_be_mended, find_shared
from respkv.placement.next_ring import first_ring
from respkv.placement.planning import next_counts, plan_sets
from respkv.placement.ring import Machines, Member, Ring


def cluster(*sizes: int, zones: Sequence[str] = (), region: str = "default") -> tuple[list[Member], dict[str, str]]:
    """Return members for machines with these numbers of nodes, and the machine of each."""
    members, machines = [], {}
    for number, size in enumerate(sizes):
        for index in range(size):
            node = random.Random(f"{region} {number} {index}").randbytes(20).hex()
            members.append(Member(node, zones[number] if zones else "", region=region))
            machines[node] = f"{region}-{number}"
    return members, machines


def founded(members: Sequence[Member], machines: Machines, *, size: int = 256) -> Ring:
    return first_ring(members, ring_size=size, format_in_use=formats.NEWEST, machines=machines)


def planned(ring: Ring, machines: Machines, *, mends: bool = False) -> Ring:
    steps = plan_sets(ring, next_counts(ring, 3), machines, mends=mends)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return msgspec.structs.replace(ring, sets=end.value)


def copies(before: Ring, after: Ring) -> int:
    return sum(len(set(new) - set(old)) for old, new in zip(before.sets, after.sets, strict=True))


def most_together(ring: Ring, machines: Machines) -> Counter[int]:
    """Count the replica sets by the most copies that one machine has."""
    return Counter(max(Counter(machines[node] for node in ring.names(each)).values()) for each in ring.sets)


def held(sets: Sets) -> Counter[int]:
    return Counter(place for replicas in sets for place in replicas)


@pytest.mark.slow
def test_fifteen_nodes_on_each_of_three_machines() -> None:
    members, machines = cluster(15, 15, 15)
    blind, ring = founded(members, {}, size=1024), founded(members, machines, size=1024)
    assert find_shared(blind, machines).every_copy
    assert can_be_mended(blind, machines)
    assert planned(blind, machines).sets == blind.sets, "it moves nothing by itself"
    mended = planned(blind, machines, mends=True)
    needed = sum((most - 1) * count for most, count in most_together(blind, machines).items())
    assert needed <= copies(blind, mended) <= 1.1 * needed
    assert len(set(map(frozenset, ring.sets[:1024]))) <= 2 * len(members)
    for each in (ring, mended):
        assert most_together(each, machines).keys() == {1}
        assert not can_be_mended(each, machines)
        assert all(61 <= count <= 72 for count in held(each.sets[:1024]).values())


@pytest.mark.parametrize(
    ("sizes", "limit"),
    [((2, 1, 1), 1), ((4, 4, 3), 1), ((5, 5, 3), 1), ((5, 5, 2), 2), ((8, 8, 1), 2), ((4, 4), 2), ((10, 1, 1), 3)],
)
def test_machines_are_kept_apart_unless_that_overloads_a_node(sizes: tuple[int, ...], limit: int) -> None:
    members, machines = cluster(*sizes)
    ring = founded(members, machines, size=128)
    assert max(most_together(ring, machines)) == limit
    assert max(held(ring.sets[:128]).values()) <= 1.05 * OVERLOAD_MAX * 3 * 128 / len(members) + 1
    assert not can_be_mended(ring, machines)


def test_a_small_machine_is_used_as_far_as_its_share_goes() -> None:
    members, machines = cluster(5, 5, 2)
    assert most_together(founded(members, machines), machines)[1] >= 0.45 * 256


def test_machines_are_kept_apart_within_zones_and_regions() -> None:
    near, machines = cluster(2, 2, 2, 2, zones="aabb", region="eu")
    far, others = cluster(2, 2, 2, region="us")
    machines |= others
    ring = founded(near + far, machines, size=64)
    assert most_together(ring, machines).keys() == {1}
    assert all({ring.members[place].zone for place in each} == {"a", "b", ""} for each in ring.sets)
    assert find_shared(founded(near + far, {}, size=64), machines).majority


@pytest.mark.parametrize("names", ["aaaaaaa", "abcdefg", "aaabbb"])
def test_one_machine_or_one_for_each_node_or_an_unknown_one_changes_nothing(names: str) -> None:
    members, _ = cluster(7)
    machines = {member.node: name for member, name in zip(members, names, strict=False)}
    ring = founded(members, machines, size=64)
    assert ring == founded(members, {}, size=64)
    assert not can_be_mended(ring, machines)
    leaving = next_ring.with_weights(ring, {members[0].node: 0})
    assert planned(leaving, machines, mends=True) == planned(leaving, {})


@pytest.mark.slow_cases
@pytest.mark.parametrize("sizes", [(4, 4, 4), (3, 3, 3, 3), (2, 2, 2, 2, 2)])
@pytest.mark.parametrize("is_crowded", [False, True])
def test_joins_and_leaves_move_as_little_as_without_machines(sizes: tuple[int, ...], *, is_crowded: bool) -> None:
    members, machines = cluster(sizes[0] + 1, *sizes[1:])
    ring = founded(members[1:], {} if is_crowded else machines)
    for changed in (
        next_ring.with_members(ring, [*ring.members, members[0]]),
        next_ring.with_weights(ring, {members[1].node: 0}),
    ):
        after = planned(changed, machines)
        assert copies(changed, after) <= 1.25 * copies(changed, planned(changed, {}))
        assert find_shared(after, machines).majority <= find_shared(ring, machines).majority


def test_a_third_machine_takes_one_copy_of_everything() -> None:
    members, machines = cluster(3, 3, 3)
    ring = founded(members[:6], machines, size=64)
    assert most_together(ring, machines).keys() == {2}
    grown = next_ring.with_members(ring, [*ring.members, *members[6:]])
    assert most_together(planned(grown, machines), machines).keys() == {1}


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(40))
def test_any_change_keeps_limits_and_shares(seed: int) -> None:
    rng = random.Random(seed)
    zones = rng.choice(("a", "a", "ab", "abc"))

    def drawn() -> Candidate:
        machine = rng.randrange(5)
        return Candidate(zones[machine % len(zones)], rng.choice((1, 1, 1, 2)), str(machine))

    members, count = [drawn() for _ in range(rng.randint(6, 12))], rng.choice((2, 3, 3, 5))
    sets = first_sets(members, ring_size=64, replica_count=count)
    for mends in (True, False, True, False, True):
        place = rng.randrange(len(members))
        moved = drawn()._replace(weight=members[place].weight, zone=members[place].zone)
        members[place] = rng.choice((members[place], members[place]._replace(weight=0), moved))
        members.append(drawn())
        before, sets = sets, Plan(sets, members, replica_count=count, rng=rng, mends=mends).complete()
        nodes = {place: member for place, member in enumerate(members) if member.weight}
        limit = find_machine_limit(list(nodes.values()), count) or count
        for old, new in zip(before, sets, strict=True):
            assert len(nodes.keys() & new) == len(new) == count
            had = Counter(members[place].site for place in old if not mends)
            assert all(n <= max(limit, had[site]) for site, n in Counter(members[each].site for each in new).items())
        blind = {place: node._replace(machine="") for place, node in nodes.items()}
        even = find_shares(blind, replica_count=count, partition_count=64)
        for place, share in find_shares(nodes, replica_count=count, partition_count=64).items():
            low, high = sorted((share, share if mends else even[place]))
            assert 0.89 * low - 1 <= held(sets)[place] <= 1.06 * high + 1
            assert share <= 1.001 * OVERLOAD_MAX * even[place]
