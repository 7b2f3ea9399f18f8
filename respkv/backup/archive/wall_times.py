"""Turns a wall-clock time into a moment, by the clock notes of the nodes. Pure.

The time cannot be read from the hybrid clock: after one wrong wall clock, the hybrid clocks of all nodes can be hours
ahead. And a wall clock can pass the same time more than once, because it can jump in both directions. So this file
finds each occasion at which a node's clock passed the time, and compares the nodes.

Rule 1: A clock that jumps over a time has not shown that time.
Rule 2: A time on one node's clock counts only if at least half of the running nodes showed about the same time then.
Rule 3: A moment is certain only if nothing suggests that the time also came on another occasion, such as during a gap
in the archive.
"""

from __future__ import annotations

import enum
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from statistics import median_high
from typing import Final, NamedTuple

from respkv.backup.archive.chains import Chain
from respkv.backup.archive.runs import Run
from respkv.backup.archive.times import TOGETHER_MS, NotesOf, just_before
from respkv.ids import NodeId
from respkv.moments.notes import Clocks, moment_of
from respkv.versions.clock import LOGIC_BITS, STEP_MS_MAX_MIN

_STEP_MS: Final = STEP_MS_MAX_MIN
"""If a clock is set back by less than this, as by NTP, that does not count as showing a time twice."""


class Occurrence(NamedTuple):
    """A moment that a wall time may mean."""

    moment: int
    is_certain: bool


class _How(enum.Enum):
    """How a node got from one clock note to the next."""

    RUNNING = enum.auto()
    RESTART = enum.auto()
    JUMP = enum.auto()
    """The node's clock has jumped, or its process was paused."""
    UNSEEN = enum.auto()
    """Other notes may lie between the two."""


class _Step(NamedTuple):
    """Two clock notes of one node."""

    before: Clocks
    after: Clocks
    how: _How

    def moment(self, wall_ms: int) -> int:
        """Return the moment within this step that is nearest to a wall time.

        The node has the same data at all moments between two of its notes.
        """
        wanted = moment_of(wall_ms << LOGIC_BITS)
        return max(min(wanted, just_before(self.after).stamp), moment_of(self.before.stamp))


class _Pass(NamedTuple):
    """A step in which the clock of a node goes past the wanted time."""

    moment: int
    until: int
    """The stamp of the next note."""
    node: NodeId
    how: _How
    is_certain: bool


def occurrences_of(chains: Sequence[Chain], wall_ms: int, notes_of: NotesOf) -> list[Occurrence]:
    """Return the moments that a wall time can mean, in order. Usually there is one.

    Each of them includes all that was logged up to that time.
    """
    passes = sorted(
        (
            each
            for node in {chain.node for chain in chains}
            for each in _passes_of([chain for chain in chains if chain.node == node], wall_ms, notes_of)
        ),
        key=lambda each: (each.moment, each.node),
    )
    shown = _shown(chains, [each for each in passes if each.how is _How.RUNNING], wall_ms, notes_of)
    return shown or _skipped(chains, [each for each in passes if each.how in {_How.RESTART, _How.JUMP}], notes_of)


def wall_time_at(chains: Sequence[Chain], clocks: Clocks, notes_of: NotesOf) -> Clocks:
    """Return `clocks`, with the median wall time of the running nodes if its own wall time is far from that."""
    steps = _steps_at(chains, clocks.stamp, notes_of).values()
    walls_ms = [step.before.wall_ms for step in steps if step.how is _How.RUNNING]
    usual_ms = median_high(walls_ms or [clocks.wall_ms])
    return clocks if abs(usual_ms - clocks.wall_ms) <= TOGETHER_MS else Clocks(clocks.stamp, usual_ms)


def _shown(chains: Sequence[Chain], passes: list[_Pass], wall_ms: int, notes_of: NotesOf) -> list[Occurrence]:
    """Group the passes of running nodes by the occasion at which they happened."""
    groups: list[list[_Pass]] = []
    agreed_before: set[NodeId] = set()
    has_majority: dict[_Pass, bool] = {}
    for each in passes:
        steps = _steps_at(chains, each.moment, notes_of)
        running = {node: step.before.wall_ms for node, step in steps.items() if step.how is _How.RUNNING}
        agreed = {each.node, *(node for node, own_ms in running.items() if abs(own_ms - wall_ms) <= TOGETHER_MS)}
        against = len(running.keys() - agreed)
        if len(agreed) < against:
            continue
        has_majority[each] = len(agreed) > against
        nodes = {earlier.node for earlier in groups[-1]} if groups else set()
        if nodes and each.node not in nodes and (each.node in agreed_before or nodes & agreed):
            groups[-1].append(each)
        else:
            groups.append([each])
        agreed_before = agreed
    return [
        Occurrence(
            median_high(each.moment for each in group),
            len(groups) == 1 and 2 * sum(each.is_certain and has_majority[each] for each in group) > len(group),
        )
        for group in groups
    ]


def _skipped(chains: Sequence[Chain], passes: list[_Pass], notes_of: NotesOf) -> list[Occurrence]:
    """Return the candidate moments for a time that no node's clock has shown.

    If the whole cluster was down at that time, the right moment is when its last node stopped.
    """
    found = []
    for each, following in zip(passes, [*passes[1:], None], strict=False):
        if following is None or following.moment >= each.until:
            present = _steps_at(chains, each.moment, notes_of)
            down = [
                other for other in passes if other.how is _How.RESTART and other.moment <= each.moment < other.until
            ]
            are_all_down = present.keys() <= {other.node for other in down}
            found.append(
                Occurrence(each.moment, are_all_down and 2 * sum(other.is_certain for other in down) > len(down))
            )
    certain = [each for each in found if each.is_certain]
    return certain if len(certain) == 1 else [Occurrence(each.moment, is_certain=False) for each in found]


def _passes_of(chains: list[Chain], wall_ms: int, notes_of: NotesOf) -> list[_Pass]:
    """Return each occasion at which the clock of one node went past a time."""
    steps = list(_history(chains, wall_ms, notes_of))
    found: list[int] = []
    is_earlier, highest_ms = True, 0
    for index, step in enumerate(steps):
        if is_earlier and step.after.wall_ms > wall_ms:
            found.append(index)
            is_earlier, highest_ms = False, step.after.wall_ms
        elif step.after.wall_ms <= min(wall_ms, highest_ms - _STEP_MS):
            is_earlier = True
        highest_ms = max(highest_ms, step.after.wall_ms)

    def is_certain(index: int) -> bool:
        step = steps[index]
        if is_earlier:
            # The clock was set back, and the time has not come again before the end of the archive.
            return False
        if step.how is _How.RUNNING:
            # A machine that boots with its clock ahead goes past the time in a restart, before that time has come.
            return all(
                other == index or steps[other].how is _How.JUMP or (steps[other].how is _How.RESTART and other < index)
                for other in found
            )
        return (
            step.how is _How.RESTART
            and all(each.after.wall_ms <= step.before.wall_ms + _STEP_MS for each in steps[:index])
            and all(each.after.wall_ms >= step.after.wall_ms - _STEP_MS for each in steps[index:])
        )

    return [
        _Pass(
            steps[index].moment(wall_ms), steps[index].after.stamp, chains[0].node, steps[index].how, is_certain(index)
        )
        for index in found
    ]


def _history(chains: list[Chain], wall_ms: int, notes_of: NotesOf) -> Iterator[_Step]:
    """Yield the steps of one node's clock: note by note where it may pass `wall_ms`, and elsewhere in long steps."""
    last = Clocks(0, 0)
    runs = sorted(((chain, run) for chain in chains for run in chain.runs), key=lambda each: each[1].stamps[-1])
    for chain, run in runs:
        for index in _turning_points(run.walls_ms, wall_ms):
            may_pass = index > 0 or run.walls_ms[0] > wall_ms
            steps = _steps_in(chain, run, index, notes_of) if may_pass else []
            if steps or index:
                yield _Step(last, steps[0].before if steps else run.clocks(index - 1), _How.UNSEEN)
                last = steps[0].before if steps else run.clocks(index - 1)
            yield from steps or [_Step(last, run.clocks(index), _How.UNSEEN)]
            last = run.clocks(index)
        yield _Step(last, run.clocks(-1), _How.UNSEEN)
        last = run.clocks(-1)


def _turning_points(walls_ms: Iterable[int], wall_ms: int) -> list[int]:
    """Return the indexes of a run's first piece, and of the pieces in which the clock passes a time or is set back."""
    pairs = enumerate(pairwise(walls_ms), start=1)
    return [0, *(index for index, (old, new) in pairs if old <= wall_ms < new or new < old - _STEP_MS)]


def _steps_in(chain: Chain, run: Run, index: int, notes_of: NotesOf) -> list[_Step]:
    """Return the steps that end at the clock notes of a piece."""
    notes = notes_of(chain, run[index])
    if notes is None:
        return []
    earlier = [run.clocks(index - 1)] if index and run.stamps[index - 1] else []
    # A piece that was stored again repeats notes.
    new = [clocks for clocks in notes.clocks if not earlier or clocks.stamp >= earlier[0].stamp]
    steps = []
    for before, after in pairwise([*earlier, *new]):
        if abs(after.wall_ms - before.wall_ms) <= TOGETHER_MS:
            steps.append(_Step(before, after, _How.RUNNING))
        else:
            is_restart = notes.begins_segment and bool(earlier) and not steps
            steps.append(_Step(before, after, _How.RESTART if is_restart else _How.JUMP))
    return steps


def _steps_at(chains: Iterable[Chain], moment: int, notes_of: NotesOf) -> dict[NodeId, _Step]:
    """Return the notes on both sides of a moment, for each node that has them."""
    return {
        chain.node: step
        for chain in chains
        for run in chain.runs
        if (index := bisect_right(run.stamps, moment)) < len(run)
        for step in _steps_in(chain, run, index, notes_of)
        if step.before.stamp <= moment < step.after.stamp
    }
