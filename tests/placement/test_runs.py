"""Partitions are dealt and moved in runs, at no cost to the other aims of a plan."""

from __future__ import annotations

from collections import Counter
from itertools import groupby

import msgspec
import pytest

from respkv import formats
from respkv.placement import next_ring
from respkv.placement.claim import few_first_sets, find_shares, find_zone_limit
from respkv.placement.next_ring import candidates, first_ring
from respkv.placement.planning import next_counts, plan_sets
from respkv.placement.ring import BOTH, NO_MACHINES, Machines, Member, ReplicaSet, Ring

SIZE = 1024
RUNS_MAX = 72
"""In CLUSTER SLOTS a run takes 250 bytes, and each master 95 more. With nine nodes that is less than 20 KB."""
EARLIER = formats.RUNS.format - 1


def members(zones: str) -> list[Member]:
    return [Member(f"{number:040}", zone) for number, zone in enumerate(zones)]


def founded(nodes: list[Member], *, number: int = formats.RUNS.format, machines: Machines = NO_MACHINES) -> Ring:
    return first_ring(nodes, ring_size=SIZE, format_in_use=number, machines=machines)


def settled(ring: Ring, replication_factor: int = 3) -> Ring:
    steps = plan_sets(ring, next_counts(ring, replication_factor))
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return next_ring.at_stage(next_ring.moving_to(ring, end.value), BOTH + 1)


def distributed_sets(ring: Ring) -> tuple[ReplicaSet, ...]:
    return ring.sets[:SIZE]


def runs(ring: Ring) -> int:
    return len(list(groupby(distributed_sets(ring))))


def copies(before: Ring, after: Ring) -> int:
    return sum(
        len(set(new) - set(old)) for old, new in zip(distributed_sets(before), distributed_sets(after), strict=True)
    )


def check_shares(ring: Ring, *, within: float, count: int = 3) -> None:
    """Check the zones, and that each node holds and owns its share."""
    nodes = {place: node for place, node in enumerate(candidates(ring.members, {})) if node.weight}
    count = min(count, len(nodes))
    zone_limit = find_zone_limit(list(nodes.values()), count)
    for replicas in set(distributed_sets(ring)):
        assert len(set(replicas)) == count
        assert max(Counter(nodes[place].zone for place in replicas).values()) <= zone_limit
    held = Counter(place for replicas in distributed_sets(ring) for place in replicas)
    owned = Counter(replicas[0] for replicas in distributed_sets(ring))
    for place, share in find_shares(nodes, replica_count=count, partition_count=SIZE).items():
        assert held[place] == pytest.approx(share, rel=within)
        assert owned[place] == pytest.approx(share / count, rel=0.03)


@pytest.mark.slow_cases
@pytest.mark.parametrize("zones", [*("a" * count for count in range(1, 10)), "aabc", "aaaabb", "aaabbc", "abc" * 3])
def test_a_first_ring_has_few_runs_and_is_even(zones: str) -> None:
    ring = founded(members(zones))
    assert runs(ring) <= RUNS_MAX / 2
    check_shares(ring, within=0.01)
    assert distributed_sets(settled(ring)) == distributed_sets(ring)


def test_a_first_ring_keeps_machines_apart() -> None:
    nodes = members("a" * 9)
    ring = founded(nodes, machines={node.node: str(place % 3) for place, node in enumerate(nodes)})
    assert runs(ring) <= RUNS_MAX / 2
    assert all({place % 3 for place in replicas} == {0, 1, 2} for replicas in distributed_sets(ring))


@pytest.mark.slow
@pytest.mark.parametrize("zones", ["a" * 9, "abc" * 3])
@pytest.mark.parametrize("founders", range(1, 7))
def test_joins_keep_runs_and_copy_only_what_the_new_node_gets(zones: str, founders: int) -> None:
    nodes = members(zones)
    ring = founded(nodes[:founders])
    for place in range(founders, len(nodes)):
        before = next_ring.with_members(ring, [*ring.members, nodes[place]])
        ring = settled(before)
        assert runs(ring) <= RUNS_MAX
        assert copies(before, ring) == sum(place in replicas for replicas in distributed_sets(ring))
        check_shares(ring, within=0.02)


def test_a_leave_copies_only_what_the_node_held() -> None:
    nodes = members("a" * 6)
    before = next_ring.with_weights(founded(nodes), {nodes[1].node: 0})
    ring = settled(before)
    assert copies(before, ring) == SIZE / 2
    assert runs(ring) <= RUNS_MAX
    check_shares(ring, within=0.02)


def test_fewer_replicas_keep_runs() -> None:
    before = founded(members("a" * 5))
    ring = settled(before, replication_factor=2)
    assert copies(before, ring) == 0
    assert runs(ring) <= RUNS_MAX
    check_shares(ring, within=0.1, count=2)


def test_earlier_formats_deal_as_before_and_the_switch_moves_nothing() -> None:
    nodes = members("a" * 5)
    earlier = founded(nodes, number=EARLIER)
    assert distributed_sets(earlier) == few_first_sets(candidates(nodes, {}), ring_size=SIZE, replica_count=3)
    switched = next_ring.with_format(earlier, formats.RUNS.format)
    assert distributed_sets(settled(switched)) == distributed_sets(earlier)
    joined = next_ring.with_members(switched, members("a" * 6))
    grown = settled(joined)
    assert copies(joined, grown) == sum(5 in replicas for replicas in distributed_sets(grown))
    check_shares(grown, within=0.02)


def test_a_small_ring_is_dealt_as_before() -> None:
    ring = first_ring(members("a" * 5), ring_size=64, format_in_use=formats.RUNS.format)
    earlier = first_ring(members("a" * 5), ring_size=64, format_in_use=EARLIER)
    assert ring == msgspec.structs.replace(earlier, format=ring.format)


def test_the_others_share_the_keys_that_a_failed_node_has_led() -> None:
    successors = Counter(replicas[:2] for replicas in distributed_sets(founded(members("aaa"))))
    assert len(successors) == 6
    assert max(successors.values()) - min(successors.values()) <= 1


def test_all_nodes_are_the_first_fallback_about_equally_often() -> None:
    """The partitions that follow one in a run have the same owner."""
    ring = founded(members("a" * 9))
    lists = [ring.preference_list(partition) for partition in range(SIZE)]
    assert {len(each) for each in lists} == {9}
    fallbacks = Counter(each[3] for each in lists)
    assert len(fallbacks) == 9
    assert max(fallbacks.values()) <= 2 * SIZE / 9
    assert len({each[3] for each in lists if ring.members[0].node in each[:3]}) >= 5
