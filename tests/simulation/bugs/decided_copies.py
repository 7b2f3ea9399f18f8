"""Planted bugs in how the copies of a linearizable database are reaped, flushed, rebuilt and moved."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from respkv.config.quorums import Quorums
from respkv.consensus.acceptor import Acceptor
from respkv.coordinator import routes
from respkv.datatypes.collection import Collection
from respkv.keyspace.resets import Resets
from respkv.keyspace.rules import Decided
from respkv.repair.anti_entropy.differences import record_hash
from respkv.repair.reaping import reaper
from respkv.repair.reaping.reaper import Reaper
from respkv.repair.rebalancing.partition_transfer import sources_needed
from respkv.repair.rebuilding.rebuild import Rebuild
from respkv.storage import key_counts
from respkv.storage.store import Store
from tests.simulation.bug import Patch, bug


@bug("proposed key reaped")
def proposed_key_reaped() -> list[Patch]:
    """A tombstone is reaped although a proposal names its key."""
    agrees = Reaper._agrees
    return [(Reaper, "_agrees", lambda self, candidate, named: agrees(self, candidate, set()))]


@bug("reaped under different promises")
def reaped_under_different_promises() -> list[Patch]:
    """A tombstone is reaped although a replica still follows a former leader."""
    return [(Reaper, "_hash", lambda self, key, record: record_hash(key, record))]


@bug("reaped without a rest")
def reaped_without_a_rest() -> list[Patch]:
    """A tombstone is reaped as soon as all replicas have it."""
    return [(reaper, "REST_S", 0.0)]


@bug("decided collection settled")
def decided_collection_settled() -> list[Patch]:
    """Collections are settled. That only harms if increments leave totals, and settling gives these new versions.

    So this bug removes all guards.
    """
    select = Reaper._select

    def all_kinds(self: Reaper, keys: Any) -> None:
        is_linearizable = reaper.is_linearizable
        keys = list(keys)
        select(self, keys)
        for key in filter(is_linearizable, keys):
            record, age_ms = self._local.store.get(key), self.ripe_age_ms()
            if age_ms and self._decide(record, age_ms) == reaper.SETTLE:
                self._found.append(reaper.Candidate(key, self._hash(key, record), reaper.SETTLE))

    def with_totals(self: Decided, resets: Resets) -> None:
        build(self, resets)
        self.merges_writes = True

    build = Decided.__init__
    return [
        (Reaper, "_select", all_kinds),
        (key_counts, "is_linearizable", lambda key: False),
        (Decided, "__init__", with_totals),
        (Collection, "settle", lambda self: self.collapse(frozenset())),
    ]


@bug("flush hides a promise")
def flush_hides_a_promise() -> list[Patch]:
    """The stamp of FLUSHALL applies to the hidden records."""
    set_stamps = Store.set_flush_stamps

    def hidden_too(self: Store, flush_stamps: Mapping[int, bytes]) -> Any:
        for partition in filter(self.layout.is_hidden, range(self.layout.count)):
            self.flush_stamps[partition] = max(self.flush_stamps[partition], flush_stamps.get(0, b""))
            if hasattr(self, "feed") and self.feed.is_on:  # A store calls this while it is being built, too.
                self.feed.note_flush({range(partition, partition + 1): self.flush_stamps[partition]})
        return set_stamps(self, flush_stamps)

    return [(Store, "set_flush_stamps", hidden_too)]


@bug("emptied replica votes")
def emptied_replica_votes() -> list[Patch]:
    """A replica that has lost its data counts at once."""
    return [(Rebuild, "lacks_data", property(lambda self: False))]


@bug("rebuilt by R and W")
def rebuilt_by_r_and_w() -> list[Patch]:
    """A replica copies from as many others as R and W of the cluster need: one with R=1 and W=3."""
    return [(Rebuild, "_sources_needed", lambda self, partition: sources_needed(self._local.table.cluster_quorums))]


@bug("rebuilt from a majority")
def rebuilt_from_a_majority() -> list[Patch]:
    """A replica copies from a majority, which may lack a proposal that it has acknowledged."""
    return [(Rebuild, "_sources_needed", lambda self, partition: sources_needed(self._local.table.quorums(partition)))]


@bug("majority of the present replicas")
def majority_of_the_present_replicas() -> list[Patch]:
    """While both replica sets count, a quorum is as small as before the move."""
    joint = routes.joint_majority

    def present(sets: Sequence[frozenset[str]], *, answering: frozenset[str]) -> Quorums:
        return joint(sets[:1], answering=sets[0])._replace(n=len(sets[0] | sets[1]))

    return [(routes, "joint_majority", present)]


@bug("hidden records not moved")
def hidden_records_not_moved() -> list[Patch]:
    """New replicas get no promise and no proposal: neither with the keys, nor when they fetch the two."""
    grant, merge = Acceptor.grant, Store.merge
    granting: set[Store] = set()

    def grant_and_store(self: Acceptor, *arguments: Any, **named: Any) -> None:
        granting.add(self._store)
        grant(self, *arguments, **named)
        granting.discard(self._store)

    def keys_only(self: Store, partition: int, key: bytes, record: bytes) -> bool:
        return (self in granting or not self.layout.is_hidden(partition)) and merge(self, partition, key, record)

    return [(Acceptor, "grant", grant_and_store), (Store, "merge", keys_only)]
