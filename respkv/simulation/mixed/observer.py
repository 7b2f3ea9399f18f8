"""Notes the effects of features that no client sees, from the counters and the rings of the nodes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from respkv.databases import is_sharded
from respkv.node.node import Node
from respkv.simulation.features import Feature
from respkv.simulation.programs import Program, Programs

LOOK_S: Final = 0.25


class Observer(Programs):
    """Looks at the nodes during the load."""

    def programs(self) -> list[Program]:
        return [self._look()]

    def _look(self) -> Program:
        world = self.world
        last: dict[tuple[int, int, Feature, bool], int] = {}
        while not self.is_over:
            yield LOOK_S
            now = world.schedule.now
            for process, node in world.nodes():
                for feature in self._ring_changes(node):
                    world.effects.note(feature, now)
                counts = {
                    Feature.MAXMEMORY: node.statistics.unloaded_records_total + node.store.elements.is_full,
                    Feature.EVICTION: node.statistics.evicted_keys,
                    Feature.LARGE_COLLECTIONS: node.store.elements.large_bytes,
                    Feature.OVERLOAD: sum(each.count for each in node.statistics.queues.waits.values()),
                }
                for in_shards, figures in ((False, counts), (True, _figures_of_shards(node))):
                    for feature, figure in figures.items():
                        if figure != last.get((process.index, process.incarnation, feature, in_shards), 0):
                            last[process.index, process.incarnation, feature, in_shards] = figure
                            world.effects.note(feature, now, in_shards=in_shards)
            if world.scripts_between(now - LOOK_S, now):
                world.effects.note(Feature.LONG_SCRIPTS, now)

    def _ring_changes(self, node: Node) -> Iterator[Feature]:
        """Yield the reasons for which partitions move right now. A change that is only asked for does not count."""
        ring, factor = node.cluster.ring, self.world.settings.replication_factor
        if not ring.stage:
            return
        present = ring.nodes(set().union(*ring.different_sets))
        if ring.holders - present or any(member.node in present and not member.weight for member in ring.members):
            yield Feature.MEMBERS
        is_resized = any(len(before) != len(after) for before, after in ring.transfers)
        if is_resized and node.settings.replication_factor != factor:
            yield Feature.FACTOR


def _figures_of_shards(node: Node) -> dict[Feature, int]:
    """Count the keys of shards that are not in memory, and their large collections that are."""
    store = node.store
    if not node.cluster.ring.shards:
        return {}
    unloaded = (
        max(store.key_counts.live[each] - len(store.partitions[each]), 0) for each in range(store.layout.ring_size)
    )
    parts = (part for key, each in store.elements.view().items() if is_sharded(key) for part in each.parts.values())
    return {Feature.MAXMEMORY: sum(unloaded), Feature.LARGE_COLLECTIONS: sum(part.is_divided() for part in parts)}
