"""Read a ring from another node or a file, and refuse one that is impossible. Pure."""

from __future__ import annotations

from functools import lru_cache

import msgspec

from respkv import formats
from respkv.config.founders import region_problem
from respkv.databases import DATABASES, SHARDS_DEFAULT, SHARDS_MAX
from respkv.ids import CLUSTER_BYTES, is_node_id
from respkv.placement.packing import PackedRing, decode_packed, unpack_rows
from respkv.placement.ring import BOTH, DEFAULT_REGION, EPOCH_MAX, RING_SIZE_MAX, RING_SIZE_MIN, Member, Ring


@lru_cache(maxsize=4)
def decode_ring(data: bytes) -> Ring:
    """Read a ring from another node or a file. Raises msgspec.DecodeError if it is not valid.

    A node gets each ring several times: when it votes, when the ring is chosen, and from peers. What it works out is
    kept in the ring.
    """
    packed = decode_packed(data)
    if not formats.BASE <= packed.format <= formats.NEWEST:
        raise msgspec.ValidationError(f"ring of format {packed.format}")
    possible_counts = {DATABASES - 1, DATABASES} if formats.DATABASES.is_in(packed.format) else {0}
    if packed.single_leader_count not in possible_counts:
        raise msgspec.ValidationError(f"ring of format {packed.format} with {packed.single_leader_count} databases")
    count = packed.size + packed.single_leader_count
    if not RING_SIZE_MIN <= packed.size <= RING_SIZE_MAX or not 0 <= packed.moves_count <= count:
        raise msgspec.ValidationError(f"ring of {packed.size} partitions")
    moves = tuple((row[0], row[1:]) for row in unpack_rows(packed.moves, count=packed.moves_count) if row)
    sets = unpack_rows(packed.sets, count=count)
    change = packed.stage, moves, packed.is_due
    databases = packed.single_leader_count, packed.linearizable, packed.db0_shards
    ring = Ring(packed.epoch, packed.cluster, _members(packed), sets, *change, packed.format, *databases)
    problem = _problem(ring)
    if problem:
        raise msgspec.ValidationError(problem)
    if not packed.mark:
        # This is the value of the cached property. A node saves the ring and passes it on, so it would have to encode
        # it again.
        ring.__dict__["encoded"] = data
    return ring


def format_of_file(data: bytes) -> int:
    """Return the format of the directory with this saved ring. Raises msgspec.DecodeError."""
    packed = decode_packed(data)
    return max(packed.format, packed.mark)


def _members(packed: PackedRing) -> tuple[Member, ...]:
    regions = packed.regions or (DEFAULT_REGION,) * len(packed.members)
    if len(regions) != len(packed.members) or any(not name or region_problem(name) for name in regions):
        raise msgspec.ValidationError("ring with impossible regions")
    if packed.regions and not formats.REGIONS.is_in(packed.format):
        raise msgspec.ValidationError(f"ring of format {packed.format} with regions")
    return tuple(
        Member(member.node, member.zone, member.weight, member.disk, member.since, region)
        for member, region in zip(packed.members, regions, strict=True)
    )


def _problem(ring: Ring) -> str:
    size, nodes = ring.size, [member.node for member in ring.members]
    if not 0 <= ring.epoch <= EPOCH_MAX or len(ring.cluster) != CLUSTER_BYTES:
        return f"ring of epoch {ring.epoch}"
    if size & (size - 1):
        return f"ring of {size} partitions"
    if not nodes or not all(map(is_node_id, nodes)) or len(set(nodes)) != len(nodes):
        return "ring with members that are no nodes, or twice the same"
    if any(not 0 <= member.weight <= EPOCH_MAX for member in ring.members):
        return "ring with a member of an impossible weight"
    different = ring.different_sets.union(replicas for _, replicas in ring.moves)
    if any(not 0 <= place < len(nodes) for replicas in different for place in replicas):
        return "ring with a partition that belongs to nobody in it"
    if any(len(set(replicas)) != len(replicas) or bool(replicas) != bool(ring.epoch) for replicas in different):
        return "ring with an impossible replica set"
    possible = range(DATABASES) if ring.single_leader_count else ()
    if list(ring.linearizable) != [database for database in possible if database in ring.linearizable]:
        return "ring with a linearizable database that does not exist"
    moved = [partition for partition, _ in ring.moves]
    if moved != sorted(set(moved)) or max(moved, default=0) >= len(ring.sets) or not 0 <= ring.stage <= BOTH:
        return "ring with an impossible change"
    return _shards_problem(ring) if bool(moved) == bool(ring.stage) else "ring with a change of nothing"


def _shards_problem(ring: Ring) -> str:
    if (ring.shards or ring.db0_shards != SHARDS_DEFAULT) and not formats.SHARDS.is_in(ring.format):
        return f"ring of format {ring.format} with shards"
    if not 0 < ring.db0_shards <= min(SHARDS_MAX, ring.size) or ring.db0_shards.bit_count() != 1:
        return f"ring with {ring.db0_shards} shards"
    moves, width = dict(ring.moves), ring.shard_width
    for partition in range(ring.size if ring.shards else 0):
        first = partition - partition % width
        if ring.sets[partition] != ring.sets[first] or moves.get(partition) != moves.get(first):
            return "ring with a shard whose partitions have different replicas"
    return ""
