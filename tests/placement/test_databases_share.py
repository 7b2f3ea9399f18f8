"""No node leads or holds more than one database above its share."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from respkv import formats
from respkv.placement import next_ring
from respkv.placement.claim import Candidate, find_shares
from respkv.placement.next_ring import first_ring
from respkv.placement.planning import wanted_counts
from respkv.placement.ring import BOTH, Member
from respkv.repair.rebalancing.ring_changes import next_sets


def planned(ring):
    steps = next_sets(ring, wanted_counts(ring.members, 3), SimpleNamespace(now=0.0))
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


@pytest.mark.slow
@pytest.mark.parametrize("zones", [1, 2, 3])
def test_databases_stay_even_while_nodes_join_and_leave(zones):
    for seed in range(25):
        rng = random.Random(seed)
        members = [Member(f"{number:040x}", f"z{rng.randrange(zones)}") for number in range(20)]
        founders = members[: rng.randint(3, 9)]
        ring = first_ring(founders, ring_size=16, format_in_use=formats.DATABASES.format, is_distributed=bool(seed % 2))
        for _ in range(8):
            nodes = {place: Candidate(each.zone, 1) for place, each in enumerate(ring.members) if each.weight}
            sets = ring.sets[ring.size :]
            held, led = Counter(place for each in sets for place in each), Counter(each[0] for each in sets)
            for place, share in find_shares(nodes, replica_count=3, partition_count=len(sets)).items():
                assert held[place] <= share + 1, seed
                assert led[place] <= share / 3 + 1, seed
            if len(nodes) == 9 or (len(nodes) > 3 and rng.random() < 0.5):
                ring = next_ring.with_weights(ring, {ring.members[rng.choice(list(nodes))].node: 0})
            else:
                ring = next_ring.with_members(ring, [*ring.members, members[len(ring.members)]])
            ring = next_ring.at_stage(next_ring.moving_to(ring, planned(ring)), BOTH + 1)
