"""Notes the effects of features that no client sees, from the counters of the nodes."""

from __future__ import annotations

from typing import Final

from respkv.simulation.features import Feature
from respkv.simulation.programs import Program, Programs

LOOK_S: Final = 0.25


class Observer(Programs):
    """Looks at the nodes during the load."""

    def programs(self) -> list[Program]:
        return [self._look()]

    def _look(self) -> Program:
        world = self.world
        last: dict[tuple[int, int, Feature], int] = {}
        while not self.is_over:
            yield LOOK_S
            now = world.schedule.now
            for process, node in world.nodes():
                counts = {
                    Feature.MAXMEMORY: node.statistics.unloaded_records_total + node.store.elements.is_full,
                    Feature.EVICTION: node.statistics.evicted_keys,
                    Feature.LARGE_COLLECTIONS: node.store.elements.large_bytes,
                }
                for feature, count in counts.items():
                    if count != last.get((process.index, process.incarnation, feature), 0):
                        last[process.index, process.incarnation, feature] = count
                        world.effects.note(feature, now)
            if world.scripts_between(now - LOOK_S, now):
                world.effects.note(Feature.LONG_SCRIPTS, now)
