"""An operator edits the files of nodes and restarts them, while another operator sends CONFIG SET.

Rule 1: In the end all nodes have the same value of a directive.
Rule 2: An edit replaces the value that its node had saved.
Rule 3: CONFIG SET replaces all earlier values, and all edits of them, however late those are made.
"""

from __future__ import annotations

import itertools
import random
from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from respkv.cluster.state import SHARED_CONFIG_FILE
from respkv.config import shared_config
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, Outcome
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs
from respkv.simulation.world import World

DIRECTIVES: Final = {"max-siblings": 200, "peer-queue-limit": 1 << 29}
"""Shared directives that affect no promise, each with the first value that it is set to. No value is used twice."""
CHANGES: Final = 3
"""The load has room for about this many edits, and as many of CONFIG SET."""
DOWN_S: Final = (0.05, 0.6)
SLACK_S: Final = 0.1
"""Changes that are closer together than this plus the clock skew may take effect in either order."""


class _Change(NamedTuple):
    """A value that was given to a directive, at some time between `began` and `ended`."""

    value: str
    began: float
    ended: float
    process: Process | None
    saved: str | None = None
    """For an edit: the value that its node had saved, if that is known."""


class Edits(Programs):
    """Changes shared directives, by editing files and by CONFIG SET."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        self._numbers = itertools.count()
        self._changes: defaultdict[str, list[_Change]] = defaultdict(list)

    def programs(self) -> list[Program]:
        return [self._edit(), self._send()] if Feature.EDITS in self.world.scenario.features else []

    def _draw(self) -> tuple[str, str]:
        name = self.rng.choice(list(DIRECTIVES))
        return name, str(DIRECTIVES[name] + next(self._numbers))

    def _edit(self) -> Program:
        world, rng = self.world, self.rng
        while (yield self.pause(CHANGES)) is None and not self.is_over:
            # Edits count only on a member.
            if not (exposed := [each for each in self.exposed() if each.node and each.node.cluster.is_founded]):
                continue
            process, (name, value), began = rng.choice(exposed), self._draw(), world.schedule.now
            incarnation, down_s = process.incarnation, rng.uniform(*DOWN_S)
            process.edits[name] = value
            world.trace.note(f"the file of n{process.index} gets the line `{name} {value}`")
            if rng.random() < 0.5:
                process.terminate(restart_after_s=down_s)
            else:
                process.kill()
                world.schedule.after(down_s, process.start)
            saved = None
            while process.incarnation == incarnation and not process.is_lost:
                if process.node is None and (file := process.disk.files.get(SHARED_CONFIG_FILE)):
                    saved = shared_config.decode(file).settings.get(name)
                yield DOWN_S[0]
            if process.incarnation == incarnation:
                continue  # The machine has died for ever, so no node has read the edit.
            world.effects.note(Feature.EDITS, world.schedule.now)
            self._changes[name].append(_Change(value, began, world.schedule.now, process, saved))

    def _send(self) -> Program:
        while (yield self.pause(CHANGES)) is None and not self.is_over:
            name, value = self._draw()
            for request in (yield from self.call(0, [[b"CONFIG", b"SET", name.encode(), value.encode()]])):
                ended = request.replied if request.outcome is Outcome.DONE else NEVER
                if request.outcome is not Outcome.REFUSED:
                    self._changes[name].append(_Change(value, request.invoked, ended, None))

    def _is_certain(self, change: _Change) -> bool:
        """Return False if a directory was replaced after a change began.

        An old copy of a directory has neither the change nor the last start, so its node applies an edit once more.
        """
        return not any(when >= change.began for when, _ in self.world.wipes())

    def check(self) -> Iterator[str]:
        world = self.world
        for name in DIRECTIVES:
            changes = [_Change(world.settings.show(name), -NEVER, -NEVER, None), *self._changes[name]]
            certain = [each for each in changes if each.ended < NEVER and self._is_certain(each)]
            commands_s = [each.began for each in certain if not each.process]
            newest_s = max(commands_s, default=-NEVER) - world.skew_s() - SLACK_S
            ended_s: dict[str | None, float] = {}
            for each in sorted(changes, key=lambda each: each.began):
                # An edit counts as made just after the value that it replaces.
                ended_s[each.value] = ended_s.get(each.saved, each.ended)
            possible = {each.value for each in changes if ended_s[each.value] >= newest_s}
            possible -= {each.saved for each in certain}
            possible |= {each.value for each in changes if each.process and not self._is_certain(each)}
            values = {node.settings.show(name) for _, node in world.nodes()}
            if len(values) > 1 or not values <= possible:
                told = ", ".join(f"{each.value} at {each.began:.2f} s" for each in changes[1:])
                yield f"{name} ends as {sorted(values)}, after it was changed to {told or 'nothing'}"
