"""Planted bugs in a database with shards: where it could pass for an available or a single-leader database."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from respkv.backup.cut import ConsistentCut
from respkv.consensus.acceptor import Acceptor
from respkv.databases import DATABASES, DISTRIBUTED, is_hidden, is_linearizable, is_single_leader, shown
from respkv.engine.context import Request
from respkv.engine.plans import script
from respkv.engine.table import find_with_subcommand
from respkv.leader import batching, executor
from respkv.linearizable.closings import Closings, Holding
from respkv.linearizable.leadership import _Leadership
from respkv.node.clients import dispatch
from respkv.placement import decoding
from respkv.placement.layout import Layout
from respkv.placement.ring import ReplicaSet, Ring
from respkv.repair.reaping.reaper import Reaper
from respkv.simulation.features import Feature
from respkv.storage.residency import Residency
from respkv.storage.store import Store
from respkv.transport.steps import Steps
from tests.simulation.bug import Patch, bug


@bug("cut without the proposals of shards")
def cut_without_the_proposals_of_shards() -> list[Patch]:
    """A cut applies only the proposals of single-leader databases."""
    proposed_in = ConsistentCut._proposed_in

    def only_single_leader(self: ConsistentCut, partition: int, block: Any) -> Any:
        return {} if partition >= self.ring.layout.shards_start else proposed_in(self, partition, block)

    return [(ConsistentCut, "_proposed_in", only_single_leader)]


@bug("script without keys leaves the shards")
def script_without_keys_leaves_the_shards() -> list[Patch]:
    """A script that declares no key gets the prefix of the available database 0."""
    return [(script, "SHARDED", DISTRIBUTED)]


@bug("MGET across slots reads stores")
def mget_across_slots_reads_stores() -> list[Patch]:
    """Keys of several slots are read from a quorum of the stores, as in an available database."""

    def from_stores(request: Request, keys: list[bytes]) -> Steps:
        result = find_with_subcommand(request.words).handler(request)
        return result if isinstance(result, bytes) else (yield from result)

    return [(dispatch, "read_each", from_stores)]


@bug("partitions of a shard have own queues", features={Feature.SHARDS})
def partitions_of_a_shard_have_own_queues() -> list[Patch]:
    """The leader of a shard begins a batch for each of its partitions."""
    return [(executor, "queues_of_shards", lambda ring: batching.queues_of(ring.layout))]


@bug("partitions of a shard have own orders")
def partitions_of_a_shard_have_own_orders() -> list[Patch]:
    """The replicas of a shard take turns as the first one of its partitions, and no node refuses such a ring."""

    def in_turns(self: Ring, sets: Sequence[ReplicaSet]) -> tuple[ReplicaSet, ...]:
        places = range(self.shard_width)
        return tuple(each[place % len(each) :] + each[: place % len(each)] for each in sets for place in places)

    return [(Ring, "for_each_partition", in_turns), (decoding, "_shards_problem", lambda ring: "")]


@bug("linearizable keys land in shards")
def linearizable_keys_land_in_shards() -> list[Patch]:
    """The keys of a linearizable single-leader database get the partitions of their slots."""
    partition = Layout.partition

    def by_slot(self: Layout, key: bytes) -> int:
        is_misread = is_linearizable(key) and is_single_leader(key) and not is_hidden(key) and shown(key)
        return partition(self, shown(key) if is_misread else key)

    return [(Layout, "partition", by_slot)]


@bug("proposal of a shard unloaded")
def proposal_of_a_shard_unloaded() -> list[Patch]:
    """The hidden records of a shard leave memory like keys."""
    victims = Residency.victims

    def also_hidden(self: Residency, partition: int, candidates: Any, **limits: Any) -> list[bytes]:
        if partition < self._layout.shards_start:
            return victims(self, partition, candidates, **limits)
        return [key for key in candidates if not self.is_on_its_way(partition, key) and key not in limits["keep"]]

    return [(Residency, "victims", also_hidden)]


@bug("proposal of a shard not moved")
def proposal_of_a_shard_not_moved() -> list[Patch]:
    """New replicas of a shard get its hidden records neither with the keys, nor when they fetch them."""
    grant, merge = Acceptor.grant, Store.merge
    granting: set[Store] = set()

    def grant_and_store(self: Acceptor, *arguments: Any, **named: Any) -> None:
        granting.add(self._store)
        grant(self, *arguments, **named)
        granting.discard(self._store)

    def keys_only(self: Store, partition: int, key: bytes, record: bytes) -> bool:
        return (self in granting or partition < self.layout.shards_start) and merge(self, partition, key, record)

    return [(Acceptor, "grant", grant_and_store), (Store, "merge", keys_only)]


def _reaper_looks_at_the_first_shard() -> list[Patch]:
    group_of = Reaper._group_of
    return [(Reaper, "_group_of", lambda self, key: min(group_of(self, key), DATABASES))]


@bug("reaped by another shard's proposal")
def reaped_by_another_shards_proposal() -> list[Patch]:
    """The reaper takes the first shard for the group of all keys, so it misses the proposal that names a key."""
    return _reaper_looks_at_the_first_shard()


@bug("reaped by another shard's ballot")
def reaped_by_another_shards_ballot() -> list[Patch]:
    """The same, so it misses that a replica still follows a former leader."""
    return _reaper_looks_at_the_first_shard()


@bug("leader of former shards goes on")
def leader_of_former_shards_goes_on() -> list[Patch]:
    """A leader finishes its batch although the shards have changed (rule 6 of `consensus.rounds`)."""
    return [(_Leadership, "retire", lambda self: None)]


@bug("switch waits for no plain write")
def switch_waits_for_no_plain_write() -> list[Patch]:
    """Database 0 gets shards once no store has a key, although writes are on their way to replicas or fallbacks."""
    holding = Closings._holding

    def without_writes(self: Closings, database: int, **state: bool) -> Holding:
        return replace(holding(self, database, **state), has_commands=False, has_writes=False)

    return [(Closings, "_holding", without_writes)]
