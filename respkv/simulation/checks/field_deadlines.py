"""Checks of hashes and sets whose elements expire. A member counts as a field here.

Each field is added once, and `elements` checks that it is not lost early.
The checks compare each read of a field with the expiry times that requests have set, or may have set.

Rule 1: a field is not read after the latest time that any request may have given it, unless it may have none.
Rule 2: a field whose expiry was put off in time stays until the new one, whatever was set before.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from respkv.simulation.checks.elements import GIVING_TTL, PERSISTING, Story, element_ttl, final_names, stories
from respkv.simulation.checks.promises import SAME_MOMENT_S, is_done_before, is_excused, is_fresh
from respkv.simulation.history import END, EXPIRING, NEVER, Outcome, Request, family_of
from respkv.simulation.world import World

TIMING: Final = GIVING_TTL | PERSISTING


class Deadline(NamedTuple):
    """What a request has set, or may have set. It passes between the two times."""

    request: Request
    from_s: float
    by_s: float
    is_certain: bool


def _deadlines(world: World, slack_s: float) -> dict[tuple[bytes, bytes], list[Deadline]]:
    """Return them by key and field. Times are those of the simulation, with room for the errors of clocks."""
    found: defaultdict[tuple[bytes, bytes], list[Deadline]] = defaultdict(list)
    for request in world.history.requests:
        words, is_done = request.words, request.outcome is Outcome.DONE
        if words[0] not in TIMING or request.outcome is Outcome.REFUSED or request.reply in ([-2], [-1], [None]):
            continue
        if not words[1].startswith(b"f"):
            continue
        name, ttl_s = element_ttl(words)
        by_s = request.replied + ttl_s + slack_s if is_done else NEVER
        deadline = Deadline(
            request, request.invoked + ttl_s - slack_s, by_s, is_done and not is_excused(world, request)
        )
        found[request.stored(words[1]), name].append(deadline)
    return found


def check_field_deadlines(world: World) -> Iterator[str]:
    if not world.scenario.fields:
        return
    slack_s = world.skew_s() + SAME_MOMENT_S
    by_field, told = _deadlines(world, slack_s), stories(world.history, slack_s=world.skew_s() + 1.0)
    final = {key: final_names(world, key) for key in told if family_of(key) == b"f"}
    for (key, name), deadlines in sorted(by_field.items()):
        story = told[key]
        if name not in story.added:
            continue
        for read, names in [*story.reads, (END, final[key])]:
            if read is not END and not is_fresh(world, read):
                continue
            from_s, by_s = (world.schedule.now,) * 2 if read is END else (read.invoked, read.replied)
            if name in names and _has_expired(story, name, deadlines, read, at_s=from_s):
                yield f"{key!r}: the expired field {name!r} was read: {read} after {deadlines[-1].request}"
            if name not in names and _is_kept(world, story, name, deadlines, read=read, until_s=by_s):
                yield f"{key!r}: the field {name!r} is gone before its time: {read} after {deadlines[-1].request}"


def _has_expired(story: Story, name: bytes, deadlines: list[Deadline], read: Request, *, at_s: float) -> bool:
    """Return whether a field must have expired by `at_s`, so that no read may return it (rule 1).

    A deadline that was set later than the value is undone with a copy that expires as a whole.
    """
    may_be_undone = any(each.request.words[0] in EXPIRING for each in story.removals)
    has_one = any(
        each.request is story.added[name]
        or (each.is_certain and is_done_before(each.request, read) and not may_be_undone)
        for each in deadlines
    )
    return has_one and all(each.by_s < at_s for each in deadlines)


def _is_kept(
    world: World, story: Story, name: bytes, deadlines: list[Deadline], *, read: Request, until_s: float
) -> bool:
    """Return whether the last request has extended a field's life in time, so that a read must find it (rule 2)."""
    *earlier, last = deadlines
    if not last.is_certain or not is_done_before(last.request, read) or last.from_s <= until_s:
        return False
    others = [each for each in story.removals if each.request.words[0] not in TIMING]
    if any(each.name in {None, name} and story.added[name].invoked <= each.until for each in others):
        return False
    # With sloppy or small quorums, a leader may not know of the request when the earlier time has come.
    return (
        is_fresh(world, last.request)
        and not is_excused(world, story.added[name])
        and all(
            each.request.outcome is Outcome.DONE
            and each.request.replied + world.skew_s() < last.request.invoked
            and last.request.replied < each.from_s
            for each in earlier
        )
    )
