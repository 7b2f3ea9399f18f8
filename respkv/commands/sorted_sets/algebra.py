"""Unions, intersections and differences of sorted sets.

A set takes part like a sorted set in which every score is 1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.commands.shared.elements import elements_of
from respkv.commands.shared.gathering import check_several
from respkv.commands.shared.options import options_in, parse_choice
from respkv.commands.sorted_sets.basic import Scored, scored, store
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.sets import SET_KIND
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import READ, WRITE
from respkv.errors import ClientError, SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.pulse import PULSE
from respkv.resp.budget import PART_BYTES
from respkv.resp.numbers import parse_at_least, parse_double, parse_integer
from respkv.resp.writer import bulks, integer
from respkv.versions.records import SET

_WEIGHTS = "[WEIGHTS weight:integer ...] [AGGREGATE <SUM | MIN | MAX>]"
_IN_PARTS: Final = "ZSCAN on one sorted set, and ZMSCORE or ZADD on the others"
Scores = dict[bytes, float]


def _number(score: float) -> float:
    """Return 0 in place of NaN, which comes from infinity - infinity or infinity * 0."""
    return score if score == score else 0.0  # noqa: PLR0124


_AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": lambda left, right: _number(left + right),
    b"MIN": min,
    b"MAX": max,
}


class _Sources:
    """The sets that a command reads, and its options."""

    def __init__(self, db: Keyspace, words: list[bytes]) -> None:
        self.operation = words[0].upper().removesuffix(b"STORE")
        is_stored = self.operation != words[0].upper()
        start = 2 if is_stored else 1
        count = parse_integer(words[start])
        if count < 1:
            raise ClientError(f"at least 1 input key is needed for '{words[0].decode().lower()}' command")
        place = start + 1 + count
        if place > len(words):
            raise SyntaxProblemError
        self.scores = _read_all(db, words, words[start + 1 : place])
        self.aggregate = _AGGREGATES[b"SUM"]
        self.is_scored = False
        self.limit = 0
        weights: list[float] = []
        counts = {b"WEIGHTS": count, b"AGGREGATE": 1} if self.operation in {b"ZUNION", b"ZINTER"} else {}
        if not is_stored:
            counts |= {b"LIMIT": 1} if self.operation == b"ZINTERCARD" else {b"WITHSCORES": 0}
        for option, arguments in options_in(words[place:], counts):
            if option == b"WEIGHTS":
                weights = [parse_double(word, "weight value is not a float") for word in arguments]
            elif option == b"WITHSCORES":
                self.is_scored = True
            elif option == b"LIMIT":
                self.limit = parse_at_least(0, arguments[0], "LIMIT can't be negative")
            else:
                self.aggregate = _AGGREGATES[parse_choice(arguments[0], tuple(_AGGREGATES))]
        for number, weight in enumerate(weights):
            self.scores[number] = {name: score * weight for name, score in self.scores[number].items()}


def _read_all(db: Keyspace, words: list[bytes], names: list[bytes]) -> list[Scores]:
    """Return the scores of each key. A repeated key counts as a copy, because it can have another weight."""
    parts = {key: _part_of(db, key) for key in dict.fromkeys(names)}
    check_several(db, words, [part.cells for part in parts.values()])
    budget = db.limits.budget()
    scores: dict[bytes, Scores] = {}
    for key in names:
        if key in scores:
            budget.spend(len(scores[key]) * PART_BYTES)
        else:
            part = parts[key]
            scores[key] = part.scores() if isinstance(part, SortedSet) else dict.fromkeys(part.cells, 1.0)
    return [scores[key] for key in names]


def _part_of(db: Keyspace, key: bytes) -> Part:
    return elements_of(db, key, SET_KIND) if db.kind(key) == SET else elements_of(db, key, SORTED_SET_KIND)


def _union(sources: _Sources) -> Scores:
    found: Scores = {}
    for scores in sorted(sources.scores, key=len):
        for name, score in scores.items():
            found[name] = sources.aggregate(found[name], _number(score)) if name in found else _number(score)
    return found


def _intersection(sources: _Sources) -> Scores:
    smallest, *others = sorted(sources.scores, key=len)
    found: Scores = {}
    for name, score in smallest.items():
        if all(name in other for other in others):
            total = _number(score)
            for other in others:
                total = sources.aggregate(total, other[name])
            found[name] = total
            if len(found) == sources.limit:
                break
    return found


def _difference(sources: _Sources) -> Scores:
    first, *others = sources.scores
    return {name: score for name, score in first.items() if not any(name in other for other in others)}


_COMBINE: Final = {b"ZUNION": _union, b"ZINTER": _intersection, b"ZDIFF": _difference}


def _combined(sources: _Sources) -> list[Scored]:
    scored = [(score, name) for name, score in _COMBINE[sources.operation](sources).items()]
    PULSE.announce(len(scored))
    return sorted(scored)


@key_command(
    "ZDIFF numkeys:integer key ... [WITHSCORES]", flags="readonly", group="sorted-set", since="6.2.0", instead=_IN_PARTS
)
@key_command(
    f"ZINTER numkeys:integer key ... {_WEIGHTS} [WITHSCORES]",
    flags="readonly",
    group="sorted-set",
    since="6.2.0",
    instead=_IN_PARTS,
)
@key_command(
    f"ZUNION numkeys:integer key ... {_WEIGHTS} [WITHSCORES]",
    flags="readonly",
    group="sorted-set",
    since="6.2.0",
    instead=_IN_PARTS,
)
def zunion(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the union, the intersection or the difference of sorted sets."""
    sources = _Sources(db, words)
    found = _combined(sources)
    return scored(found, db.resp) if sources.is_scored else bulks([name for _, name in found])


@write_command(
    "ZDIFFSTORE destination:key numkeys:integer key ...",
    flags="write denyoom",
    group="sorted-set",
    since="6.2.0",
    access=(WRITE, READ),
    event=KeyEvents("zdiffstore", only_del=True),
    key_flags="OW update, RO access",
    instead=_IN_PARTS,
)
@write_command(
    f"ZINTERSTORE destination:key numkeys:integer key ... {_WEIGHTS}",
    flags="write denyoom",
    group="sorted-set",
    since="2.0.0",
    access=(WRITE, READ),
    event=KeyEvents("zinterstore", only_del=True),
    key_flags="OW update, RO access",
    instead=_IN_PARTS,
)
@write_command(
    f"ZUNIONSTORE destination:key numkeys:integer key ... {_WEIGHTS}",
    flags="write denyoom",
    group="sorted-set",
    since="2.0.0",
    access=(WRITE, READ),
    event=KeyEvents("zunionstore", only_del=True),
    key_flags="OW update, RO access",
    instead=_IN_PARTS,
)
def zunionstore(db: Keyspace, words: list[bytes]) -> bytes:
    """Stores the union, the intersection or the difference of sorted sets in a key."""
    return store(db, words[1], _combined(_Sources(db, words)))


@key_command(
    "ZINTERCARD numkeys:integer key ... [LIMIT limit:integer]",
    flags="readonly",
    group="sorted-set",
    since="7.0.0",
    instead=_IN_PARTS,
)
def zintercard(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the number of members of the intersect of multiple sorted sets."""
    return integer(len(_intersection(_Sources(db, words))))
