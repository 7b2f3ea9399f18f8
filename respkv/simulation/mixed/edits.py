"""An operator edits the files of nodes and restarts them, while another operator sends CONFIG SET.

Both change shared directives, so their changes can conflict. The rules below are checked at the end of the run.

Rule 1: In the end all nodes have the same value of a directive.
Rule 2: An edit replaces the value that its node had saved. With `edit-quorum majority`, that is checked for an edit of
all files, and the file of one of several members must change nothing. A CONFIG SET during the rollout may stay. It
need not, because faults can hide it from the other nodes; `OperatorRun.overrule` checks that it does without faults.
An edit also ends if an earlier edit of another node, which it did not know, is decided first.
Rule 3: CONFIG SET replaces all earlier values, and all edits of them, however late those are made.
"""

from __future__ import annotations

import itertools
import random
from collections import defaultdict
from collections.abc import Generator, Iterator
from functools import partial
from typing import Final, NamedTuple

from respkv.cluster.state import SHARED_CONFIG_FILE
from respkv.config import baseline, shared_config
from respkv.config.shared_config import SharedConfig
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, Outcome
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs, Wait
from respkv.simulation.world import World

DIRECTIVES: Final = {"max-siblings": 200, "peer-queue-limit": 1 << 29}
"""Shared directives that affect no promise, each with the first value that it is set to. No value is used twice."""
CHANGES: Final = 3
"""The load has room for about this many edits, and as many of CONFIG SET."""
DOWN_S: Final = (0.05, 0.6)
ROLLOUT_RATIO: Final = 0.6
"""With `edit-quorum majority`: how often all files are edited, and not only one."""
DECISION_S: Final = 3.0
"""A cluster can be at rest before the members have decided on the last edit, but not for longer than this."""
SLACK_S: Final = 0.1
"""Changes that are closer together than this plus the clock skew may take effect in either order."""


class _Change(NamedTuple):
    """A value that was given to a directive, at some time between `began` and `ended`."""

    value: str
    began: float
    ended: float
    readers_count: int = 0
    """How many nodes have read it from their files. 0 for a command."""
    saved: str | None = None
    """For an edit: the value that the last of these nodes had saved, if that is known."""
    baseline_stamp: int | None = None
    """For an edit: the stamp of the last decided edit that this node had saved, if that is known."""


class Edits(Programs):
    """Changes shared directives, by editing files and by CONFIG SET."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        self._needs_majority = world.settings.edit_quorum == "majority"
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
            if not (exposed := [each for each in self.exposed() if each.node and each.node.cluster.is_bootstrapped]):
                continue
            is_rollout = self._needs_majority and rng.random() < ROLLOUT_RATIO
            (name, value), began = self._draw(), world.schedule.now
            readers, config = [], None
            for process in rng.sample(exposed, len(exposed) if is_rollout else 1):
                incarnation = process.incarnation
                config = yield from self._restart_with_line(process, name, value)
                # A machine that has died for ever reads no edit.
                readers += [process] if process.incarnation != incarnation else []
                if world.schedule.now >= self.end:
                    break
            if readers:
                world.effects.note(Feature.EDITS, world.schedule.now)
                saved = config.settings.get(name) if config else None
                stamp = baseline.stamp_of(config, name) if config else None
                self._changes[name].append(_Change(value, began, world.schedule.now, len(readers), saved, stamp))

    def _restart_with_line(self, process: Process, name: str, value: str) -> Generator[Wait, None, SharedConfig | None]:
        """Return the shared config that the node had saved, if that is known."""
        world, incarnation, down_s = self.world, process.incarnation, self.rng.uniform(*DOWN_S)
        process.edits[name] = value
        world.trace.note(f"the file of n{process.index} gets the line `{name} {value}`")
        is_running = process.is_running(incarnation)
        if is_running and self.rng.random() < 0.5:
            process.terminate(restart_after_s=down_s)
        elif is_running:
            process.kill()
            world.schedule.after(down_s, process.start)
        saved = None
        while process.incarnation == incarnation and not process.is_lost:
            if process.node is None and (file := process.disk.files.get(SHARED_CONFIG_FILE)):
                saved = shared_config.decode(file)
            yield DOWN_S[0]
        return saved

    def _send(self) -> Program:
        while (yield self.pause(CHANGES)) is None and not self.is_over:
            name, value = self._draw()
            for request in (yield from self.call(0, [[b"CONFIG", b"SET", name.encode(), value.encode()]])):
                ended = request.replied if request.outcome is Outcome.DONE else NEVER
                if request.outcome is not Outcome.REFUSED:
                    self._changes[name].append(_Change(value, request.invoked, ended))

    def _is_certain(self, change: _Change) -> bool:
        """Return False if a directory was replaced after a change began.

        An old copy of a directory has neither the change nor the last start, so its node proposes an edit once more.
        """
        return not any(when >= change.began for when, _ in self.world.wipes())

    def _must_win(self, edit: _Change, changes: list[_Change]) -> bool:
        """Return whether an edit has to replace what its node had saved (rule 2)."""
        scenario = self.world.scenario
        if scenario.leavers or scenario.leaving or scenario.lost or scenario.replaced is not None:
            # Its node may be gone before another member has answered.
            return False
        if edit.readers_count > 1 and any(not each.readers_count and each.ended > edit.began for each in changes):
            return False
        is_last = edit is [each for each in changes if each.readers_count][-1]
        return not self._needs_majority or (is_last and edit.readers_count == scenario.nodes)

    def _is_preempted(self, name: str, edit: _Change) -> bool:
        """Return whether the last decided edit is an earlier one, of which this edit's only node did not know."""
        if edit.readers_count > 1 or edit.baseline_stamp is None:
            return False
        config = self.world.nodes()[0][1].cluster.config
        return baseline.stamp_of(config, name) > edit.baseline_stamp and any(
            each.readers_count and each.began < edit.began and baseline.matches(config, name, each.value.encode())
            for each in self._changes[name]
        )

    def _may_win(self, change: _Change) -> bool:
        scenario = self.world.scenario
        is_minority = 0 < 2 * change.readers_count <= scenario.nodes and not scenario.moves
        return not (self._needs_majority and is_minority and self._is_certain(change))

    def _possible_values(self, name: str) -> set[str]:
        world = self.world
        changes = [_Change(world.settings.show(name), -NEVER, -NEVER), *self._changes[name]]
        certain = [each for each in changes if each.ended < NEVER and self._is_certain(each)]
        commands_s = [each.began for each in certain if not each.readers_count]
        newest_s = max(commands_s, default=-NEVER) - world.skew_s() - SLACK_S
        ended_s: dict[str | None, float] = {}
        for each in sorted(changes, key=lambda each: each.began):
            # The edit of one node counts as made just after the value that it replaces.
            ended_s[each.value] = ended_s.get(each.saved, each.ended) if each.readers_count == 1 else each.ended
        possible = {each.value for each in changes if ended_s[each.value] >= newest_s and self._may_win(each)}
        winners = [each for each in certain if each.readers_count and self._must_win(each, changes)]
        # The last node of a rollout may have saved the new value already.
        possible -= {each.saved for each in winners if each.saved != each.value and not self._is_preempted(name, each)}
        return possible | {each.value for each in changes if each.readers_count and not self._is_certain(each)}

    def _find_wrong_value(self, name: str) -> str:
        values = {node.settings.show(name) for _, node in self.world.nodes()}
        if len(values) == 1 and values <= self._possible_values(name):
            return ""
        told = ", ".join(
            f"{each.value} at {each.began:.2f} s by {each.readers_count or 'no'} files" for each in self._changes[name]
        )
        return f"{name} ends as {sorted(values)}, after it was changed to {told or 'nothing'}"

    def check(self) -> Iterator[str]:
        for name in DIRECTIVES:
            if violation := self.world.wait(partial(self._find_wrong_value, name), DECISION_S):
                yield violation
