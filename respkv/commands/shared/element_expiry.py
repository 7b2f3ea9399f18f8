"""What the commands for expiring fields and those for expiring members share. A `Family` has their differences.

Their events depend on what they find, so they publish them themselves.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from respkv.commands.shared.elements import bound_for, elements_of, remove
from respkv.commands.shared.expiry import (
    COMMAND_UNITS,
    UNITS,
    Unit,
    are_met,
)
from respkv.commands.shared.gathering import check_named
from respkv.commands.shared.options import Options
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.expirable import ExpirableKind
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX
from respkv.datatypes.types.unexpired import expiry_of_element
from respkv.errors import ArgumentCountError, ClientError, NotAnIntegerError, as_text
from respkv.keyspace import expiring
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import NO_EVENT, KeyEvents
from respkv.resp.numbers import INTEGER_MAX, parse_integer
from respkv.resp.writer import ONE, ZERO, array, integer
from respkv.versions.records import HASH

NO_ELEMENT: Final = -2
NO_EXPIRY: Final = -1
NOT_MET: Final = 0
CHANGED: Final = 1
DELETED: Final = 2
"""What commands reply for each element."""
COUNT_MAX: Final = 2**31 - 1

CONDITION: Final = "[NX | XX | GT | LT]"
OWN_EVENTS: Final = KeyEvents(NO_EVENT, omits_del=True)


class Family:
    """The type, the keywords and the events of the commands on hashes, or of those on sets."""

    def __init__(self, kind: ExpirableKind, *, noun: str, written: str, removed: str) -> None:
        self.kind, self.noun = kind, noun
        self.has_values = kind.code == HASH
        self.shown = f"{noun.upper()}S"
        self.keyword = self.shown.encode()
        self.if_none, self.if_all = self.keyword[:1] + b"NX", self.keyword[:1] + b"XX"
        self.written, self.removed = written, removed
        self.given_expiry, self.persisted = f"{kind.name[0]}expire", f"{kind.name[0]}persist"
        """The names of the events."""


# --- arguments


def _parse_count(word: bytes, *, most: int, text: str) -> int:
    try:
        count = parse_integer(word)
    except NotAnIntegerError:
        raise ClientError(text) from None
    if not 0 < count <= most:
        raise ClientError(text)
    return count


def parse_names(words: list[bytes], family: Family) -> list[bytes]:
    """Return the elements of a command without options."""
    if words[2].upper() != family.keyword:
        raise ClientError(f"Mandatory argument {family.shown} is missing or not at the right position")
    text = f"Number of {family.noun}s must be a positive integer"
    if _parse_count(words[3], most=INTEGER_MAX, text=text) != len(words) - 4:
        raise ClientError(f"The `num{family.noun}s` parameter must match the number of arguments")
    return words[4:]


def _parse_listed(words: list[bytes], place: int, *, width: int, text: str) -> list[bytes]:
    """Return the words that follow FIELDS or MEMBERS, `width` for each element. `text` refuses their count."""
    count = _parse_count(words[place + 1], most=COUNT_MAX, text=text)
    if place + 2 + width * count > len(words):
        raise ClientError("wrong number of arguments")
    return words[place + 2 : place + 2 + width * count]


def _parse_time(word: bytes, unit: Unit, *, command: bytes, now_ms: int) -> int:
    number = parse_integer(word)
    if number < 0:
        raise ClientError("invalid expire time, must be >= 0")
    at_ms = number * unit.length_ms + (now_ms if unit.is_relative else 0)
    if at_ms > DEADLINE_MS_MAX:
        raise ClientError(f"invalid expire time in '{as_text(command).lower()}' command")
    return at_ms


def _parse_conditions(words: list[bytes], family: Family) -> tuple[list[bytes], Options]:
    """Return the elements of HEXPIRE and the like, and the condition. They may come in any order."""
    names: list[bytes] = []
    conditions: Options = {}
    place = 3
    while place < len(words):
        word = words[place].upper()
        if word == family.keyword:
            if names:
                raise ClientError(f"{family.shown} keyword specified multiple times")
            if place + 2 >= len(words):
                raise ClientError(f"{family.shown} requires at least num{family.noun}s and one {family.noun} argument")
            text = f"Parameter `num{family.noun.capitalize()}s` should be greater than 0"
            names = _parse_listed(words, place, width=1, text=text)
            place += 1 + len(names)
        elif word in {b"NX", b"XX", b"GT", b"LT"}:
            conditions[word] = None
        else:
            raise ClientError(f"unknown argument: {as_text(words[place])}")
        place += 1
    if not names:
        raise ClientError(f"missing {family.shown} argument")
    if len(conditions) > 1:
        raise ClientError("Multiple condition flags specified")
    return names, conditions


class Arguments:
    """The arguments of HGETEX, HSETEX or SADDEX, which may come in any order."""

    __slots__ = ("at_ms", "condition", "expiry", "listed")

    def __init__(self, words: list[bytes], family: Family, *, sets: bool, now_ms: int) -> None:
        self.listed: list[bytes] = []
        """The names, for HSETEX each with its value."""
        self.expiry = b""
        """The option that concerns expiry."""
        self.at_ms: int | None = None
        self.condition = b""
        place = 2
        while place < len(words):
            place += self._take(words, place, family, sets=sets, now_ms=now_ms)
        if not self.listed:
            raise ClientError(f"missing {family.shown} argument")

    def _take(self, words: list[bytes], place: int, family: Family, *, sets: bool, now_ms: int) -> int:
        """Take the option at a place, and return how many words it has."""
        word, timeless = words[place].upper(), b"KEEPTTL" if sets else b"PERSIST"
        if word == family.keyword:
            if self.listed:
                raise ClientError(f"{family.shown} keyword specified multiple times")
            if place + 1 == len(words):
                raise ArgumentCountError(words[0])
            width = 2 if sets and family.has_values else 1
            self.listed = _parse_listed(words, place, width=width, text=f"invalid number of {family.noun}s")
            return 2 + len(self.listed)
        if sets and word in {family.if_none, family.if_all}:
            if self.condition:
                choices = f"{family.if_all.decode()} or {family.if_none.decode()}"
                raise ClientError(f"Only one of {choices} arguments can be specified")
            self.condition = word
            return 1
        if word != timeless and word not in UNITS:
            raise ClientError(f"unknown argument: {as_text(words[place])}")
        if self.expiry:
            raise ClientError(f"Only one of EX, PX, EXAT, PXAT or {timeless.decode()} arguments can be specified")
        self.expiry = word
        if word == timeless:
            return 1
        if place + 1 == len(words):
            raise ClientError("missing expire time")
        self.at_ms = _parse_time(words[place + 1], UNITS[word], command=words[0], now_ms=now_ms)
        return 2


# --- changes


def _publish(db: Keyspace, key: bytes, events: list[str]) -> None:
    if db.observer is not None:
        for event in events:
            db.add_event((event, key))


def _delete(db: Keyspace, key: bytes, family: Family, elements: Part, *, names: list[bytes]) -> None:
    """Delete elements that exist, because they were given a time that has passed."""
    _publish(db, key, [family.removed, "del"] if len(names) == len(elements) else [family.removed])
    remove(db, key, family.kind, names)


def existing(elements: Part, names: list[bytes]) -> list[bytes]:
    return [name for name in dict.fromkeys(names) if name in elements.cells]


def expire(
    db: Keyspace,
    key: bytes,
    family: Family,
    elements: Part,
    *,
    names: list[bytes],
    at_ms: int,
    conditions: Container[bytes] = (),
) -> None:
    """Let elements expire that exist, or delete them if their time has passed."""
    if not names:
        return
    if at_ms <= db.now_ms:
        _delete(db, key, family, elements, names=names)
        return
    db.features.check(expiring.FEATURES[family.kind.code])
    written, bound = expiring.write_expiring(db, key, family.kind.code), bound_for(db, conditions)
    for name in names:
        written.set_expiry(name, at_ms, bound)
    _publish(db, key, [family.given_expiry])


def persist(db: Keyspace, key: bytes, family: Family, elements: Part, *, names: list[bytes]) -> list[bytes]:
    """Remove the expiry of elements, and return those that had one."""
    found = [name for name in existing(elements, names) if expiry_of_element(elements, name) is not None]
    if found:
        written = expiring.write_expiring(db, key, family.kind.code)
        for name in found:
            written.persist(name, is_merged=db.rules.merges_writes)
        _publish(db, key, [family.persisted])
    return found


# --- whole commands


def run_expire(db: Keyspace, words: list[bytes], family: Family) -> bytes:
    """Run HEXPIRE, SEXPIRE or one of their variants."""
    elements = elements_of(db, words[1], family.kind)
    at_ms = _parse_time(words[2], COMMAND_UNITS[words[0][1:].upper()], command=words[0], now_ms=db.now_ms)
    names, conditions = _parse_conditions(words, family)
    check_named(db, words[1], family.kind.code, len(names))
    is_past = at_ms <= db.now_ms
    changed: dict[bytes, None] = {}
    codes: list[int] = []
    for name in names:
        if name not in elements.cells or (is_past and name in changed):
            codes.append(NO_ELEMENT)
        elif are_met(conditions, when=at_ms, current=at_ms if name in changed else expiry_of_element(elements, name)):
            changed[name] = None
            codes.append(DELETED if is_past else CHANGED)
        else:
            codes.append(NOT_MET)
    expire(db, words[1], family, elements, names=list(changed), at_ms=at_ms, conditions=conditions)
    return array([integer(code) for code in codes])


def run_persist(db: Keyspace, words: list[bytes], family: Family) -> bytes:
    """Run HPERSIST or SPERSIST."""
    elements = elements_of(db, words[1], family.kind)
    names = parse_names(words, family)
    check_named(db, words[1], family.kind.code, len(names))
    changed = set(persist(db, words[1], family, elements, names=names))
    codes: list[int] = []
    for name in names:
        codes.append(CHANGED if name in changed else NO_EXPIRY if name in elements.cells else NO_ELEMENT)
        changed.discard(name)
    return array([integer(code) for code in codes])


def run_ttl(db: Keyspace, words: list[bytes], family: Family) -> bytes:
    """Run HTTL, STTL or one of their variants."""
    elements, unit = elements_of(db, words[1], family.kind), COMMAND_UNITS[words[0][1:].upper()]
    start_ms = db.now_ms if unit.is_relative else 0
    numbers: list[int] = []
    for name in parse_names(words, family):
        at_ms = expiry_of_element(elements, name)
        if name not in elements.cells:
            numbers.append(NO_ELEMENT)
        else:
            numbers.append(NO_EXPIRY if at_ms is None else (at_ms - start_ms + unit.length_ms - 1) // unit.length_ms)
    return array([integer(number) for number in numbers])


def run_write(db: Keyspace, words: list[bytes], family: Family) -> bytes:
    """Run HSETEX or SADDEX."""
    key, kind, arguments = words[1], family.kind, Arguments(words, family, sets=True, now_ms=db.now_ms)
    listed, at_ms = arguments.listed, arguments.at_ms
    values = dict(zip(listed[::2], listed[1::2], strict=True)) if family.has_values else dict.fromkeys(listed, b"")
    check_named(db, key, kind.code, len(values))
    if arguments.condition:
        count = len(existing(elements_of(db, key, kind), list(values)))
        if count != (len(values) if arguments.condition == family.if_all else 0):
            return ZERO
    if at_ms is not None and at_ms <= db.now_ms:
        held = elements_of(db, key, kind)
        names = existing(held, list(values))
        if family.has_values:
            _publish(db, key, [family.written] if len(held) else ["new", family.written])
        if names or family.has_values:
            _delete(db, key, family, held, names=names)
        return ONE
    if at_ms is not None:
        db.features.check(expiring.FEATURES[kind.code])
    elements = expiring.write_expiring(db, key, kind.code)
    for name, value in values.items():
        if arguments.expiry != b"KEEPTTL":
            elements.put(name, value)
        elif family.has_values:
            elements.rewrite(name, value)
        else:
            elements.add_member(name)
        if at_ms is not None:
            elements.set_expiry(name, at_ms)
    _publish(db, key, [family.written] if at_ms is None else [family.written, family.given_expiry])
    return ONE
