"""Shards stay whole and evenly placed through any series of changes of the ring."""

from __future__ import annotations

import random
from collections import Counter
from math import ceil, floor

import msgspec
import pytest

from respkv import formats
from respkv.placement import next_ring
from respkv.placement.claim import MOST
from respkv.placement.decoding import decode_ring
from respkv.placement.next_ring import first_ring
from respkv.placement.planning import has_wanted_counts, next_counts, plan_sets, wanted_counts
from respkv.placement.ring import BOTH, Member


def member(number, *, region="eu", zones=0, since=0):
    return Member(f"{number:040x}", zone=f"z{number % zones}" if zones else "", region=region, since=since)


def founded(members, *, shards, copies=3, machines=None):
    machines = machines or {}
    ring = first_ring(members, ring_size=64, replica_count=copies, format_in_use=formats.NEWEST, machines=machines)
    return next_ring.with_consistency(ring, [0], db0_shards=shards, machines=machines)


def moving(ring, copies=3, machines=None):
    steps = plan_sets(ring, next_counts(ring, copies), machines or {})
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return checked(next_ring.moving_to(ring, end.value))


def at_rest(ring, copies=3, machines=None):
    while ring.is_due or not has_wanted_counts(ring, copies):
        ring = moving(ring, copies, machines)
        ring = checked(next_ring.at_stage(checked(next_ring.at_stage(ring, BOTH)), BOTH + 1)) if ring.stage else ring
    return ring


def checked(ring):
    """Decoding refuses a shard whose partitions have different replicas, or these in another order."""
    assert decode_ring.__wrapped__(ring.encoded) == ring
    for partitions in ring.deciding.values():
        assert len({ring.placements[partition] for partition in partitions}) == 1
    for region in ring.regions if ring.has_regions and ring.shards else ():
        regional, inside = ring.regional(region), ring.members_in(region)
        assert regional.replica_count == max(len(ring.within(region, each)) for each in ring.sets[: ring.size])
        assert {node for node, count in regional.owned_counts.items() if count} <= inside
    return ring


def shard_sets(ring):
    return ring.sets[: ring.size : ring.shard_width]


def assert_even(ring, copies):
    for region, count in wanted_counts(ring.members, copies).items():
        sets = [ring.within(region, each) for each in shard_sets(ring)]
        staying = [place for place, each in enumerate(ring.members) if each.weight and each.region == region]
        held, led = Counter(place for each in sets for place in each), Counter(each[0] for each in sets)
        assert set(map(len, sets)) == {count}
        assert held.keys() <= set(staying)
        share = len(sets) * count / len(staying)
        assert all(floor(share) <= held[place] <= max(ceil(share), round(MOST * share)) for place in staying)
        assert max(led.values()) <= ceil(len(sets) / len(staying))


def changed(ring, rng):
    """Return the ring after something that an operator does."""
    staying = [each.node for each in ring.members if each.weight]
    regions = sorted({each.region for each in ring.members if each.weight})
    newcomer = member(len(ring.members), region=rng.choice(regions), since=ring.epoch + 1)
    lost, action = rng.choice(staying), rng.choice(["join", "region", "switch", "count", "leave", "replace", "recover"])
    if action in {"switch", "count"}:
        return next_ring.with_consistency(ring, [0] if action == "switch" else [], db0_shards=2 ** rng.randrange(7))
    if action == "region" and len(regions) > 1 and rng.random() < 0.5:
        return next_ring.with_weights(ring, dict.fromkeys(ring.members_in(rng.choice(regions)), 0))
    if action == "region" and len(regions) < 4:
        newcomer = msgspec.structs.replace(newcomer, region=f"r{ring.epoch}")
    if action in {"join", "region", "replace"} or len(staying) == 1:
        ring = next_ring.with_members(ring, [*ring.members, newcomer])
        return next_ring.with_weights(ring, {lost: 0}) if action == "replace" else ring
    return next_ring.with_weights(ring, {lost: 0}) if action == "leave" else next_ring.without(ring, {lost})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_shards_stay_whole_and_even_through_any_changes(seed):
    rng, copies = random.Random(seed), 3
    ring = founded([member(number) for number in range(rng.randint(1, 7))], shards=2 ** rng.randrange(7))
    for _ in range(12):
        ring = checked(changed(ring, rng))
        copies = rng.randint(1, 4) if rng.random() < 0.2 else copies
        if ring.is_due and rng.random() < 0.3:
            ring = moving(ring, copies)
            holders = sorted(ring.voters)
            is_lost = len(holders) > 1 and rng.random() < 0.5
            ring = checked(next_ring.without(ring, {rng.choice(holders)}) if is_lost else next_ring.unmoved(ring))
            # After a cancelled change, an operator rebalances.
            ring = next_ring.with_weights(ring, {})
        ring = at_rest(ring, copies)
        if ring.shards:
            assert_even(ring, copies)


@pytest.mark.parametrize("shards", [1, 4, 16, 64])
def test_the_replicas_of_a_shard_are_in_different_zones_and_on_different_machines(shards):
    zoned = founded([member(number, zones=3) for number in range(6)], shards=shards)
    grown = at_rest(next_ring.with_members(zoned, [*zoned.members, member(6, zones=3)]))
    for ring in (zoned, grown):
        assert all(len({ring.members[place].zone for place in each}) == 3 for each in shard_sets(ring))
    machines = {member(number).node: f"m{number // 2}" for number in range(7)}
    paired = founded([member(number) for number in range(6)], shards=shards, machines=machines)
    grown = at_rest(next_ring.with_members(paired, [*paired.members, member(6)]), machines=machines)
    for ring in (paired, grown):
        assert all(len({machines[node] for node in ring.names(each)}) == 3 for each in shard_sets(ring))


@pytest.mark.parametrize(("shards", "nodes"), [(4, 4), (4, 6), (8, 5), (16, 6), (16, 16), (64, 9)])
def test_a_join_or_a_leave_copies_at_most_one_shard_more_than_it_has_to(shards, nodes):
    def copied(before, after):
        return sum(len({*new} - {*old}) for old, new in zip(shard_sets(before), shard_sets(after), strict=True))

    ring = founded([member(number) for number in range(nodes)], shards=shards)
    grown = at_rest(next_ring.with_members(ring, [*ring.members, member(nodes)]))
    assert 0 < copied(ring, grown) <= sum(nodes in each for each in shard_sets(grown)) + 1
    shrunk = at_rest(next_ring.with_weights(ring, {ring.members[0].node: 0}))
    assert 0 < copied(ring, shrunk) <= sum(0 in each for each in shard_sets(ring)) + 1


def test_members_for_which_there_is_nothing_to_hold_are_not_joining_and_survive_a_cancel():
    ring = founded([member(number) for number in range(20)], shards=1, copies=1)
    founders = set(ring.places)
    assert ring.holders < ring.settled == founders
    joined = next_ring.with_members(ring, [*ring.members, member(20, since=ring.epoch + 1)])
    assert joined.settled == founders
    assert {each.node for each in next_ring.unmoved(joined).members if each.weight} == founders
    assert at_rest(joined, copies=1).settled == set(joined.places)


def test_a_ring_with_a_divided_shard_is_refused():
    ring = founded([member(number) for number in range(3)], shards=4)
    divided = msgspec.structs.replace(ring, sets=(ring.sets[0][::-1], *ring.sets[1:]))
    with pytest.raises(msgspec.ValidationError, match="different replicas"):
        decode_ring(divided.encoded)
