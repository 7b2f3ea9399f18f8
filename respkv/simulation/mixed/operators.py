"""An operator who replaces directories by copies and snapshots during the load."""

from __future__ import annotations

from typing import Final

from respkv.node.membership.positions import POSITIONS_FILE, has_reached, read_positions
from respkv.repair.reaping.reaper import REST_S
from respkv.simulation.disk import DirectoryCopy
from respkv.simulation.features import Feature
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs

ACTIONS: Final = 2
"""About this many actions fit into the load."""
DOWN_S: Final = (0.05, 0.6)
COPY_AGE_S: Final = (0.3, REST_S / 2)
"""The age of a copy when it is put back. The load is too short for much older copies, so scenes cover those that are
older than a pass of the reaper."""
SNAPSHOT_RATIO: Final = 0.5
LOOK_S: Final = 0.1
MOVING_S: Final = 1.5
"""About how long partitions move."""


class Operator(Programs):
    """Does one thing at a time, and only while all nodes run and have their data."""

    def programs(self) -> list[Program]:
        return [self._use_copies()] if Feature.COPIES in self.world.scenario.features else []

    def _use_copies(self) -> Program:
        rng, pause_s = self.rng, self.pause(2 * ACTIONS)
        if self.world.scenario.moves or self.world.scenario.factors:
            yield from self._wait_for_move()
            pause_s = rng.uniform(0.0, MOVING_S)
        while (yield pause_s) is None and not self.is_over:
            yield from self._use_copy()
            pause_s = self.pause(2 * ACTIONS)

    def _wait_for_move(self) -> Program:
        """Wait until partitions move, for at most half of the load. An earlier copy would delay the move."""
        world = self.world
        latest = self.end - world.scenario.load_s / 2
        while world.schedule.now < latest and not any(node.cluster.ring.stage for _, node in world.nodes()):
            yield LOOK_S

    def _use_copy(self) -> Program:
        rng = self.rng
        exposed, kind = self.exposed(), rng.random()
        if not exposed or any(node.rebuild.lacks_data for _, node in self.world.nodes()) or self._has_dead_replica():
            return
        if kind < 0.5 and self.world.scenario.nodes > 1:
            yield from self._go_back(rng.choice(exposed))
        else:
            yield [self._move(process) for process in (exposed if kind < 0.8 else [rng.choice(exposed)])]
        yield self.pause(ACTIONS)

    def _has_dead_replica(self) -> bool:
        """Return whether a machine that died for ever is not replaced yet.

        No copy is used meanwhile. Its node would not vote before all members have answered or a majority has counted
        it, so with three voters neither the ring nor a linearizable database could go on without `respkv recover`.
        """
        dead = {process.me for process in self.world.processes if process.is_lost}
        return any(dead & node.cluster.ring.holders for _, node in self.world.nodes())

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
        if self._has_dead_replica():
            return
        process.kill()
        is_snapshot = self.rng.random() < SNAPSHOT_RATIO and self._is_known_to_be_old(process, copy)
        process.disk.put_back(copy, reuses_inode=self.rng.random() < 0.7, is_snapshot=is_snapshot)
        process.has_snapshot = is_snapshot
        process.wipes.append(self.world.schedule.now)
        yield from self._start_copy(process)

    def _is_known_to_be_old(self, process: Process, copy: DirectoryCopy) -> bool:
        """Return whether each other node has saved a position that the copy lacks. Only that reveals a snapshot."""
        runs = read_positions(copy.files.get(POSITIONS_FILE, b"")).runs
        files = [other.disk.files.get(POSITIONS_FILE, b"") for other in self.world.processes if other is not process]
        remembered = [read_positions(content).members.get(process.me) for content in files]
        return all(position is not None and not has_reached(runs, position) for position in remembered)

    def _start_copy(self, process: Process) -> Program:
        self.world.trace.note(f"the directory of n{process.index} is replaced by a copy")
        yield self.rng.uniform(*DOWN_S)
        process.start()
        self.world.effects.note(Feature.COPIES, self.world.schedule.now)
