"""An operator who replaces directories by copies during the load."""

from __future__ import annotations

from typing import Final

from respkv.repair.reaper import REST_S
from respkv.simulation.features import Feature
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs

ACTIONS: Final = 2
"""The load has room for about so many."""
DOWN_S: Final = (0.05, 0.6)
COPY_AGE_S: Final = (0.3, REST_S / 2)
"""A copy that is older than a pass of the reaper can bring back deleted keys, as the manual says."""


class Operator(Programs):
    """Does one thing at a time, and only while all nodes run and have their data."""

    def programs(self) -> list[Program]:
        return [self._use_copies()] if Feature.COPIES in self.world.scenario.features else []

    def _use_copies(self) -> Program:
        rng = self.rng
        while (yield self.pause(2 * ACTIONS)) is None and not self.is_over:
            exposed, kind = self.exposed(), rng.random()
            if not exposed or any(node.rebuild.lacks_data for _, node in self.world.nodes()):
                continue
            if kind < 0.5 and self.world.scenario.nodes > 1:
                yield from self._go_back(rng.choice(exposed))
            else:
                yield [self._move(process) for process in (exposed if kind < 0.8 else [rng.choice(exposed)])]
            yield self.pause(ACTIONS)

    def _move(self, process: Process) -> Program:
        """Stop a node, and start it with a copy of its directory."""
        process.kill()
        process.disk.put_back(process.disk.copy(), reuses_inode=self.rng.random() < 0.7)
        yield from self._start_copy(process)

    def _go_back(self, process: Process) -> Program:
        """Copy a directory, and put it back when the node has used the original for a while."""
        process.kill()
        copy = process.disk.copy()
        process.start()
        yield self.rng.uniform(*COPY_AGE_S)
        others = [other.node for other in self.world.processes if other is not process]
        if self.is_over or process.node is None or any(node and node.rebuild.lacks_data for node in others):
            return
        process.kill()
        process.disk.put_back(copy, reuses_inode=self.rng.random() < 0.7)
        process.wipes.append(self.world.schedule.now)
        yield from self._start_copy(process)

    def _start_copy(self, process: Process) -> Program:
        self.world.trace.note(f"the directory of n{process.index} is replaced by a copy")
        yield self.rng.uniform(*DOWN_S)
        process.start()
        self.world.effects.note(Feature.COPIES, self.world.schedule.now)
