"""The ring: its members, and which of them hold copies of each partition.

The partitions never change, only the nodes that hold them (Dynamo section 6.2, strategy 3). A ring is a value. Every
change makes a new ring with the next epoch (see `next_ring`), and a majority of the nodes that hold partitions has to
choose it (see `cluster.ring_paxos`).

A partition moves from its present replica set to the next one in stages. Each stage is an epoch of its own:

    COPY   Writes go to both sets. Only the present one counts for quorums, while the new replicas copy the data.
    BOTH   Reads and writes need a quorum of both sets, while the new replicas compare their data with the present ones.

After that, the next set is the only one.

A single-leader database has one replica set for all its partitions (see `layout`). These sets follow those of the
distributed partitions, and move in the same stages.

While the distributed database is linearizable, its partitions form equal runs: the shards. Rule: all partitions of a
shard have the same replicas in the same order, and move together. Its hidden partition follows its first partition.

With several regions, a replica set has the replicas of all of them, those of the oldest region first. Reads and writes
use only the part in their own region: see `Ring.regional`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cache, cached_property
from itertools import islice
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from respkv import formats
from respkv.databases import DATABASES, SHARDS_DEFAULT, is_shard
from respkv.ids import NodeId
from respkv.placement.layout import Layout
from respkv.placement.packing import NOBODY, OPTIONAL_DEFAULTS, PackedMember, pack_rows
from respkv.placement.runs import keeps_runs

RING_SIZE_MIN = 16
RING_SIZE_MAX = 16384
EPOCH_MAX = 2**32 - 1
"""The header of a frame has four bytes for the epoch."""
FALLBACKS_MAX = 16
"""How many further nodes a preference list has. More would only make routes expensive in large clusters."""
OWNERS_MAX = 64
"""How many partitions' owners are searched for fallbacks. That nearly always finds `FALLBACKS_MAX` nodes, or all."""
STRIDE_SHARE = 0.382
"""Steps of this part of the ring, the golden section, visit all its parts evenly."""
COPY, BOTH = 1, 2
_STAGE_NEWS = {0: "no data moves any more", COPY: "data is copied", BOTH: "new copies are compared"}
DEFAULT_REGION = "default"
NO_GROUP = -1

ReplicaSet = tuple[int, ...]
"""Places in the list of members. The first node is the owner."""
Machines = Mapping[NodeId, str]
"""The machine of each node for which it is known."""
NO_MACHINES: Machines = MappingProxyType({})


class Member(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A member of the ring. Its address comes from gossip."""

    node: NodeId
    zone: str = ""
    weight: int = 1
    """Its share of the data compared with others. 0: it gives away what it holds, or has done so."""
    disk: str = ""
    """Identifies the directory with its votes. A node that has lost its directory has forgotten them."""
    since: int = 0
    """The epoch of the ring with which it joined."""
    region: str = DEFAULT_REGION


class Placement(NamedTuple):
    """Where the reads and writes of a partition go. `present`, `counting` and `stored` differ only while it moves."""

    present: tuple[NodeId, ...]
    """The nodes that have all its data."""
    counting: tuple[NodeId, ...]
    """The nodes that count for quorums. Their copies should be equal."""
    stored: tuple[NodeId, ...]
    """The nodes that writes are sent to."""
    sizes: tuple[int, ...]
    """The sizes of the replica sets of which a quorum is needed."""
    dropped: tuple[NodeId, ...] = ()
    """While both sets count: the present replicas that the next set lacks."""


NOWHERE = Placement((), (), (), (0,))
"""The placement of partitions that have no replica set."""


class Ring(msgspec.Struct, frozen=True, dict=True):
    """The members in the order in which they joined, and the replica set of each partition."""

    epoch: int
    """0: this node belongs to no cluster yet. Then there are no replica sets."""
    cluster: bytes
    """Identifies the cluster. Nodes of different clusters do not talk to each other."""
    members: tuple[Member, ...]
    sets: tuple[ReplicaSet, ...]
    """The replica set of each distributed partition, and then of each single-leader database."""
    stage: int = 0
    """The stage of the change in progress: COPY, BOTH, or 0 if there is none."""
    moves: tuple[tuple[int, ReplicaSet], ...] = ()
    """The numbers of the replica sets that move, in order, with the next ones."""
    is_due: bool = False
    """Whether the members have changed since the partitions were last divided among them."""
    format: int = formats.BASE
    """The format of what the members store and send. It never goes down: see `cluster.upgrades`."""
    single_leader_count: int = 0
    """The number of single-leader databases: none before `formats.DATABASES`, then all but database 0, or all."""
    linearizable: tuple[int, ...] = ()
    """The databases whose writes are decided by a majority, in order."""
    db0_shards: int = SHARDS_DEFAULT
    """Into how many shards the distributed database is divided whenever it is linearizable."""
    used_in: str = ""
    """The region of a ring that `regional` has returned. Such a ring is never sent or stored."""

    @property
    def size(self) -> int:
        """The number of distributed partitions."""
        return len(self.sets) - self.single_leader_count

    @property
    def is_distributed(self) -> bool:
        """Whether database 0 is distributed over the ring. The first ring decides this."""
        return self.single_leader_count < DATABASES

    @cached_property
    def layout(self) -> Layout:
        return Layout(self.size)

    @cached_property
    def shards(self) -> int:
        """The number of shards at present. 0 unless database 0 is distributed and linearizable."""
        return self.db0_shards if self.is_distributed and 0 in self.linearizable else 0

    @cached_property
    def shard_width(self) -> int:
        """How many distributed partitions are placed as one."""
        return self.size // self.shards if self.shards else 1

    @cached_property
    def deciding(self) -> Mapping[int, Sequence[int]]:
        """The groups (see `databases`), each with its partitions. The first partition has the group's replica set."""
        layout, width = self.layout, self.shard_width
        found: dict[int, Sequence[int]] = {
            each: layout.single_leader_partitions(each) for each in self.linearizable if each or not self.shards
        }
        for shard in range(self.shards):
            found[DATABASES + shard] = (*range(shard * width, (shard + 1) * width), layout.first(DATABASES + shard))
        return found

    def group_of(self, partition: int) -> int:
        """Return the group of a partition. If the partition is not linearizable, the result is not in `deciding`."""
        layout = self.layout
        if partition < layout.ring_size:
            return DATABASES + partition // self.shard_width if self.shards else NO_GROUP
        if partition >= layout.shards_start:
            return DATABASES + partition - layout.shards_start
        return layout.database(partition)

    def is_linearizable(self, partition: int) -> bool:
        return self.group_of(partition) in self.deciding

    def for_each_partition(self, sets: Sequence[ReplicaSet]) -> tuple[ReplicaSet, ...]:
        """Return the sets of the distributed partitions, given one per shard. Without shards, these are the same."""
        return tuple(replicas for replicas in sets for _ in range(self.shard_width))

    @cached_property
    def partitions(self) -> Sequence[int]:
        """The partitions that have a replica set, in order."""
        with_keys, start = range(self.size + self.single_leader_count * self.layout.width), self.layout.shards_start
        return (*with_keys, *range(start, start + self.shards)) if self.shards else with_keys

    def has_partition(self, partition: int) -> bool:
        """Return whether a number is in `partitions`."""
        return 0 <= partition < self.layout.count and self.placements[partition] is not NOWHERE

    @property
    def single_leader_databases(self) -> list[int]:
        """The single-leader databases, in the order of their replica sets."""
        return [(place + 1) % DATABASES for place in range(self.single_leader_count)]

    def partitions_of_set(self, number: int) -> Sequence[int]:
        """Return the partitions that a replica set places. The first set of a shard also places its hidden one."""
        if self.shards and number < self.size and not number % self.shard_width:
            return number, self.layout.first(self.group_of(number))
        return self.layout.partitions_of_set(number)

    def by_partition[T](self, values: list[T], *, missing: T) -> list[T]:
        """Return a value for each partition of the layout, given one for each replica set."""
        layout, found = self.layout, values[: self.size]
        for value in values[self.size :]:
            found += [value] * layout.width
        if self.shards:
            found += [missing] * (layout.shards_start - len(found)) + values[: self.size : self.shard_width]
        return found + [missing] * (layout.count - len(found))

    def gained_by(self, node: NodeId) -> list[int]:
        """Return the partitions that move to a node."""
        place = self.places.get(node)
        gained = [number for number, following in self.moves if place in following and place not in self.sets[number]]
        return [partition for number in gained for partition in self.partitions_of_set(number)]

    @cached_property
    def replica_count(self) -> int:
        """How many replicas a partition has. After a recovery, some have fewer for a while."""
        return max(map(len, self.distributed_sets if self.has_regions and self.linearizable else self.different_sets))

    @cached_property
    def distributed_sets(self) -> tuple[ReplicaSet, ...]:
        """The replica sets of the distributed partitions. Unlike `sets`, they never leave a regional ring's region."""
        if not (self.used_in and self.shards):
            return self.sets[: self.size]
        return self.for_each_partition(
            [self.within(self.used_in, each) for each in self.sets[: self.size : self.shard_width]]
        )

    @cached_property
    def different_sets(self) -> frozenset[ReplicaSet]:
        """The present replica sets, each once. In small clusters many partitions have equal sets."""
        return frozenset(self.sets)

    @cached_property
    def places(self) -> Mapping[NodeId, int]:
        """The place of each member in `members`."""
        return {member.node: place for place, member in enumerate(self.members)}

    @cached_property
    def transfers(self) -> frozenset[tuple[ReplicaSet, ReplicaSet]]:
        """The present and the next replica set of partitions that move, each pair once."""
        return frozenset((self.sets[partition], following) for partition, following in self.moves)

    @cached_property
    def transfers_by_database(self) -> frozenset[tuple[int, ReplicaSet, ReplicaSet]]:
        """Like `transfers`, with the first partition of the database in front, because each has its own quorums."""
        size, layout = self.size, self.layout
        return frozenset(
            (0 if number < size else layout.partitions_of_set(number).start, self.sets[number], following)
            for number, following in self.moves
        )

    @cached_property
    def newcomers(self) -> frozenset[NodeId]:
        """The nodes that get partitions which they do not hold yet."""
        return self.nodes(
            {place for present, following in self.transfers for place in following if place not in present}
        )

    @cached_property
    def voters(self) -> frozenset[NodeId]:
        """The nodes that choose the next ring: those that hold partitions. Of two nodes, only the older one votes.

        Otherwise neither of the two could ever be replaced.
        """
        holders = sorted(set().union(*self.different_sets))
        return self.nodes(holders[:1] if len(holders) == 2 else holders)

    @cached_property
    def holders(self) -> frozenset[NodeId]:
        """The nodes that hold partitions, or will do so after the present change."""
        return self.nodes(set().union(*self.different_sets, *(following for _, following in self.transfers)))

    @cached_property
    def active(self) -> frozenset[NodeId]:
        """The members that have not left: they hold partitions, or are to get some."""
        return self.holders.union(member.node for member in self.members if member.weight)

    @cached_property
    def settled(self) -> frozenset[NodeId]:
        """The members that are not joining: they hold partitions, or a plan had none for them.

        A large cluster can have more members than its shards and databases have replicas. A plan has considered a
        member if no other plan is due, or if a member that joined no earlier holds partitions.
        """
        present = self.nodes(set().union(*self.different_sets))
        if not self.shards:
            return present
        is_changing = self.stage or self.is_due
        latest = max(member.since for member in self.members if member.node in present or not is_changing)
        idle = {member.node for member in self.members if member.weight and member.since <= latest}
        return present | (idle - self.newcomers)

    @cached_property
    def regions(self) -> tuple[str, ...]:
        """The regions of all members, the oldest first."""
        return tuple(dict.fromkeys(member.region for member in self.members))

    @property
    def has_regions(self) -> bool:
        return len(self.regions) > 1

    @cached_property
    def complete_regions(self) -> tuple[str, ...]:
        """The regions that have a copy of every partition. A new one has none until its first change is over."""
        return tuple(name for name in self.regions if all(self.within(name, each) for each in self.different_sets))

    def region_of(self, node: NodeId) -> str:
        """Return the region of a member. A node that was removed counts as one of the oldest region."""
        return self.members[self.places.get(node, 0)].region

    def members_in(self, region: str) -> frozenset[NodeId]:
        return frozenset(member.node for member in self.members if member.region == region)

    def regional(self, region: str) -> Ring:
        """Return the ring as the reads and writes of a region use it.

        Nodes of other regions are neither replicas nor fallbacks, except in linearizable databases. A region that gives
        a partition up keeps its present replicas to the end.
        """
        if not self.has_regions:
            return self
        known = self._regionals.get(region)
        if known is None:
            whole = self.linearizable_sets
            inside = cache(lambda replicas: self.within(region, replicas))
            sets = tuple(each if number in whole else inside(each) for number, each in enumerate(self.sets))
            planned = [(number, each if number in whole else inside(each)) for number, each in self.moves]
            moves = tuple((number, each) for number, each in planned if each and set(each) != set(sets[number]))
            members, stage = self.members_for(region), self.stage if moves else 0
            known = self._regionals[region] = msgspec.structs.replace(
                self, members=members, sets=sets, moves=moves, stage=stage, used_in=region
            )
        return known

    @cached_property
    def linearizable_sets(self) -> frozenset[int]:
        """The numbers of the replica sets of all groups."""
        firsts = [self.layout.first(group) for group in self.deciding if not is_shard(group)]
        return frozenset([*range(self.size if self.shards else 0), *map(self.layout.set_number, firsts)])

    @cached_property
    def _regionals(self) -> dict[str, Ring]:
        return {}

    def within(self, region: str, replicas: ReplicaSet) -> ReplicaSet:
        """Return the part of a replica set that is in a region."""
        return tuple(place for place in replicas if self.members[place].region == region)

    def members_for(self, region: str) -> tuple[Member, ...]:
        """Return all members with their weights for one region. Members of other regions get the weight 0."""
        return tuple(
            member if member.region == region else msgspec.structs.replace(member, weight=0) for member in self.members
        )

    def is_outsider(self, node: NodeId) -> bool:
        """Return whether a node is no member, or has held no partition since it joined.

        It may have been a member before, and forgotten. Only nodes that hold partitions vote, so the ring names no disk
        of an outsider.
        """
        if node not in self.places:
            return True
        member = self.members[self.places[node]]
        return member.since > 0 and not member.disk and node not in self.holders

    def nodes(self, places: Iterable[int]) -> frozenset[NodeId]:
        return frozenset(self.members[place].node for place in places)

    def names(self, places: ReplicaSet) -> tuple[NodeId, ...]:
        return tuple(self.members[place].node for place in places)

    @cached_property
    def placements(self) -> list[Placement]:
        """Where the reads and writes of each partition go. Partitions with the same replica sets share an object."""
        return self.by_partition(self.placements_of_sets, missing=NOWHERE)

    @cached_property
    def placements_of_sets(self) -> list[Placement]:
        place = cache(self._place)
        steady = {replicas: place(replicas, (), 0) for replicas in self.different_sets}
        moving = {}
        for present, following in self.transfers:
            added = tuple([node for node in following if node not in present])
            dropped = tuple([node for node in present if node not in following]) if self.stage == BOTH else ()
            moving[present, following] = place(present, added, len(following), dropped)
        found = [steady[replicas] for replicas in self.sets]
        for partition, following in self.moves:
            found[partition] = moving[self.sets[partition], following]
        return found

    @cached_property
    def groups(self) -> list[tuple[Placement, list[int]]]:
        """The different placements, each with its partitions."""
        groups: defaultdict[int, list[int]] = defaultdict(list)
        for number, placement in enumerate(self.placements_of_sets):
            groups[id(placement)] += self.partitions_of_set(number)
        return [(self.placements[partitions[0]], partitions) for partitions in groups.values()]

    def _place(self, replicas: ReplicaSet, added: ReplicaSet, next_size: int, dropped: ReplicaSet = ()) -> Placement:
        """Return the placement of partitions that get more replicas, before `next_size` of all are left.

        A `next_size` of 0 means that they do not move.
        """
        present = self.names(replicas)
        if not next_size:
            return Placement(present, present, present, (len(present),))
        stored = present + self.names(added)
        # A region that gets its first copy has no quorum until the change is over.
        if self.stage == COPY or not present:
            return Placement(present, present, stored, (len(present),))
        return Placement(present, stored, stored, (len(present), next_size), self.names(dropped))

    def preference_list(self, partition: int) -> tuple[NodeId, ...]:
        """Return the replicas of a partition, and then their fallbacks (Dynamo section 4.3).

        These are the owners of the following partitions. So the load of a failed node is spread over all others.
        Neighbours in a run have the same owner, so a ring that keeps runs is walked in long steps.
        """
        number = self.layout.set_number(partition)
        known = self._preference_lists.get(number)
        if known is None:
            replicas = self.sets[number] if number < len(self.sets) else ()
            size, owners = self.size, self._owners
            stride = int(size * STRIDE_SHARE) | 1 if keeps_runs(size, self.format) else 1
            following = [owners[(number + step * stride) % size] for step in range(1, min(OWNERS_MAX, size) + 1)]
            places = dict.fromkeys((*replicas, *following, *self._staying))
            places.pop(NOBODY, None)
            known = self._preference_lists[number] = self.names(tuple(islice(places, len(replicas) + FALLBACKS_MAX)))
        return known

    @cached_property
    def _preference_lists(self) -> dict[int, tuple[NodeId, ...]]:
        """A cache of the preference lists, by partition. Most are never needed."""
        return {}

    @cached_property
    def _owners(self) -> list[int]:
        """The owner of each partition, or NOBODY if the owner is to leave."""
        owners = {
            replicas: replicas[0] if replicas and self.members[replicas[0]].weight else NOBODY
            for replicas in set(self.distributed_sets)
        }
        return [owners[replicas] for replicas in self.distributed_sets]

    @cached_property
    def _staying(self) -> list[int]:
        """The first members that are not to leave. In small clusters some of them own nothing yet."""
        staying = [place for place, member in enumerate(self.members) if member.weight and self.epoch]
        return staying[: self.replica_count + FALLBACKS_MAX]

    @cached_property
    def copied_counts(self) -> Mapping[NodeId, int]:
        """The number of replica sets that each newcomer joins."""
        return Counter(
            self.members[place].node
            for partition, following in self.moves
            for place in following
            if place not in self.sets[partition]
        )

    @cached_property
    def owned_counts(self) -> Mapping[NodeId, int]:
        """The number of distributed partitions that each member owns."""
        counts = Counter(replicas[0] for replicas in self.distributed_sets if replicas)
        return {member.node: counts[place] for place, member in enumerate(self.members)}

    @cached_property
    def sets_of_shares(self) -> tuple[ReplicaSet, ...]:
        """The replica sets by which reports measure shares of the ring: `distributed_sets`, unless they are unused."""
        return self.distributed_sets if self.is_distributed else self.sets[self.size :]

    @cached_property
    def encoded(self) -> bytes:
        """The ring as bytes. Equal rings have equal bytes."""
        return self._encode_with(mark=0)

    def marked(self, number: int) -> bytes:
        """Return the ring as bytes for a directory of some format.

        Releases that do not read this format refuse them.
        """
        return self.encoded if number <= self.format else self._encode_with(mark=number)

    def _encode_with(self, *, mark: int) -> bytes:
        """Encode the fields of `PackedRing`."""
        regions = () if self.regions == (DEFAULT_REGION,) else tuple(member.region for member in self.members)
        optional = [self.format, mark, self.single_leader_count, self.linearizable, regions, self.db0_shards]
        while optional and optional[-1] == OPTIONAL_DEFAULTS[len(optional) - 1]:
            optional.pop()
        moves = [(partition, *following) for partition, following in self.moves]
        change = (self.stage, len(moves), pack_rows(moves), self.is_due)
        fields = (
            self.epoch,
            self.cluster,
            packed_members(self.members),
            self.size,
            pack_rows(self.sets),
            *change,
            *optional,
        )
        return msgspec.msgpack.encode(fields)

    def news(self, former: Ring) -> str:
        """Return in words what is different from the former ring, for the log."""
        weights = {member.node: member.weight for member in former.members}
        zones = {member.node: member.zone for member in former.members}
        changes = {
            "joins": [member.node for member in self.members if member.node not in weights],
            "is to leave": [member.node for member in self.members if weights.get(member.node) and not member.weight],
            "is to stay": [member.node for member in self.members if weights.get(member.node) == 0 and member.weight],
            "is in another zone (see respkv rebalance)": [
                member.node for member in self.members if zones.get(member.node, member.zone) != member.zone
            ],
            "is forgotten": sorted(weights.keys() - self.places.keys()),
        }
        found = [f"{node[:8]} {change}" for change, nodes in changes.items() for node in nodes]
        found += [f"there is a region {name}" for name in self.regions if name not in former.regions]
        if self.stage != former.stage:
            found.append(_STAGE_NEWS[self.stage])
        found += [f"database {each} is linearizable" for each in self.linearizable if each not in former.linearizable]
        found += [f"database {each} is available" for each in former.linearizable if each not in self.linearizable]
        if self.shards and self.shards != former.shards:
            found.append(f"database 0 has {self.shards} shards")
        if self.format != former.format:
            found.append(f"the cluster uses format {self.format}")
        return ", ".join(found)


def packed_members(members: Iterable[Member]) -> list[PackedMember]:
    return [PackedMember(each.node, each.zone, each.weight, each.disk, each.since) for each in members]
