"""Who holds what: zones first, then balance, and few moves."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.placement.claim import Candidate, Plan, Sets, few_first_sets, find_shares, find_zone_limit, first_sets


def check(sets: Sets, members: list[Candidate], replica_count: int) -> None:
    """Check that replicas are in as many zones as possible, and that nodes hold about their share."""
    nodes = {place: member for place, member in enumerate(members) if member.weight}
    count = min(replica_count, len(nodes))
    zone_limit = find_zone_limit(list(nodes.values()), count)
    for replicas in sets:
        assert len(set(replicas)) == len(replicas) == count
        assert max(Counter(members[place].zone for place in replicas).values()) <= zone_limit
    held = Counter(place for replicas in sets for place in replicas)
    for place, share in find_shares(nodes, replica_count=count, partition_count=len(sets)).items():
        assert 0.89 * share - 1 <= held[place] <= 1.06 * share + 1
    assert held.keys() <= nodes.keys()


@pytest.mark.slow_cases
@pytest.mark.parametrize("zones", [(1,), (3,), (5,), (2, 2, 1), (1, 1, 1), (4, 2), (10, 10, 10), (1, 9)])
def test_first_sets_are_even(zones: tuple[int, ...]) -> None:
    members = [Candidate(f"z{zone}", 1) for zone, count in enumerate(zones) for _ in range(count)]
    for replica_count in (1, 2, 3, 5):
        sets = first_sets(members, ring_size=1024, replica_count=replica_count)
        check(sets, members, replica_count)
        owned = Counter(replicas[0] for replicas in sets)
        assert max(owned.values()) - min(owned.values()) <= 2 or len(set(zones)) > 1


@pytest.mark.slow
@settings(max_examples=60)
@given(st.data())
def test_changes_keep_the_rules_and_move_little(data: st.DataObject) -> None:
    replica_count = data.draw(st.sampled_from([1, 2, 3, 5]))
    nodes = st.builds(Candidate, st.sampled_from("abc"), st.sampled_from([1, 1, 1, 2]))
    members = data.draw(st.lists(nodes, min_size=1, max_size=9))
    sets = first_sets(members, ring_size=64, replica_count=replica_count)
    for _ in range(3):
        if len([member for member in members if member.weight]) > 1 and data.draw(st.booleans()):
            leaving = data.draw(st.sampled_from([place for place, member in enumerate(members) if member.weight]))
            members[leaving] = members[leaving]._replace(weight=0)
        else:
            members.append(data.draw(nodes))
        replica_count = data.draw(st.sampled_from([replica_count, 2, 3]))
        sets = Plan(sets, members, replica_count=replica_count, rng=random.Random(1)).complete()
        check(sets, members, replica_count)


def test_a_join_moves_only_what_the_new_node_gets() -> None:
    members = [Candidate("", 1)] * 5
    before = first_sets(members, ring_size=1024, replica_count=3)
    after = Plan(before, [*members, Candidate("", 1)], replica_count=3, rng=random.Random(1)).complete()
    copies = sum(len(set(new) - set(old)) for old, new in zip(before, after, strict=True))
    assert copies == sum(5 in replicas for replicas in after) <= 1.05 * 512
    # Nothing moves if nothing has changed.
    assert Plan(after, [*members, Candidate("", 1)], replica_count=3, rng=random.Random(2)).complete() == after


@pytest.mark.parametrize("zones", [(7,), (9,), (3, 3, 3), (32,)])
def test_a_large_first_ring_has_few_sets_and_is_even(zones: tuple[int, ...]) -> None:
    members = [Candidate(str(zone), 1) for zone, size in enumerate(zones) for _ in range(size)]
    sets = few_first_sets(members, ring_size=1024, replica_count=3)
    assert len(set(map(frozenset, sets))) <= 2 * len(members)
    for place in range(len(members)):
        held = [replicas for replicas in sets if place in replicas]
        assert len(held) == pytest.approx(3 * 1024 / len(members), rel=0.05)
        assert len(set().union(*held)) > 4, "several nodes rebuild it"
    assert len(zones) == 1 or all(len({members[place][0] for place in replicas}) == 3 for replicas in sets)
