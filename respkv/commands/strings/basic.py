"""Commands on strings.

Commands that read a key before they write it run on the key's leader. A SET without a condition, GET and KEEPTTL
writes without reading, so it runs on the node that received it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from respkv.commands.shared.expiry import (
    COMPARISONS,
    EXPIRY_SYNTAX,
    GETEX_OPTIONS,
    SET_CONDITIONS,
    SET_OPTIONS,
    UNITS,
    moment_in,
    parse_expiring,
)
from respkv.commands.strings.bitmaps import check_bytes
from respkv.commands.strings.compare_and_set import COMPARISON_SYNTAX, holds
from respkv.engine.context import Request
from respkv.engine.declare import at_leader, command, read_command, write_command
from respkv.engine.plans.cross_partition import exclusively
from respkv.engine.plans.quorum_read import heading
from respkv.engine.spec import BOTH, EITHER, WRITE, Where
from respkv.errors import ArgumentCountError, ClientError
from respkv.keyspace import strings
from respkv.keyspace.events import Event
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import EMPTY_BULK, OK, ONE, ZERO, bulk, bulks, integer
from respkv.transport.steps import Read, Steps, Write
from respkv.versions.records import FOREVER, STRING, is_visible

_READING_OPTIONS: Final = frozenset((*SET_CONDITIONS, b"GET", b"KEEPTTL"))


@read_command("GET key", flags="readonly fast", group="string", shows_values=True)
def get(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a string, or nil for a missing key. Of concurrent values, it gives the newest."""
    return bulk(db.string(words[1]), db.resp)


def _where_set(words: list[bytes]) -> Where:
    for place in range(3, len(words)):
        if words[place] in _READING_OPTIONS or words[place].upper() in _READING_OPTIONS:
            return Where.LEADER
    return Where.HERE


def _option_names(words: list[bytes]) -> list[bytes]:
    """Return the options of SET in capitals. A value to compare with may look like one, and is left out."""
    names: list[bytes] = []
    is_operand = False
    for word in words[3:]:
        if not is_operand:
            names.append(word.upper())
        is_operand = not is_operand and names[-1] in COMPARISONS
    return names


def _access_of_set(words: list[bytes]) -> str:
    return BOTH if b"GET" in _option_names(words) else WRITE


def _key_flags_of_set(words: list[bytes]) -> str:
    names = _option_names(words)
    if b"GET" in names:
        return "RW access update"
    return "RW update" if any(name in COMPARISONS for name in names) else "OW update"


def _set_events(words: list[bytes]) -> str:
    return "set,expire" if any(name in UNITS for name in _option_names(words)) else "set"


@command(
    f"SET key value [NX | XX | {COMPARISON_SYNTAX}] [GET] [{EXPIRY_SYNTAX} | KEEPTTL]",
    flags="write denyoom",
    group="string",
    where=_where_set,
    access=_access_of_set,
    event=KeyEvents(_set_events, only_del=True),
    key_flags="RW access update",
    key_flags_of=_key_flags_of_set,
)
def set_(request: Request) -> Write:
    """Writes a string over whatever a key holds. Options add a condition or an expiry, or fetch the old value."""
    return _set(request, request.words)


def _set(request: Request, words: list[bytes]) -> Write:
    name, key, value, *rest = words
    expire_at_ms = moment_in(parse_expiring(rest, SET_OPTIONS), command=name, now_ms=request.now_ms)
    if expire_at_ms is not None and expire_at_ms <= request.now_ms:
        # This node does not know the key's expiry. A tombstone without one would remove it from concurrent increments.
        return Write([(key, request.tombstone(request.now_ms))])
    return Write([(key, request.string(value, expire_at_ms))])


@at_leader("SET")
def set_led(db: Keyspace, words: list[bytes]) -> bytes:
    if len(words) == 3:
        db.set_string(words[1], words[2])
        return OK
    key, value, options = words[1], words[2], parse_expiring(words[3:], SET_OPTIONS)
    expire_at_ms = moment_in(options, command=words[0], now_ms=db.now_ms)
    old = db.string_read(key) if b"GET" in options else None
    is_allowed = True
    for option, operand in options.items():
        if option in (b"NX", b"XX"):
            is_allowed = db.exists(key) == (option == b"XX")
        elif option in SET_CONDITIONS:
            is_allowed = holds(option, operand, value=db.string(key))
    if is_allowed:
        store_string(db, key, value, db.expire_at_ms(key) if b"KEEPTTL" in options else expire_at_ms)
    if b"GET" in options:
        return bulk(old, db.resp)
    return OK if is_allowed else db.nil


def store_string(db: Keyspace, key: bytes, value: bytes, expire_at_ms: int | None) -> None:
    """Write a string, or delete the key if the time has passed."""
    if expire_at_ms is not None and expire_at_ms <= db.now_ms:
        db.delete(key)
    else:
        db.set_string(key, value, expire_at_ms)


@command(
    "PSETEX key milliseconds:integer value",
    flags="write denyoom",
    group="string",
    since="2.6.0",
    access=WRITE,
    event="set,expire",
    key_flags="OW update",
)
@command(
    "SETEX key seconds:integer value",
    flags="write denyoom",
    group="string",
    since="2.0.0",
    access=WRITE,
    event="set,expire",
    key_flags="OW update",
)
def setex(request: Request) -> Write:
    """Writes a string that expires after some seconds (SETEX) or milliseconds (PSETEX)."""
    return _set(request, _with_option(request.words))


@at_leader("PSETEX")
@at_leader("SETEX")
def setex_led(db: Keyspace, words: list[bytes]) -> bytes:
    return set_led(db, _with_option(words))


def _with_option(words: list[bytes]) -> list[bytes]:
    """Return SETEX or PSETEX with the arguments of SET."""
    name, key, time, value = words
    return [name, key, value, b"PX" if name[:1] in b"Pp" else b"EX", time]


@write_command(
    "SETNX key value", flags="write denyoom fast", group="string", access=WRITE, event="set", key_flags="OW insert"
)
def setnx(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes a string under a free name and replies 1. If the name is taken, the reply is 0."""
    if db.exists(words[1]):
        return ZERO
    db.set_string(words[1], words[2])
    return ONE


@write_command("GETSET key value", flags="write denyoom fast", group="string", access=BOTH, event="set")
def getset(db: Keyspace, words: list[bytes]) -> bytes:
    """Swaps a new string in, and replies with the old one or nil. Any expiry is removed."""
    old = db.string_read(words[1])
    db.set_string(words[1], words[2])
    return bulk(old, db.resp)


@write_command(
    "GETDEL key",
    flags="write fast",
    group="string",
    since="6.2.0",
    access=BOTH,
    event="del",
    key_flags="RW access delete",
)
def getdel(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a string and removes its key in the same step."""
    value = db.string_read(words[1])
    if value is not None:
        db.delete(words[1])
    return bulk(value, db.resp)


def _getex_event(words: list[bytes]) -> str:
    return "persist" if words[-1].upper() == b"PERSIST" else "expire"


@write_command(
    f"GETEX key [{EXPIRY_SYNTAX} | PERSIST]",
    flags="write fast",
    group="string",
    since="6.2.0",
    access=BOTH,
    event=KeyEvents(_getex_event, only_del=True),
)
def getex(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a string. An option gives it a new deadline, or none, in the same step."""
    key = words[1]
    options = parse_expiring(words[2:], GETEX_OPTIONS)
    value = db.string_read(key)
    if value is None:
        # Like Redis, do not check the time if the key does not exist.
        return db.nil
    when = FOREVER if b"PERSIST" in options else moment_in(options, command=b"getex", now_ms=db.now_ms)
    if when is not None and when <= db.now_ms:
        db.delete(key)
    elif when is not None and (when != FOREVER or db.expire_at_ms(key) is not None):
        db.set_expiry(key, when)
    return bulk(value)


@read_command(
    "MGET key ...", flags="readonly fast", group="string", tips="request_policy:multi_shard", shows_values=True
)
def mget(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads several strings in the order given, with nil for each key that is missing or of another type."""
    values = db.limits.budget().look_up(words[1:], lambda key: db.string(key) if db.kind(key) == STRING else None)
    return bulks(values, db.resp)


@command(
    "MSET (key value) ...",
    flags="write denyoom",
    group="string",
    since="1.0.1",
    access=WRITE,
    event=KeyEvents("set", repeats=True),
    key_flags="OW update",
    tips="request_policy:multi_shard response_policy:all_succeeded",
    splits=True,
)
def mset(request: Request) -> Write:
    """Writes pairs of key and string. Across leaders, other clients may see a partial result."""
    check_pairs(request.words)
    return _write_all(request)


@at_leader("MSET")
def mset_led(db: Keyspace, words: list[bytes]) -> bytes:
    check_pairs(words)
    for place in range(1, len(words), 2):
        db.set_string(words[place], words[place + 1])
    return OK


@command(
    "MSETNX (key value) ...",
    flags="write denyoom",
    group="string",
    since="1.0.1",
    where=Where.LEADER,
    access=WRITE,
    event=KeyEvents("set", repeats=True),
    key_flags="OW insert",
)
def msetnx(request: Request) -> Steps:
    """Writes pairs of key and string and replies 1. If any name is taken, it writes none and replies 0.

    If the keys are in several partitions, commands other than MSETNX can run between its read and its writes.
    """
    check_pairs(request.words)
    return exclusively(request, min(request.words[1::2]), _set_if_none_exists(request))


def _set_if_none_exists(request: Request) -> Steps:
    records = yield Read(list(dict.fromkeys(request.words[1::2])), keep=heading)
    if any(is_visible(record, request.now_ms) for record in records):
        return ZERO
    yield _write_all(request)
    request.context.notifications.publish(_events_of_new(request.words[1::2]))
    return ONE


def _events_of_new(keys: list[bytes]) -> Iterator[Event]:
    created: set[bytes] = set()
    for key in keys:
        if key not in created:
            created.add(key)
            yield "new", key
        yield "set", key


@at_leader("MSETNX")
def msetnx_led(db: Keyspace, words: list[bytes]) -> bytes:
    check_pairs(words)
    if any(map(db.exists, words[1::2])):
        return ZERO
    mset_led(db, words)
    return ONE


def check_pairs(words: list[bytes]) -> None:
    """Raise ClientError if the last key has no value."""
    if len(words) % 2 == 0:
        raise ArgumentCountError(words[0])


def _write_all(request: Request) -> Write:
    return Write(request.context.coordinator.strings(request.words[1:]))


@read_command("STRLEN key", flags="readonly fast", group="string", since="2.2.0", access=EITHER)
def strlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many bytes a string has, which is 0 for a missing key."""
    view = strings.view(db, words[1])
    return ZERO if view is None else integer(view.length)


@read_command(
    "SUBSTR key start:integer end:integer",
    flags="readonly",
    group="string",
    shows_values=True,
    instead="SUBSTR with a shorter range",
)
@read_command(
    "GETRANGE key start:integer end:integer",
    flags="readonly",
    group="string",
    since="2.4.0",
    shows_values=True,
    instead="GETRANGE with a shorter range",
)
def getrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads the bytes from start through end of a string. Negative positions count from its end."""
    start, end = parse_integer(words[2]), parse_integer(words[3])
    view = strings.view(db, words[1])
    if view is None or (start < 0 and end < 0 and start > end):
        return EMPTY_BULK
    # As in Redis, a position before the beginning counts as the first one, even as the end.
    first, last = (max(place + view.length if place < 0 else place, 0) for place in (start, end))
    if view.is_union:
        check_bytes(db, words, view, start=first, end=last + 1)
    return bulk(view.read(first, last + 1))


@write_command(
    "APPEND key value",
    flags="write denyoom fast",
    group="string",
    since="2.0.0",
    access=WRITE,
    event="append",
    key_flags="RW insert",
)
def append(db: Keyspace, words: list[bytes]) -> bytes:
    """Extends a string at its end, and replies with the new length. A missing key counts as empty."""
    key, part = words[1:]
    value = db.string(key) or b""
    db.limits.check_length(len(value) + len(part))
    db.set_string(key, value + part, db.expire_at_ms(key))
    return integer(len(value) + len(part))


@write_command(
    "SETRANGE key offset:integer value",
    flags="write denyoom",
    group="string",
    since="2.2.0",
    access=WRITE,
    event="setrange",
)
def setrange(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes bytes into a string from a position on, and fills any gap before them with zeros."""
    key, offset, part = words[1], parse_integer(words[2]), words[3]
    if offset < 0:
        raise ClientError("offset is out of range")
    value = db.string(key) or b""
    if not part:
        return integer(len(value))
    db.limits.check_length(offset + len(part))
    value = value[:offset].ljust(offset, b"\0") + part + value[offset + len(part) :]
    db.set_string(key, value, db.expire_at_ms(key))
    return integer(len(value))
