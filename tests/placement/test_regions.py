"""Each region is planned alone, and sees only its own part of the ring."""

from __future__ import annotations

import msgspec
import pytest

from respkv import formats
from respkv.placement import next_ring
from respkv.placement.decoding import decode_ring
from respkv.placement.next_ring import first_ring
from respkv.placement.planning import copies_problem, has_wanted_counts, next_counts, plan_sets
from respkv.placement.ring import BOTH, Member


def members(**counts):
    names = [(region, index) for region, count in counts.items() for index in range(count)]
    return [Member(f"{region}{index}".encode().hex().ljust(40, "0"), region=region) for region, index in names]


def ring_of(**counts):
    return first_ring(members(**counts), ring_size=64, format_in_use=formats.REGIONS.format)


def moving(ring):
    steps = plan_sets(ring, next_counts(ring, 3))
    with pytest.raises(StopIteration) as end:  # noqa: PT012
        while True:
            next(steps)
    return next_ring.moving_to(ring, end.value.value)


def test_each_region_holds_its_own_copies():
    ring = ring_of(eu=5, us=3, asia=1)
    assert has_wanted_counts(ring, 3)
    for region, count in {"eu": 3, "us": 3, "asia": 1}.items():
        regional, inside = ring.regional(region), ring.members_in(region)
        assert set(map(len, regional.sets)) == {count} == {regional.replica_count}
        assert all(set(regional.preference_list(partition)) == inside for partition in ring.partitions)
    assert decode_ring(ring.encoded) == ring


def test_a_linearizable_database_keeps_all_its_copies():
    ring = next_ring.with_consistency(ring_of(eu=3, us=1), [2])
    regional = ring.regional("us")
    assert len(regional.placements[ring.layout.first(2)].stored) == 4
    assert len(regional.placements[ring.layout.first(1)].stored) == regional.replica_count == 1


def test_a_new_region_gets_one_copy_and_then_the_others():
    alone = ring_of(eu=3)
    first = moving(next_ring.with_members(alone, [*alone.members, *members(us=3)]))
    assert not first.regional("eu").moves
    for ring in (first, next_ring.at_stage(first, BOTH)):
        assert {(len(each.counting), len(each.stored)) for each in ring.regional("us").placements_of_sets} == {(0, 1)}
    copied = next_ring.at_stage(first, BOTH + 1)
    assert not has_wanted_counts(copied, 3)
    done = next_ring.at_stage(moving(copied), BOTH + 1)
    assert has_wanted_counts(done, 3)
    assert done.regional("eu").sets == alone.sets


def test_a_region_that_leaves_keeps_its_replicas_to_the_end():
    ring = ring_of(eu=3, us=3)
    leaving = next_ring.at_stage(moving(next_ring.with_weights(ring, dict.fromkeys(ring.members_in("us"), 0))), BOTH)
    assert leaving.regional("us").placements == ring.regional("us").placements
    assert next_ring.at_stage(leaving, BOTH + 1).holders == ring.members_in("eu")


def test_more_than_sixteen_copies_are_refused():
    assert not copies_problem(members(a=4, b=4, c=4, d=4), 4)
    assert "17 copies" in copies_problem(members(a=4, b=4, c=4, d=4, e=1), 4)


def test_regions_need_their_format():
    ring = msgspec.structs.replace(ring_of(eu=1), format=formats.DATABASES.format)
    with pytest.raises(msgspec.ValidationError, match="format 4 with regions"):
        decode_ring(ring.encoded)
