"""What clients did with one JSON document, and the check of what a read shows.

Each value has a unique *tag*. A value is either its tag as a string, or a *box* like `{"b7": {"n": 1, "l": [...], "a":
..., "b": ...}}`. Paths lead through tags, so a reply says which value a command has changed, whatever happened to the
document meanwhile. Each increment of `n` is another power of two.

Rule 1: Each value that a read shows was written to that place, once, by a request that was not refused. No blank (the
placeholder of a removed value) is shown.
Rule 2: A value is shown if its box is, unless it has a *rival*: a write or removal of its place that may be later.
Rule 3: A box that is shown has its acknowledged increments, and its appended elements in the order of time.
Rule 4: A value is not shown once a deletion has found it. A value that was written together with its box is not shown
once it has been overwritten.
Rule 5: Rules 2 to 4 do not hold inside a box while a removal of the box may be late or lost, because the box's cells
are garbage-collected meanwhile.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from respkv.datatypes.collection import open_record
from respkv.datatypes.json import orphans
from respkv.datatypes.json.cells import (
    BODY,
    CONTENTS,
    DOCUMENT,
    ID_BYTES,
    LINK,
    MASK_BITS,
    ROOT,
    blanks_of,
    body_of,
    links_in,
    member_id,
    scalar_of,
    split,
    target_of,
)
from respkv.simulation.history import Outcome, Request

NUMBER, LIST = "n", "l"
FIRST_NUMBER: Final = 1
"""The first value of `n`. It is not 0, because a blank looks like 0."""
_NO_MATCH: Final[tuple[object, ...]] = (None, 0, [], b"[]")


def may_have_hit(request: Request) -> bool:
    """Return whether a command may have changed the value at its path."""
    return request.reply not in _NO_MATCH if request.outcome is Outcome.DONE else request.outcome is not Outcome.REFUSED


def has_hit(request: Request) -> bool:
    return request.outcome is Outcome.DONE and may_have_hit(request)


@dataclass(slots=True, eq=False)
class Value:
    """A string or a box."""

    tag: str
    box: Value | None
    """The box that contains this value. None for the whole document."""
    key: str
    """The key of this value in `box`, or LIST for an element of the list there."""
    is_box: bool
    came_with_box: bool
    inside: list[Value] = field(default_factory=list)
    request: Request | None = None
    """The request that writes this value. None until it is sent."""
    removals: list[Request] = field(default_factory=list)
    """The deletions that look for this value."""
    clearings: list[Request] = field(default_factory=list)
    """The requests that empty the list of this box."""
    increments: dict[int, Request] = field(default_factory=dict)

    def written(self) -> Any:
        """Return the value as the JSON object or string that is sent."""
        if not self.is_box:
            return self.tag
        elements = [each.written() for each in self.inside if each.key == LIST]
        members = {each.key: each.written() for each in self.inside if each.key != LIST}
        return {self.tag: {NUMBER: FIRST_NUMBER, LIST: elements, **members}}

    def note_sent(self, request: Request) -> None:
        """Record the request that wrote this value, and the values that came with it.

        Other values inside are skipped: another client may have read the box before the reply, and written into it.
        """
        self.request = request
        for each in self.inside:
            if each.came_with_box:
                each.note_sent(request)

    def path(self) -> str:
        """Return the path of the members of a box."""
        if self.box is None:
            return f"$.{self.tag}"
        return f"{self.box.path()}.{self.key}{'[*]' * (self.key == LIST)}.{self.tag}"

    def own_path(self) -> str:
        """Return a path that finds this value, and no other one in its place."""
        assert self.box is not None
        condition = f"@.{self.tag}" if self.is_box else f'@=="{self.tag}"'
        return f"{self.box.path()}{f'.{LIST}' * (self.key == LIST)}[?({condition})]"


@dataclass(slots=True)
class Story:
    """What clients did with one key."""

    database: int
    key: bytes
    documents: list[Value] = field(default_factory=list)
    values: dict[str, Value] = field(default_factory=dict)
    requests: list[Request] = field(default_factory=list)
    """All requests that write."""
    deletions: list[Request] = field(default_factory=list)
    expiries: list[Request] = field(default_factory=list)
    reads: list[Request] = field(default_factory=list)
    exponents: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    def values_in(self, text: object) -> list[Value]:
        """Return the values that a reply of JSON.GET mentions, the oldest first."""
        return [each for tag, each in self.values.items() if isinstance(text, bytes) and f'"{tag}"'.encode() in text]


@dataclass(slots=True)
class Reading:
    """Checks one reply of JSON.GET against the story of its key."""

    story: Story
    is_due: Callable[[Request], bool]
    """Whether the reply must show the effect of a request, if the request had any."""
    is_settled: Callable[[Request], bool]
    """Whether the reply shows all of a request's effect or none, including the garbage collection it caused (rule
    5)."""
    is_earlier: Callable[[Request, Request], bool]
    """Whether the first request has surely lost against the second."""
    flushes: list[Request]

    def violations(self, text: bytes | None) -> Iterator[str]:
        shown = [] if text is None else [json.loads(text, object_pairs_hook=_without_doubles)]
        return self._check_place(self.story.documents, shown, is_whole=True)

    def _rivals(self, value: Value, request: Request) -> list[Request]:
        """Return the requests that may have removed or hidden a value."""
        story, box = self.story, value.box
        if box is None:
            others, rivals = story.documents, list(story.deletions)
        elif value.key == LIST:
            others, rivals = [value], list(box.clearings)
        else:
            others, rivals = [each for each in box.inside if each.key == value.key], []
        rivals += [each.request for each in others if each is not value and each.request and not each.came_with_box]
        rivals += [removal for each in others for removal in each.removals]
        rivals = [each for each in rivals if not self.is_earlier(each, request)]
        return [*filter(may_have_hit, rivals + story.expiries * (box is None)), *self.flushes * (box is None)]

    def _endings(self, value: Value) -> list[Request]:
        """Return the requests after which a value must not be shown (rule 4)."""
        endings = list(value.removals)
        if value.came_with_box and value.box is not None:
            later = [each for each in value.box.inside if each.key == value.key and not each.came_with_box]
            endings += value.box.clearings if value.key == LIST else [each.request for each in later if each.request]
        return [each for each in endings if has_hit(each) and self.is_due(each)]

    def _check_place(self, written: list[Value], shown: list[Any], *, is_whole: bool) -> Iterator[str]:
        """Compare what is shown under one key, or in one list, with all values that were written there."""
        waiting, found = {each.tag: each for each in written}, []
        for member in shown:
            value = waiting.pop(_tag_of(member), None)
            if value is None or value.is_box == isinstance(member, str):
                yield f"{member!r:.60} is shown twice, or where it was not written"
            elif value.request is not None:
                found.append(value.request)
                yield from self._check_value(value, value.request, member, is_whole=is_whole)
        for first, second in itertools.combinations(found, 2):
            if first.words[0] == second.words[0] == b"JSON.ARRAPPEND" and self.is_earlier(second, first):
                yield f"the element of {first} stands before that of {second}"
        for value in waiting.values() if is_whole else ():
            request = value.request
            is_due = request is not None and (value.came_with_box or (has_hit(request) and self.is_due(request)))
            if request is not None and is_due and not self._rivals(value, request):
                yield f"{value.tag} is lost: {request}"

    def _check_value(self, value: Value, request: Request, member: Any, *, is_whole: bool) -> Iterator[str]:
        if not may_have_hit(request):
            yield f"{value.tag} is shown, although nothing was done: {request}"
        if is_whole:
            yield from [f"{value.tag} is still shown after {each}" for each in self._endings(value)]
        if not value.is_box:
            return
        is_whole = is_whole and all(map(self.is_settled, self._rivals(value, request)))
        members = dict(member[value.tag])
        yield from self._check_number(value, members.pop(NUMBER, None), is_whole=is_whole)
        places = {key: [each] for key, each in members.items()} | {LIST: members.get(LIST)}
        for key in sorted(places.keys() | {each.key for each in value.inside}):
            shown = places.get(key, [])
            if isinstance(shown, list):
                written = [each for each in value.inside if each.key == key]
                yield from self._check_place(written, shown, is_whole=is_whole)
            else:
                yield f"the list of {value.tag} is {shown!r}"

    def _check_number(self, box: Value, number: object, *, is_whole: bool) -> Iterator[str]:
        possible = FIRST_NUMBER + sum(amount for amount, each in box.increments.items() if may_have_hit(each))
        if not isinstance(number, int) or number & ~possible or not number & FIRST_NUMBER:
            yield f"the number of {box.tag} is {number!r}, which is no sum of {FIRST_NUMBER} and its increments"
            return
        for amount, request in box.increments.items() if is_whole else ():
            if not number & amount and has_hit(request) and self.is_due(request):
                yield f"an increment is lost: {request}"


def _tag_of(member: Any) -> str:
    if isinstance(member, dict) and len(member) == 1 and isinstance(next(iter(member.values())), dict):
        return str(next(iter(member)))
    return member if isinstance(member, str) else ""


def _without_doubles(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    assert len(dict(pairs)) == len(pairs), f"a document has a key twice: {pairs}"
    return dict(pairs)


def check_cells(record: bytes) -> Iterator[str]:
    """Check that a record with all writes keeps the cells that a later merge needs, where another link or body wins."""
    opened = open_record(record)
    if DOCUMENT not in opened.parts or CONTENTS not in opened.parts:
        return
    root, cells = opened.parts[DOCUMENT].cells.get(ROOT), opened.parts[CONTENTS].cells
    dead = set(orphans.dead_names(cells, opened.context, root=root))
    living = [name for name in cells if name not in dead]
    for cell in [root, *(cells.get(name) for name in living if split(name)[1] == LINK)]:
        if any(not scalar_of(link) and target_of(link) + BODY not in cells for link in links_in(cell)):
            yield "a link has lost its body"
    for body in [body_of(cells, name[:ID_BYTES]) for name in living if split(name)[1] == BODY]:
        for mask, bits in blanks_of(body).items():
            container, _, number = split(mask)
            first, blanks = int.from_bytes(number, "big") * MASK_BITS, int.from_bytes(bits, "little")
            inside = [member_id(container, first + bit) + BODY for bit in range(MASK_BITS) if blanks >> bit & 1]
            if not all(orphans.is_covered(cells, name) for name in inside):
                yield "a blank has neither a link nor a mask"
