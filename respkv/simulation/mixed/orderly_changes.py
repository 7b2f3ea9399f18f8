"""An operator who lets a node leave, changes N, moves leaders, or restarts nodes in turn, during a mixed load."""

from __future__ import annotations

from typing import Final

from respkv.simulation.features import Feature
from respkv.simulation.history import Outcome
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import EARLY_S

ACTIONS: Final = 5
"""About this many pauses between actions fit into the load."""
DOWN_S: Final = (0.1, 0.8)
LOOK_S: Final = 0.1
DRILL_PERIOD: Final = 10
"""In one of this many seeds the operator sends SENTINEL FAILOVER, unless another change is planned."""


class OrderlyChanges(Programs):
    """Makes the orderly changes that a mixed scenario has planned. `World` starts any new nodes."""

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        programs = [self._restart_in_order()] if Feature.INDEXES in scenario.faults else []
        if scenario.leavers:
            programs.append(self._repeat([b"RESPKV", b"LEAVE", self.world.processes[0].me.encode()]))
        if scenario.factors:
            # No region has more copies than nodes.
            present = min(self.world.settings.replication_factor, max(scenario.factors))
            factor = self.rng.choice([each for each in scenario.factors if each != present])
            programs.append(self._repeat([b"CONFIG", b"SET", b"replication-factor", b"%d" % factor]))
        return programs or ([self._drill()] if (scenario.seed + 1) % DRILL_PERIOD == 0 else [])

    def _drill(self) -> Program:
        databases = sorted({0, *self.world.scenario.databases})
        while (yield self.pause(ACTIONS)) is None and not self.is_over:
            yield from self.call(0, [[b"SENTINEL", b"FAILOVER", b"db%d" % self.rng.choice(databases)]])

    def _repeat(self, words: list[bytes]) -> Program:
        while (yield self.rng.uniform(0.0, EARLY_S)) is None and not self.is_over:
            if any(request.outcome is Outcome.DONE for request in (yield from self.call(0, [words]))):
                return

    def _restart_in_order(self) -> Program:
        """Restart nodes one by one. The next stops once the previous one is connected again and has got its hints."""
        while (yield self.pause(ACTIONS)) is None and not self.is_over:
            if not (exposed := self.exposed()):
                continue
            process = self.rng.choice(exposed)
            incarnation = process.incarnation
            process.terminate(restart_after_s=self.rng.uniform(*DOWN_S))
            while self._waits_for(process, incarnation):
                yield LOOK_S

    def _waits_for(self, process: Process, incarnation: int) -> bool:
        is_back = (process.incarnation != incarnation or process.is_lost) and self.world.is_connected()
        is_busy = any(node.hints.rows or node.schedule.is_starting for _, node in self.world.nodes())
        return not self.is_over and (is_busy or not is_back)
