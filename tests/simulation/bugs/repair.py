"""Planted bugs in anti-entropy, the removal of tombstones, rebuilding, and changes of N."""

from __future__ import annotations

from typing import Any

import msgspec

from respkv.repair.anti_entropy import exchange
from respkv.repair.anti_entropy.differences import differing
from respkv.repair.anti_entropy.exchange import Exchange
from respkv.repair.reaping.reaper import Reaper
from respkv.repair.rebuilding.rebuild import Rebuild
from respkv.simulation.disk import Disk
from respkv.storage.hash_trees import HashTrees
from respkv.storage.log_format import LOG_KEYS_DROPPED
from respkv.storage.store import Store
from respkv.storage.tree_changes import TreeChanges
from respkv.versions.records import newest_stamp_of
from tests.simulation.bug import STRICT, Patch, bug

ANTI_ENTROPY = {**STRICT, "anti-entropy-interval": "1"}
ANTI_ENTROPY_ALONE = {**ANTI_ENTROPY, "max-hints-size": "1", "read-repair": "off"}


@bug("tree misses repairs", faults=("cut", "stop"), directives=ANTI_ENTROPY)
def tree_misses_repairs() -> list[Patch]:
    """Hash trees ignore records that come from repairs, hints and fallbacks."""
    merge_pairs = Store.merge_pairs

    def unseen(self: Store, pairs: Any) -> list[int]:
        seen, self.tree_changes = self.tree_changes, TreeChanges(HashTrees(ring_size=self.layout.ring_size))
        newer = merge_pairs(self, pairs)
        self.tree_changes = seen
        return newer

    return [(Store, "merge_pairs", unseen)]


@bug("trees taken for equal", faults=("cut", "stop"), directives=ANTI_ENTROPY_ALONE)
def trees_taken_for_equal() -> list[Patch]:
    """The last partition of a comparison always counts as equal."""
    return [(exchange, "differing", lambda mine, theirs: differing(mine[:-1], theirs[:-1]))]


@bug("exchange gives, never takes", faults=("cut", "stop"), directives=ANTI_ENTROPY_ALONE)
def exchange_gives_only() -> list[Patch]:
    """The replica that starts a comparison sends records but takes none."""
    return [(Exchange, "_take", lambda self, pairs: [])]


@bug("tombstone reaped by age", faults=("cut", "kill", "stop"), directives=ANTI_ENTROPY)
def tombstone_reaped_by_age() -> list[Patch]:
    """A tombstone is removed after a second, even if some replicas lack it."""

    def hasty(self: Reaper) -> None:
        store, clock, turn = self._local.store, self._local.coordinator.clock, self._local.turn
        self._look_at = turn.now + 0.5
        for partition, keys in enumerate(store.key_counts.reapable):
            old = [key for key in keys if (clock.last - newest_stamp_of(store.get(key))) >> 16 > 1000]
            for key in old:
                store.forget(partition, key)
                turn.log.append((LOG_KEYS_DROPPED, msgspec.msgpack.encode([key])))

    return [(Reaper, "tick", hasty)]


@bug(
    "absent node merged",
    faults=("away",),
    directives={**ANTI_ENTROPY, "tombstone-grace": "1", "max-downtime": "2"},
    nodes=3,
    load_s=24.0,
    fault_pause_s=2.0,
    clients=3,
    factors=(),
)
def absent_node_merged() -> list[Patch]:
    """A node that was away for longer than max-downtime keeps its old data."""
    return [(Disk, "set_aside", lambda self, *names: None)]


@bug("rebuilt unjudged", faults=("cut", "kill"), directives=STRICT, nodes=3, operates=True, rules=(), factors=())
def rebuilt_unjudged() -> list[Patch]:
    """RESPKV REBUILD accepts every node, even if it is the only one that holds an acknowledged write."""
    return [(Rebuild, "objection", lambda self, member, among=None: "")]
