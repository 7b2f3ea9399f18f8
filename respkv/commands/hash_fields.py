"""Commands on hashes that list their fields after the word FIELDS: HGETDEL, and those for fields that expire.

Their events depend on what they find, so they publish them themselves.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from respkv import formats
from respkv.commands.shared.elements import bound_for, elements_of, remove
from respkv.commands.shared.expiry import (
    EXPIRY_SYNTAX,
    MILLISECONDS,
    SECONDS,
    UNITS,
    UNIX_MILLISECONDS,
    UNIX_SECONDS,
    Unit,
    are_met,
)
from respkv.commands.shared.gathering import check_named
from respkv.commands.shared.options import Options
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX
from respkv.datatypes.types.fields import Fields
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, WRITE
from respkv.errors import ArgumentCountError, ClientError, NotAnIntegerError, as_text
from respkv.keyspace import hashes
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import NO_EVENT, KeyEvents
from respkv.resp.numbers import INTEGER_MAX, parse_integer
from respkv.resp.writer import ONE, ZERO, array, bulks, integer
from respkv.versions.records import HASH

NO_FIELD: Final = -2
NO_EXPIRY: Final = -1
NOT_MET: Final = 0
CHANGED: Final = 1
DELETED: Final = 2
"""What commands reply for each field."""
COUNT_MAX: Final = 2**31 - 1

_FIELDS: Final = "(FIELDS numfields:integer field ...)"
_CONDITION: Final = "[NX | XX | GT | LT]"
_OWN_EVENTS: Final = KeyEvents(NO_EVENT, omits_del=True)
_UNITS: Final[dict[bytes, Unit]] = {
    b"HEXPIRE": SECONDS,
    b"HPEXPIRE": MILLISECONDS,
    b"HEXPIREAT": UNIX_SECONDS,
    b"HPEXPIREAT": UNIX_MILLISECONDS,
    b"HTTL": SECONDS,
    b"HPTTL": MILLISECONDS,
    b"HEXPIRETIME": UNIX_SECONDS,
    b"HPEXPIRETIME": UNIX_MILLISECONDS,
}


# --- arguments


def _parse_count(word: bytes, *, most: int, text: str) -> int:
    try:
        count = parse_integer(word)
    except NotAnIntegerError:
        raise ClientError(text) from None
    if not 0 < count <= most:
        raise ClientError(text)
    return count


def _parse_names(words: list[bytes]) -> list[bytes]:
    """Return the fields of a command without options."""
    if words[2].upper() != b"FIELDS":
        raise ClientError("Mandatory argument FIELDS is missing or not at the right position")
    if _parse_count(words[3], most=INTEGER_MAX, text="Number of fields must be a positive integer") != len(words) - 4:
        raise ClientError("The `numfields` parameter must match the number of arguments")
    return words[4:]


def _parse_listed(words: list[bytes], place: int, *, width: int, text: str) -> list[bytes]:
    """Return the words that belong to the FIELDS at a place, `width` for each field. `text` refuses their count."""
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


def _parse_conditions(words: list[bytes]) -> tuple[list[bytes], Options]:
    """Return the fields of HEXPIRE and the like, and the condition. They may come in any order."""
    names: list[bytes] = []
    conditions: Options = {}
    place = 3
    while place < len(words):
        word = words[place].upper()
        if word == b"FIELDS":
            if names:
                raise ClientError("FIELDS keyword specified multiple times")
            if place + 2 >= len(words):
                raise ClientError("FIELDS requires at least numfields and one field argument")
            names = _parse_listed(words, place, width=1, text="Parameter `numFields` should be greater than 0")
            place += 1 + len(names)
        elif word in {b"NX", b"XX", b"GT", b"LT"}:
            conditions[word] = None
        else:
            raise ClientError(f"unknown argument: {as_text(words[place])}")
        place += 1
    if not names:
        raise ClientError("missing FIELDS argument")
    if len(conditions) > 1:
        raise ClientError("Multiple condition flags specified")
    return names, conditions


class _Arguments:
    """The arguments of HGETEX or HSETEX, which may come in any order."""

    __slots__ = ("at_ms", "condition", "expiry", "listed")

    def __init__(self, words: list[bytes], *, sets: bool, now_ms: int) -> None:
        self.listed: list[bytes] = []
        """The fields, for HSETEX each with its value."""
        self.expiry = b""
        """The option that concerns expiry."""
        self.at_ms: int | None = None
        self.condition = b""
        place = 2
        while place < len(words):
            place += self._take(words, place, sets=sets, now_ms=now_ms)
        if not self.listed:
            raise ClientError("missing FIELDS argument")

    def _take(self, words: list[bytes], place: int, *, sets: bool, now_ms: int) -> int:
        """Take the option at a place, and return how many words it has."""
        word, timeless = words[place].upper(), b"KEEPTTL" if sets else b"PERSIST"
        if word == b"FIELDS":
            if self.listed:
                raise ClientError("FIELDS keyword specified multiple times")
            if place + 1 == len(words):
                raise ArgumentCountError(words[0])
            self.listed = _parse_listed(words, place, width=2 if sets else 1, text="invalid number of fields")
            return 2 + len(self.listed)
        if sets and word in {b"FNX", b"FXX"}:
            if self.condition:
                raise ClientError("Only one of FXX or FNX arguments can be specified")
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


# --- what the commands share


def _expire_at_ms(fields: Part, name: bytes) -> int | None:
    return fields.expire_at_ms(name) if isinstance(fields, Fields) else None


def _publish(db: Keyspace, key: bytes, events: list[str]) -> None:
    if db.observer is not None:
        for event in events:
            db.add_event((event, key))


def _delete(db: Keyspace, key: bytes, fields: Part, names: list[bytes]) -> None:
    """Delete fields that exist, because they were given a time that has passed."""
    _publish(db, key, ["hdel", "del"] if len(names) == len(fields) else ["hdel"])
    remove(db, key, HASH_KIND, names)


def _take_values(db: Keyspace, fields: Part, names: list[bytes]) -> list[bytes | None]:
    """Return the values of fields that are about to be deleted. A field that is named again is gone by then."""
    distinct = list(dict.fromkeys(names))
    values = dict(zip(distinct, db.limits.budget().look_up(distinct, fields.get), strict=True))
    return [values.pop(name, None) for name in names]


def _existing(fields: Part, names: list[bytes]) -> list[bytes]:
    return [name for name in dict.fromkeys(names) if name in fields.cells]


def _expire(
    db: Keyspace, key: bytes, fields: Part, names: list[bytes], *, at_ms: int, conditions: Container[bytes] = ()
) -> None:
    """Let fields expire that exist, or delete them if their time has passed."""
    if not names:
        return
    if at_ms <= db.now_ms:
        _delete(db, key, fields, names)
        return
    db.features.check(formats.FIELD_EXPIRY)
    written, bound = hashes.write_fields(db, key), bound_for(db, conditions)
    for name in names:
        written.set_expiry(name, at_ms, bound)
    _publish(db, key, ["hexpire"])


def _persist(db: Keyspace, key: bytes, fields: Part, names: list[bytes]) -> list[bytes]:
    """Remove the expiry of fields, and return those that had one."""
    expiring = [name for name in _existing(fields, names) if _expire_at_ms(fields, name) is not None]
    if expiring:
        written = hashes.write_fields(db, key)
        for name in expiring:
            written.persist(name, is_merged=db.rules.merges_writes)
        _publish(db, key, ["hpersist"])
    return expiring


# --- the commands


@write_command(
    f"HGETDEL key {_FIELDS}",
    flags="write fast",
    group="hash",
    since="8.0.0",
    access=BOTH,
    event="hdel",
    key_flags="RW access delete",
)
def hgetdel(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes the named fields out of a hash, and replies with what each held, or nil."""
    fields = elements_of(db, words[1], HASH_KIND)
    names = _parse_names(words)
    check_named(db, words[1], HASH, len(names))
    values = _take_values(db, fields, names)
    remove(db, words[1], HASH_KIND, _existing(fields, names))
    return bulks(values, db.resp)


@write_command(
    f"HPEXPIREAT key unix-time-milliseconds:unix-time {_CONDITION} {_FIELDS}",
    flags="write fast",
    group="hash",
    since="7.4.0",
    access=WRITE,
    event=_OWN_EVENTS,
)
@write_command(
    f"HEXPIREAT key unix-time-seconds:unix-time {_CONDITION} {_FIELDS}",
    flags="write fast",
    group="hash",
    since="7.4.0",
    access=WRITE,
    event=_OWN_EVENTS,
)
@write_command(
    f"HPEXPIRE key milliseconds:integer {_CONDITION} {_FIELDS}",
    flags="write fast",
    group="hash",
    since="7.4.0",
    access=WRITE,
    event=_OWN_EVENTS,
)
@write_command(
    f"HEXPIRE key seconds:integer {_CONDITION} {_FIELDS}",
    flags="write fast",
    group="hash",
    since="7.4.0",
    access=WRITE,
    event=_OWN_EVENTS,
)
def hexpire(db: Keyspace, words: list[bytes]) -> bytes:
    """Gives fields of a hash a deadline, from now or as a Unix time (AT), in seconds or in milliseconds (P)."""
    fields = elements_of(db, words[1], HASH_KIND)
    at_ms = _parse_time(words[2], _UNITS[words[0].upper()], command=words[0], now_ms=db.now_ms)
    names, conditions = _parse_conditions(words)
    check_named(db, words[1], HASH, len(names))
    is_past = at_ms <= db.now_ms
    changed: dict[bytes, None] = {}
    codes: list[int] = []
    for name in names:
        if name not in fields.cells or (is_past and name in changed):
            codes.append(NO_FIELD)
        elif are_met(conditions, when=at_ms, current=at_ms if name in changed else _expire_at_ms(fields, name)):
            changed[name] = None
            codes.append(DELETED if is_past else CHANGED)
        else:
            codes.append(NOT_MET)
    _expire(db, words[1], fields, list(changed), at_ms=at_ms, conditions=conditions)
    return array([integer(code) for code in codes])


@write_command(
    f"HPERSIST key {_FIELDS}", flags="write fast", group="hash", since="7.4.0", access=WRITE, event=_OWN_EVENTS
)
def hpersist(db: Keyspace, words: list[bytes]) -> bytes:
    """Lets the named fields of a hash live without a deadline again, and replies with a code for each."""
    fields = elements_of(db, words[1], HASH_KIND)
    names = _parse_names(words)
    check_named(db, words[1], HASH, len(names))
    changed = set(_persist(db, words[1], fields, names))
    codes: list[int] = []
    for name in names:
        codes.append(CHANGED if name in changed else NO_EXPIRY if name in fields.cells else NO_FIELD)
        changed.discard(name)
    return array([integer(code) for code in codes])


@key_command(f"HPEXPIRETIME key {_FIELDS}", flags="readonly fast", group="hash", since="7.4.0")
@key_command(f"HEXPIRETIME key {_FIELDS}", flags="readonly fast", group="hash", since="7.4.0")
@key_command(f"HPTTL key {_FIELDS}", flags="readonly fast", group="hash", since="7.4.0", tips="nondeterministic_output")
@key_command(f"HTTL key {_FIELDS}", flags="readonly fast", group="hash", since="7.4.0", tips="nondeterministic_output")
def httl(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the expiration time of fields in a hash, or the time until then."""
    fields, unit = elements_of(db, words[1], HASH_KIND), _UNITS[words[0].upper()]
    start_ms = db.now_ms if unit.is_relative else 0
    numbers: list[int] = []
    for name in _parse_names(words):
        at_ms = _expire_at_ms(fields, name)
        if name not in fields.cells:
            numbers.append(NO_FIELD)
        else:
            numbers.append(NO_EXPIRY if at_ms is None else (at_ms - start_ms + unit.length_ms - 1) // unit.length_ms)
    return array([integer(number) for number in numbers])


@write_command(
    f"HGETEX key [{EXPIRY_SYNTAX} | PERSIST] {_FIELDS}",
    flags="write fast",
    group="hash",
    since="8.0.0",
    access=BOTH,
    event=_OWN_EVENTS,
)
def hgetex(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads the named fields of a hash. An option gives them a new deadline, or none, in the same step."""
    key = words[1]
    fields = elements_of(db, key, HASH_KIND)
    arguments = _Arguments(words, sets=False, now_ms=db.now_ms)
    names, at_ms = arguments.listed, arguments.at_ms
    if arguments.expiry:
        check_named(db, key, HASH, len(names))
    if at_ms is not None and at_ms <= db.now_ms:
        values = _take_values(db, fields, names)
    else:
        values = db.limits.budget().look_up(names, fields.get)
    if at_ms is not None:
        _expire(db, key, fields, _existing(fields, names), at_ms=at_ms)
    elif arguments.expiry:
        _persist(db, key, fields, names)
    return bulks(values, db.resp)


@write_command(
    f"HSETEX key [FNX | FXX] [{EXPIRY_SYNTAX} | KEEPTTL] (FIELDS numfields:integer (field value) ...)",
    flags="write denyoom fast",
    group="hash",
    since="8.0.0",
    access=WRITE,
    event=_OWN_EVENTS,
)
def hsetex(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes fields of a hash together with their deadline. FNX and FXX require that none or all exist."""
    key, arguments = words[1], _Arguments(words, sets=True, now_ms=db.now_ms)
    values, at_ms = dict(zip(arguments.listed[::2], arguments.listed[1::2], strict=True)), arguments.at_ms
    check_named(db, key, HASH, len(values))
    if arguments.condition:
        count = len(_existing(elements_of(db, key, HASH_KIND), list(values)))
        if count != (len(values) if arguments.condition == b"FXX" else 0):
            return ZERO
    if at_ms is not None and at_ms <= db.now_ms:
        held = elements_of(db, key, HASH_KIND)
        _publish(db, key, ["hset"] if len(held) else ["new", "hset"])
        _delete(db, key, held, _existing(held, list(values)))
        return ONE
    if at_ms is not None:
        db.features.check(formats.FIELD_EXPIRY)
    fields = hashes.write_fields(db, key)
    for name, value in values.items():
        if arguments.expiry == b"KEEPTTL":
            fields.rewrite(name, value)
        else:
            fields.put(name, value)
        if at_ms is not None:
            fields.set_expiry(name, at_ms)
    _publish(db, key, ["hset"] if at_ms is None else ["hset", "hexpire"])
    return ONE
