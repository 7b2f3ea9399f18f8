"""A node or a region is away for much longer than other faults last, while keys expire and are deleted elsewhere."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

from respkv.simulation.faults import FREE_BYTES
from respkv.simulation.features import Feature
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs

LONG_S: Final = 5.0
"""An absence counts as long after this time."""
LOOK_S: Final = 0.5
BURSTS: Final = 10


class Absence(Programs):
    """Takes a node or a region away for most of the load."""

    def programs(self) -> list[Program]:
        return [self._be_away(), self._let_keys_die()] if Feature.ABSENCE in self.world.scenario.features else []

    def _be_away(self) -> Program:
        world, rng = self.world, self.rng
        yield rng.uniform(0.05, 0.15) * world.scenario.load_s
        exposed = self.exposed()
        if not exposed:
            return
        unreachable = [rng.choice(exposed)]
        if world.scenario.regions and rng.random() < 0.6:
            unreachable = world.processes_in(unreachable[0].region)
        harm = rng.choice((self._kill, self._kill, self._cut_off, self._fill_disks))
        began, ends = world.schedule.now, self.end - rng.uniform(0.1, 0.2) * world.scenario.load_s
        world.trace.note(f"long absence of {[process.index for process in unreachable]}: {harm.__name__}")
        keep, heal = harm(unreachable)
        while world.schedule.now < ends:
            keep()
            yield LOOK_S
            if world.schedule.now > began + LONG_S:
                world.effects.note(Feature.ABSENCE, world.schedule.now)
        world.trace.note("the long absence ends")
        heal()

    def _kill(self, unreachable: list[Process]) -> tuple[Callable[[], None], Callable[[], None]]:
        """Kill the nodes. Each harm returns a function that renews it after other healing, and one that ends it."""

        def keep() -> None:
            for process in unreachable:
                if process.node is not None:
                    process.kill()

        def heal() -> None:
            for process in unreachable:
                process.start()

        return keep, heal

    def _cut_off(self, unreachable: list[Process]) -> tuple[Callable[[], None], Callable[[], None]]:
        network, breaks = self.world.network, self.rng.random() < 0.7
        there = [
            (one.index, other.index)
            for one in unreachable
            for other in self.world.processes
            if other not in unreachable
        ]
        pairs = there + [(other, one) for one, other in there]
        network.cut(pairs, breaks=breaks)
        return lambda: None, lambda: network.mend(pairs, breaks=breaks)

    def _fill_disks(self, unreachable: list[Process]) -> tuple[Callable[[], None], Callable[[], None]]:
        def press(free_bytes: int) -> None:
            for process in unreachable:
                process.press(free_bytes=free_bytes)

        return lambda: press(0), lambda: press(FREE_BYTES)

    def _let_keys_die(self) -> Program:
        """Write keys, and expire or delete them. The keys are in no family of other clients (see `history`)."""
        rng, keys = self.rng, (b"A%d" % number for number in itertools.count())
        database = rng.choice(self.world.scenario.databases)
        old = list(itertools.islice(keys, BURSTS))
        yield from self.call(database, [[b"SET", key, b"1"] for key in old])
        while (yield self.pause(BURSTS)) is None and not self.is_over:
            expiring, counted, kept = itertools.islice(keys, 3)
            packet = [[b"SET", expiring, b"1", b"PX", b"200"], [b"INCR", counted], [b"PEXPIRE", counted, b"200"]]
            yield from self.call(database, [*packet, [b"SET", kept, b"1"]])
            old.append(kept)
            yield from self.call(database, [[b"DEL", old.pop(0)]])
