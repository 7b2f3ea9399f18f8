"""A simulated archive: the bases of all nodes, and their logs since then. It restores the cuts of past moments.

It stands in for the real archive in a simulated run, so that point-in-time restores are checked under faults. A *base*
is a snapshot of a node's tables, and a *cut* is the merged data of all nodes at one time.

Rule 1: a node logs notes from the first turn of each process on. Its log goes on across restarts.
Rule 2: a directory that is set aside, damaged or replaced ends its holds, and needs a new base.
Rule 3: a base can restore a moment only if notes were logged between the base and that moment.
Rule 4: a node whose log does not reach beyond a moment is missing.
"""

from __future__ import annotations

import random
from functools import partial

from respkv.backup import replay
from respkv.ids import NodeId
from respkv.moments import notes
from respkv.node import turns
from respkv.simulation.cuts import Snapshot, cut_of
from respkv.simulation.disk import Hold
from respkv.simulation.holds import build_share
from respkv.simulation.process import Process
from respkv.simulation.world import World
from respkv.versions.clock import LOGIC_BITS


class Archive:
    """Keeps the bases and logs of all nodes, from now on."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self._world = world
        self._rng = rng
        self._directories: dict[NodeId, list[list[Hold]]] = {}
        """For each node, the holds of each directory that it has had."""
        for process in world.processes:
            process.on_start = partial(self._on_start, process)
            if process.node is not None:
                self._on_start(process)

    def _on_start(self, process: Process) -> None:
        assert process.node is not None
        process.node.recorder.begin()
        directories = self._directories.setdefault(process.me, [])
        if not directories or directories[-1][0] not in process.disk.holds:
            directories.append([])
            self.add_base(process)

    def add_base(self, process: Process) -> None:
        if process.node is not None:
            self._directories[process.me][-1].append(process.disk.hold())
            process.deliver(turns.ThreadEnded(process.node.recorder.note_state))

    def now(self) -> int:
        """Return the first moment that includes all that the nodes have done so far, and all expiries up to now."""
        running = self._world.nodes()
        stamps = [node.clock.last for _, node in running]
        # The hybrid clock of an idle node stands still.
        stamps.append(min([each.clock.read(self._world.schedule.now) for each, _ in running], default=0) << LOGIC_BITS)
        for directories in self._directories.values():
            clocks = (notes.clocks_in(*record) for record in reversed(directories[-1][0].log))
            stamps.append(next((each.stamp for each in clocks if each), 0))
        return notes.moment_of(max(stamps, default=0))

    def logged_at(self) -> float:
        """Return the time at which `now` stays while all nodes are down.

        That is the time of the last record, unless its node had just started. Such a node does not trust its wall clock
        yet, so its hybrid clock stays behind, and a restore must not take anything for expired by that wall clock.
        """
        found = 0.0
        for directories in self._directories.values():
            hold = directories[-1][0]
            if last := next(filter(None, (notes.clocks_in(*record) for record in reversed(hold.log))), None):
                found = max(found, hold.times[-1] - max(last.wall_ms - (last.stamp >> LOGIC_BITS), 0) / 1000)
        return found

    def restore(self, moment: int, *, began: float) -> Snapshot | None:
        """Return the cut of a moment that `now` returned at the time `began`, or None if no node has a share of it."""
        shares, ended = {}, began
        for node, directories in self._directories.items():
            serving = ([hold for hold in holds if _serves(hold, moment)] for holds in directories)
            if holds := next(filter(None, serving), None):
                hold = self._rng.choice(holds)
                place = replay.find_place(lambda: hold.log, moment)  # noqa: B023 - it is called at once
                shares[node], ended = build_share(hold, place), max(ended, hold.times[place.records_count - 1])
        return Snapshot(cut_of(shares), name="a restore", began=began, ended=ended) if shares else None


def _serves(hold: Hold, moment: int) -> bool:
    """Return whether the base of a hold was complete before a moment, and its log reaches beyond that moment."""
    has_state = False
    for record in hold.log[hold.based_at :]:
        clocks = notes.clocks_in(*record)
        if clocks is not None and clocks.stamp > moment:
            return has_state
        has_state = has_state or notes.state_in(*record) is not None
    return False
