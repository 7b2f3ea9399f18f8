"""Decide which nodes hold which partitions. Pure.

Each partition has a replica set: the nodes that hold a copy of it. These are the aims, the most important one first:

1. Zones: a zone holds as few replicas of a partition as possible, so that losing a zone loses few copies.
2. Machines: the same for each machine, unless a node would then hold more than `OVERLOAD_MAX` times its share. An
   operator has asked for zones, but machines are found by themselves, and must not fill a lone node with all the data.
3. Balance: each node holds replicas in proportion to its weight.
4. Few moves: as few replicas as possible move, because each move copies data.
5. Runs: neighbouring partitions have the same replicas, so that the map of slots is short (see `runs`).

`first_sets` divides the partitions of a new ring. `Plan` finds the next replica sets after nodes have come or gone. It
moves one replica at a time. Each node has bounds for the number of its replicas. While a node is outside its bounds, a
replica moves from a node that has too many, or can spare one, to a node that has room. If zones or machines rule out
the direct way, other nodes pass replicas on between the two.

Places without a node belong to an imaginary node that may not hold anything.
"""

from __future__ import annotations

import math
import random
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from respkv.placement.runs import SMALL_RING, Runs

VACANT = -1
"""The imaginary node that holds the places without a node."""
BATCH_SHARE = 8
PARTITIONS_PER_STEP = 64
MOST, LEAST = 1.05, 0.9
"""Members may hold a little more or less than their share, which saves moves."""
OVERLOAD_MAX = 1.5
"""Keeping machines apart may raise the share of a node by this factor. Machines with 2, 1 and 1 nodes need 4/3."""
SETS_PER_MEMBER = 2
"""In the first ring of a large cluster."""
SMALL_CLUSTER = 6
"""Up to this many members, the first ring has a run for each owner and each node that could replace it."""
OWNED_RATIO_MAX = 1.02
"""A run is only split to even out two owners if one owns more than this many times as much as the other."""


class Candidate(NamedTuple):
    """A node that partitions can be given to. Nodes are numbered by their place in a list."""

    zone: str
    weight: int
    machine: str = ""

    @property
    def site(self) -> Site:
        return self.zone, self.machine


Site = tuple[str, str]
"""A zone and a machine. If the nodes of a machine name several zones, it counts as one machine in each."""
Sets = Sequence[tuple[int, ...]]


def find_zone_limit(nodes: Sequence[Candidate], replica_count: int) -> int:
    """Return how many replicas of a partition a zone may hold: the smallest number with which all fit."""
    zone_sizes = Counter(node.zone for node in nodes)
    for limit in range(1, replica_count):
        if sum(min(limit, size) for size in zone_sizes.values()) >= replica_count:
            return limit
    return replica_count


def find_machine_limit(nodes: Sequence[Candidate], replica_count: int) -> int:
    """Return how many replicas of a partition a machine may hold, or 0 if machines add nothing to the zones.

    It is the smallest number with which all replicas fit and no node is overloaded.
    """
    sizes = Counter(node.site for node in nodes)
    if len(sizes) == len({node.zone for node in nodes}):
        return 0
    numbered, scale = dict(enumerate(nodes)), 1 << 14
    even = _shares(numbered, replica_count, scale, machine_limit=0)
    for limit in range(1, min(find_zone_limit(nodes, replica_count), max(sizes.values()))):
        shares = _shares(numbered, replica_count, scale, machine_limit=limit)
        if shares and all(round(shares[place] / even[place], 3) <= OVERLOAD_MAX for place in shares):
            return limit
    return 0


def find_shares(nodes: Mapping[int, Candidate], *, replica_count: int, partition_count: int) -> dict[int, float]:
    """Return how many replicas each node should hold. They are divided among zones, then machines, then nodes."""
    limit = find_machine_limit(list(nodes.values()), replica_count)
    return _shares(nodes, replica_count, partition_count, machine_limit=limit)


def _shares(
    nodes: Mapping[int, Candidate], replica_count: int, partition_count: int, *, machine_limit: int
) -> dict[int, float]:
    """Return the shares under a limit for each machine, or nothing if the replicas do not fit. 0 is no limit."""
    zone_limit = find_zone_limit(list(nodes.values()), replica_count)
    zones: dict[str, dict[str, dict[int, int]]] = {}  # The weights of the nodes, by zone and machine.
    for place, node in nodes.items():
        zones.setdefault(node.zone, {}).setdefault(node.machine if machine_limit else "", {})[place] = node.weight
    limits = {
        zone: {name: min(machine_limit or zone_limit, len(each)) * partition_count for name, each in machines.items()}
        for zone, machines in zones.items()
    }
    zone_limits = {zone: min(zone_limit * partition_count, sum(limits[zone].values())) for zone in zones}
    if machine_limit and sum(zone_limits.values()) < replica_count * partition_count:
        return {}
    weights = {zone: {name: sum(each.values()) for name, each in machines.items()} for zone, machines in zones.items()}
    zone_weights = {zone: sum(weights[zone].values()) for zone in zones}
    shares: dict[int, float] = {}
    for zone, zone_share in _divide(replica_count * partition_count, zone_weights, zone_limits).items():
        for name, share in _divide(zone_share, weights[zone], limits[zone]).items():
            shares |= _divide(share, zones[zone][name], dict.fromkeys(zones[zone][name], partition_count))
    return shares


def _divide[T](amount: float, weights: Mapping[T, int], limits: Mapping[T, int]) -> dict[T, float]:
    """Divide an amount by weight. Those who would exceed their limit get the limit, and the others divide the rest."""
    shares: dict[T, float] = {}
    while True:
        others = [name for name in weights if name not in shares]
        rest = amount - sum(shares.values())
        total_weight = sum(weights[name] for name in others)
        # Rounding keeps a share of 96 from becoming 95.9999999, which would later count as 95.
        proposed = {name: round(rest * weights[name] / total_weight, 6) for name in others}
        limited: dict[T, float] = {name: limits[name] for name in others if proposed[name] > limits[name]}
        if not limited:
            return shares | proposed
        shares |= limited


class Plan:
    """The next replica sets while they are being worked out."""

    def __init__(
        self,
        sets: Sets,
        members: Sequence[Candidate],
        *,
        replica_count: int,
        rng: random.Random,
        mends: bool = True,
        in_runs: bool = False,
        is_exact: bool = False,
    ) -> None:
        """`sets` are the present replica sets. Members of weight 0 hold nothing afterwards.

        Without `mends`, no replica moves only because its machine has too many, but none is added to such a machine.
        With `in_runs`, aim 5 counts. With `is_exact`, every node gets its whole share, as only new ones otherwise do.
        """
        nodes = {place: member for place, member in enumerate(members) if member.weight}
        self._rng = rng
        self._present = sets
        self._replica_count = min(replica_count, len(nodes))
        self._zone_of = {place: node.zone for place, node in nodes.items()}
        self._zone_limit = find_zone_limit(list(nodes.values()), self._replica_count)
        self._mends = mends
        self._site_of = {place: node.site for place, node in nodes.items()}
        self._machine_limit = find_machine_limit(list(nodes.values()), self._replica_count)
        self._shares = find_shares(nodes, replica_count=self._replica_count, partition_count=len(sets))
        holders = set() if is_exact else set().union(*set(sets))
        self._most = {VACANT: 0}
        self._least = {VACANT: 0}
        # A ring that is not mended may also keep the shares that it had without regard to machines.
        also = self._shares if mends else _shares(nodes, self._replica_count, len(sets), machine_limit=0)
        for place, share in self._shares.items():
            low, high = sorted((share, also[place]))
            self._most[place] = max(math.ceil(high), round(MOST * high))
            self._least[place] = round(LEAST * low) if place in holders else math.floor(low)
        self._sets: list[list[int]] = []
        self._runs = Runs(self._sets) if in_runs else None
        self._held: dict[int, set[int]] = {place: set() for place in self._most}
        """The partitions of each node."""
        self._held_before: dict[int, set[int]] = {place: set() for place in self._most}
        self._full: dict[str, set[int]] = {node.zone: set() for node in nodes.values()}
        """The partitions of which each zone holds as many replicas as it may."""
        self._full_sites: dict[Site, set[int]] = {node.site: set() for node in nodes.values()}
        """The partitions of which each machine holds as many replicas as it may."""

    def steps(self) -> Iterator[None]:
        """Move replicas until all nodes are within their bounds.

        Each step takes less than half a millisecond in small clusters.
        """
        for partition, replicas in enumerate(self._present):
            if partition % PARTITIONS_PER_STEP == 0:
                yield
            self._begin(partition, [place for place in replicas if place in self._shares])
        if self._runs:
            for partition in range(len(self._sets)):
                if partition % PARTITIONS_PER_STEP == 0:
                    yield
                self._runs.look_at(partition)
        while chain := self._next_chain():
            yield
            count = self._surplus(*chain) if len(chain) == 2 else 1
            for giver, taker in pairwise(chain):
                best = self._best_spread(self._cheapest(giver, taker)[1], giver, taker)
                for partition in self._choose(best, count, giver, taker):
                    self._replace(partition, giver, taker)
        yield from self._spread_owners_in_runs(self._runs) if self._runs else self._spread_owners()

    def result(self) -> tuple[tuple[int, ...], ...]:
        """Return the replica sets after all steps."""
        return tuple(map(tuple, self._sets))

    def complete(self) -> tuple[tuple[int, ...], ...]:
        for _ in self.steps():
            pass
        return self.result()

    def _begin(self, partition: int, replicas: list[int]) -> None:
        """Take in a partition with those of its replicas that can stay.

        Vacate a place where a machine, a zone or the partition has too many.
        """
        for place in replicas:
            self._held[place].add(partition)
            self._held_before[place].add(partition)
        while excess := self._excess(replicas):
            fullest = max(self._dropped_before(partition, excess) or excess, key=self._fullness)
            replicas.remove(fullest)
            self._held[fullest].remove(partition)
        if len(replicas) < self._replica_count:
            self._held[VACANT].add(partition)
        self._sets.append(replicas + [VACANT] * (self._replica_count - len(replicas)))
        self._look_at_zones(partition, replicas)
        self._look_at_machines(partition, replicas)

    def _dropped_before(self, partition: int, places: list[int]) -> list[int]:
        """Return the nodes in `places` that have given up the previous partition, if this one should follow it."""
        if not self._runs or partition % max(len(self._present) // SMALL_RING, 1) == 0:
            return []
        return [each for each in places if each in self._present[partition - 1] and each not in self._sets[-1]]

    def _choose(self, offers: set[int], count: int, giver: int, taker: int) -> list[int]:
        """Return up to `count` of the offers, which are equally good for all aims but runs."""
        if self._runs:
            return self._runs.choose(offers, count, changed=partial(_replaced, giver=giver, taker=taker), rng=self._rng)
        return self._rng.sample(sorted(offers), min(count, len(offers)))

    def _excess(self, replicas: list[int]) -> list[int]:
        """Return the replicas of which one has to go."""
        if self._mends and self._machine_limit:
            sites = [self._site_of[place] for place in replicas]
            if sharing := [place for place in replicas if sites.count(self._site_of[place]) > self._machine_limit]:
                return sharing
        zones = [self._zone_of[place] for place in replicas]
        if len(set(zones)) == len(zones) <= self._replica_count:
            return []
        crowded = [place for place, zone in zip(replicas, zones, strict=True) if zones.count(zone) > self._zone_limit]
        return crowded or (replicas if len(replicas) > self._replica_count else [])

    def _surplus(self, giver: int, taker: int) -> int:
        """Return how many partitions to hand over at once: not all, so that other givers have their turn."""
        if self._runs and giver == VACANT and not self._held_before[taker]:
            # New nodes that took turns would cut each other's runs short.
            return max(math.floor(self._shares[taker]) - len(self._held[taker]), 1)
        spare = len(self._held[giver]) - self._least[giver]
        room = self._most[taker] - len(self._held[taker])
        return max(min(spare, room) // BATCH_SHARE, 1)

    def _next_chain(self) -> list[int]:
        """Return a chain that starts at a node with too many replicas, or else one that ends at a node with too few."""
        counts = {place: len(partitions) for place, partitions in self._held.items()}
        too_many = [place for place in counts if counts[place] > self._most[place]]
        with_room = [place for place in counts if counts[place] < self._most[place]]
        can_spare = [place for place in counts if counts[place] > self._least[place]]
        too_few = [place for place in counts if counts[place] < self._least[place]]
        return self._find_chain(too_many, with_room) or self._find_chain(can_spare, too_few)

    def _find_chain(self, givers: list[int], takers: list[int]) -> list[int]:
        """Return a chain of nodes from a giver to a taker, or an empty list if there is none.

        In the chain [a, b, c], a hands one partition to b, and b hands another one to c. Nearly all chains have two
        nodes.
        """
        emptiest_first = sorted(takers, key=self._fullness)
        for giver in sorted(givers, key=self._fullness, reverse=True):
            for taker in emptiest_first:
                if self._offers(giver, taker):
                    return [giver, taker]
        return self._find_cheapest_chain(givers, takers)

    def _find_cheapest_chain(self, givers: list[int], takers: list[int]) -> list[int]:
        """Return the chain that adds the fewest copies, and the shortest one of these (Bellman-Ford)."""
        if not takers:
            return []
        best = {place: (0, 1, [place]) for place in givers}  # How to reach each node: copies, length and chain.
        queue = deque(givers)
        while queue:
            giver = queue.popleft()
            copies, length, chain = best[giver]
            for taker in [place for place in self._shares if place not in chain]:
                more_copies, offers = self._cheapest(giver, taker)
                if offers:
                    found = (copies + more_copies, length + 1, [*chain, taker])
                    if taker not in best or found < best[taker]:
                        best[taker] = found
                        queue.append(taker)
        reached = [best[place] for place in takers if place in best]
        return min(reached)[2] if reached else []

    def _offers(self, giver: int, taker: int) -> set[int]:
        """Return the partitions that one node can hand to another one."""
        offers, zone = self._held[giver] - self._held[taker], self._zone_of[taker]
        if self._machine_limit and self._site_of.get(giver) != self._site_of[taker]:
            offers -= self._full_sites[self._site_of[taker]]
        return offers if self._zone_of.get(giver) == zone else offers - self._full[zone]

    def _best_spread(self, offers: set[int], giver: int, taker: int) -> set[int]:
        """Return the offered partitions whose move leaves the fewest replicas together on a machine."""
        source, target = self._site_of.get(giver), self._site_of[taker]
        if not self._machine_limit or source == target:
            return offers
        by_cost: dict[int, set[int]] = {}
        for partition in offers:
            sites = [self._site_of.get(place) for place in self._sets[partition]]
            by_cost.setdefault(sites.count(target) - sites.count(source), set()).add(partition)
        return by_cost[min(by_cost)] if by_cost else offers

    def _cheapest(self, giver: int, taker: int) -> tuple[int, set[int]]:
        """Return the fewest copies that handing over a partition adds, and the partitions for which this is so.

        The taker needs a copy unless it held the partition before. The giver saves a copy if it did not hold it before.
        """
        offers, givers, takers = self._offers(giver, taker), self._held_before[giver], self._held_before[taker]
        if saving := offers & (takers - givers):
            return -1, saving
        if free := offers - (givers - takers):
            return 0, free
        return 1, offers

    def _replace(self, partition: int, giver: int, taker: int) -> None:
        """Put one node in the place of another one."""
        replicas = self._sets[partition] = _replaced(self._sets[partition], giver, taker)
        if self._runs:
            self._runs.note_change(partition)
        self._held[taker].add(partition)
        if giver not in replicas:  # A replica set can have several vacant places.
            self._held[giver].remove(partition)
        self._look_at_zones(partition, [giver, taker])
        self._look_at_machines(partition, [giver, taker])

    def _look_at_zones(self, partition: int, places: list[int]) -> None:
        """Note whether the zones of some nodes can hold one more replica of a partition."""
        if self._zone_limit < self._replica_count:
            zones = [self._zone_of.get(place) for place in self._sets[partition]]
            for zone in {self._zone_of[place] for place in places if place in self._zone_of}:
                if zones.count(zone) >= self._zone_limit:
                    self._full[zone].add(partition)
                else:
                    self._full[zone].discard(partition)

    def _look_at_machines(self, partition: int, places: list[int]) -> None:
        """Note whether the machines of some nodes can hold one more replica of a partition."""
        if self._machine_limit:
            sites = [self._site_of.get(place) for place in self._sets[partition]]
            for site in {self._site_of[place] for place in places if place in self._site_of}:
                if sites.count(site) >= self._machine_limit:
                    self._full_sites[site].add(partition)
                else:
                    self._full_sites[site].discard(partition)

    def _fullness(self, place: int) -> float:
        """Return what a node holds, divided by its share."""
        return math.inf if place == VACANT else len(self._held[place]) / self._shares[place]

    def _spread_owners(self) -> Iterator[None]:
        """Reorder the replica sets until nodes own partitions in proportion to their shares. This copies no data."""
        owned = Counter(replicas[0] for replicas in self._sets)
        changed = True
        while changed:
            changed = False
            for partition, replicas in enumerate(self._sets):
                if partition % PARTITIONS_PER_STEP == 0:
                    yield
                owner = replicas[0]
                other = min(replicas, key=lambda place: (owned[place] + 1) / self._shares[place])
                if (owned[other] + 1) / self._shares[other] < owned[owner] / self._shares[owner]:
                    replicas.remove(other)
                    replicas.insert(0, other)
                    owned[other] += 1
                    owned[owner] -= 1
                    changed = True

    def _spread_owners_in_runs(self, runs: Runs) -> Iterator[None]:
        """Like `_spread_owners`, but shift the ends of runs, and split a run only when that no longer helps."""
        owned, shares = Counter(replicas[0] for replicas in self._sets), self._shares
        # The owners are more even after a handover if the owner's `load` is above the taker's `next_load`.
        load: dict[int, float] = {}
        next_load: dict[int, float] = {}

        def add(place: int, count: int) -> None:
            owned[place] += count
            load[place], next_load[place] = owned[place] / shares[place], (owned[place] + 1) / shares[place]

        for place in set().union(*self._sets):
            add(place, 0)

        def hand_over(end: int, replicas: list[int]) -> None:
            for partition in runs.starting_at(end):
                if load[self._sets[partition][0]] / next_load[replicas[0]] <= 1:
                    return
                add(self._sets[partition][0], -1)
                add(replicas[0], 1)
                self._sets[partition] = replicas
                runs.note_change(partition)

        while True:
            splits, has_shifted = list[tuple[float, int, list[int]]](), False
            for number, end in enumerate(sorted(runs.ends)):
                if number % PARTITIONS_PER_STEP == 0:
                    yield
                owner, *takers = self._sets[end]
                for taker in takers:
                    if (gain := load[owner] / next_load[taker]) > 1:
                        replicas, added = runs.with_owner(taker, end)
                        if added <= 0:
                            hand_over(end, replicas)
                            has_shifted = True
                            break
                        splits.append((gain, end, replicas))
            if not has_shifted:
                if not splits or max(splits)[0] <= OWNED_RATIO_MAX:
                    return
                hand_over(*max(splits)[1:])


def _replaced(replicas: list[int], giver: int, taker: int) -> list[int]:
    at = replicas.index(giver)
    return [*replicas[:at], taker, *replicas[at + 1 :]]


def first_sets(nodes: Sequence[Candidate], *, ring_size: int, replica_count: int) -> tuple[tuple[int, ...], ...]:
    """Divide the partitions of a new ring among its members.

    Each partition goes to the nodes that have the smallest part of their share so far. That is fast, and `Plan`
    corrects the rest.
    """
    replica_count = min(replica_count, len(nodes))
    zone_limit = find_zone_limit(nodes, replica_count)
    machine_limit = find_machine_limit(nodes, replica_count) or zone_limit
    sites = [node.site for node in nodes]
    shares = find_shares(dict(enumerate(nodes)), replica_count=replica_count, partition_count=ring_size)
    rng = random.Random(len(nodes))
    held = dict.fromkeys(shares, 0.0)
    owed = _owed_to_machines(shares, sites, ring_size) if 1 < machine_limit < zone_limit else {}
    sets = []
    empty_zones, empty_sites = {node.zone: zone_limit for node in nodes}, dict.fromkeys(sites, machine_limit)
    for _ in range(ring_size):
        emptiest_first = sorted(shares, key=lambda place: (held[place], rng.random()))
        room, site_room = empty_zones.copy(), empty_sites.copy()
        chosen: list[int] = []
        for place in _owed_first(emptiest_first, sites, owed):
            zone = nodes[place].zone
            if room[zone] and site_room[sites[place]]:
                room[zone] -= 1
                site_room[sites[place]] -= 1
                chosen.append(place)
                held[place] += 1 / shares[place]
                if len(chosen) == replica_count:
                    break
        sets.append(tuple(chosen))
    return Plan(sets, nodes, replica_count=replica_count, rng=rng).complete()


def _owed_to_machines(shares: Mapping[int, float], sites: Sequence[Site], ring_size: int) -> dict[Site, int]:
    """Return how many replicas of every partition each machine should hold, so that few partitions have more there."""
    totals = dict.fromkeys(sites, 0.0)
    for place, share in shares.items():
        totals[sites[place]] += share
    return {site: math.floor(round(total / ring_size, 3)) for site, total in totals.items()}


def _owed_first(places: list[int], sites: Sequence[Site], owed: Mapping[Site, int]) -> list[int]:
    """Move the first nodes of each machine to the front, as many as it is owed replicas."""
    if not owed:
        return places
    left, front, back = dict(owed), list[int](), list[int]()
    for place in places:
        left[sites[place]] -= 1
        (front if left[sites[place]] >= 0 else back).append(place)
    return front + back


def few_first_sets(members: Sequence[Candidate], *, ring_size: int, replica_count: int) -> tuple[tuple[int, ...], ...]:
    """Like `first_sets`, but repeat a few replica sets if the members allow many.

    Requests are batched by replica set, so a pipeline is cheaper with few of them. Each node still shares data with
    several others, which rebuild it together.
    """
    count = SETS_PER_MEMBER * len(members)
    if 2 * count >= min(math.comb(len(members), min(replica_count, len(members))), ring_size):
        return first_sets(members, ring_size=ring_size, replica_count=replica_count)
    few = first_sets(members, ring_size=count, replica_count=replica_count)
    sets = [few[partition % count] for partition in range(ring_size)]
    return Plan(sets, members, replica_count=replica_count, rng=random.Random(count)).complete()


def first_runs(members: Sequence[Candidate], *, ring_size: int, replica_count: int) -> tuple[tuple[int, ...], ...]:
    """Like `few_first_sets`, but give each replica set one run of partitions, and put those of an owner together."""
    is_small = len(members) <= SMALL_CLUSTER
    each = max(len(members) - 1, 1) if is_small else SETS_PER_MEMBER
    count = min(each * len(members), ring_size)
    few = first_sets(members, ring_size=count, replica_count=replica_count)
    ordered = sorted(_with_even_successors(with_even_owners(few, members)))
    sets = [ordered[partition * count // ring_size] for partition in range(ring_size)]
    rng = random.Random(count)
    return Plan(sets, members, replica_count=replica_count, rng=rng, in_runs=True, is_exact=is_small).complete()


def _with_even_successors(sets: Sets) -> Iterator[tuple[int, ...]]:
    """Reorder replica sets so that different nodes come second in those of an owner. They lead when it is down."""
    seen: Counter[tuple[int, ...]] = Counter()
    for owner, *others in sets:
        replicas = (owner, *(place for _, place in sorted((seen[owner, place], place) for place in others)))
        seen[replicas[:2]] += 1
        yield replicas


def with_even_owners(sets: Sets, members: Sequence[Candidate]) -> tuple[tuple[int, ...], ...]:
    """Reorder a few replica sets so that no node owns more than its share, rounded up. This copies no data.

    `Plan` only lets an owner give way to a node that owns less. With few sets that is not enough: the node with room
    may share no set with the one that owns too many, so others have to pass sets on.
    """
    nodes = {place: member for place, member in enumerate(members) if member.weight}
    count = len(sets[0])
    shares = find_shares(nodes, replica_count=count, partition_count=len(sets))
    room = {place: math.ceil(round(share / count, 3)) for place, share in shares.items()}
    found = list(sets)
    for replicas in found:
        room[replicas[0]] -= 1
    for place in sorted(room):
        while room[place] < 0 and (chain := _owners_chain(found, place, room)):
            for number, taker in chain:
                room[found[number][0]] += 1
                room[taker] -= 1
                found[number] = (taker, *(other for other in found[number] if other != taker))
    return tuple(found)


def _owners_chain(sets: Sets, giver: int, room: Mapping[int, int]) -> list[tuple[int, int]]:
    """Return the fewest sets, each with its next owner, that pass one from a giver to a node with room."""
    chains: dict[int, list[tuple[int, int]]] = {giver: []}
    queue = deque([giver])
    while queue:
        owner = queue.popleft()
        if room[owner] > 0:
            return chains[owner]
        for number, replicas in enumerate(sets):
            for taker in replicas[1:] if replicas[0] == owner else ():
                if taker not in chains:
                    chains[taker] = [*chains[owner], (number, taker)]
                    queue.append(taker)
    return []


def in_turns(sets: Sets) -> tuple[tuple[int, ...], ...]:
    """Reorder new replica sets so that their owners take turns. Programs use the first few databases."""
    seen: Counter[int] = Counter()
    turns = []
    for replicas in sets:
        turns.append((seen[replicas[0]], replicas))
        seen[replicas[0]] += 1
    return tuple(replicas for _, replicas in sorted(turns))
