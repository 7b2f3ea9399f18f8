"""OBJECT: how Redis would store a value, and its age."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from respkv.commands.shared.elements import elements_of
from respkv.databases import database_of
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.types.fields import Fields
from respkv.engine.declare import container, key_command
from respkv.engine.spec import EITHER
from respkv.errors import ClientError, NotAnIntegerError
from respkv.keyspace import strings
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import ONE, bulk, integer
from respkv.versions.clock import milliseconds
from respkv.versions.records import HASH, LIST, SET, SORTED_SET, STREAM, STRING, stamp_of

EMBSTR_BYTES_MAX: Final = 44
SMALL_NAME_BYTES: Final = 64
"""A collection is stored as a listpack if none of its elements is longer, and if it does not have too many (see
`ENTRIES_MAX`)."""
ENTRIES_MAX: Final = {HASH: 512, SET: 128, SORTED_SET: 128}
INTEGERS_MAX: Final = 512
LISTPACK_BYTES_MAX: Final = 8192
ELEMENT_OVERHEAD_BYTES: Final = 2
"""What a short element of a listpack takes in addition to its text."""

container("OBJECT", group="generic", since="2.2.3")


@key_command("OBJECT|ENCODING key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def encoding(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the internal encoding of a value, as Redis would store it."""
    kind = db.kind(words[2])
    if not kind:
        return db.nil
    if kind == STRING:
        return bulk(_encoding_of_string(db, words[2]))
    return bulk(_encoding_of(elements_of(db, words[2], kind), kind))


@key_command("OBJECT|REFCOUNT key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def refcount(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the number of references to a value, which is always 1."""
    return ONE if db.exists(words[2]) else db.nil


@key_command("OBJECT|IDLETIME key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def idletime(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the time since the last write to a key, or since its last use if its database evicts by use."""
    key = words[2]
    if not db.exists(key):
        return db.nil
    used_ms = milliseconds(stamp_of(db.version(key)))
    if db.room is not None:
        used_ms = db.room.usage.used_ms(db.partition(key), key, db.version(key))
    return integer(max(db.now_ms - used_ms, 0) // 1000)


@key_command("OBJECT|FREQ key", flags="readonly", since="4.0.0", access=EITHER, tips="nondeterministic_output")
def freq(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the logarithmic use counter of a key, if its database has an lfu policy."""
    key, room = words[2], db.room
    if not db.exists(key):
        return db.nil
    if room is not None and room.policy(database_of(key)).endswith("lfu"):
        return integer(room.usage.frequency(db.partition(key), key, db.version(key), now_ms=db.now_ms))
    raise ClientError(
        "An LFU maxmemory policy is not selected, access frequency not tracked. "
        "Please note that when switching between policies at "
        "runtime LRU and LFU data will take some time to adjust."
    )


def _encoding_of_string(db: Keyspace, key: bytes) -> bytes:
    view = strings.view(db, key)
    assert view is not None
    if view.length > EMBSTR_BYTES_MAX or view.is_union:
        return b"raw"
    return b"int" if _are_integers([view.whole()]) else b"embstr"


def _encoding_of(part: Part, kind: int) -> bytes:
    names = part.cells
    if kind == STREAM:
        return b"stream"
    if kind == LIST:
        if len(names) * ELEMENT_OVERHEAD_BYTES > LISTPACK_BYTES_MAX:
            return b"quicklist"
        size = sum(len(part.get(name) or b"") + ELEMENT_OVERHEAD_BYTES for name in names)
        return b"listpack" if size <= LISTPACK_BYTES_MAX else b"quicklist"
    if kind == SET and _is_intset(names):
        return b"intset"
    is_small = len(names) <= ENTRIES_MAX[kind] and max(map(len, names), default=0) <= SMALL_NAME_BYTES
    if is_small and kind == HASH:
        is_small = all(len(part.get(name) or b"") <= SMALL_NAME_BYTES for name in names)
    if is_small:
        return b"listpackex" if isinstance(part, Fields) else b"listpack"
    return b"skiplist" if kind == SORTED_SET else b"hashtable"


def in_order_of_redis(members: list[bytes]) -> list[bytes]:
    """Sort the members of a small set of integers.

    Redis does not promise that, but programs and their tests rely on it.
    """
    return sorted(members, key=int) if _is_intset(members) else members


def _is_intset(members: Cells | list[bytes]) -> bool:
    return len(members) <= INTEGERS_MAX and _are_integers(list(members))


def _are_integers(values: Sequence[bytes]) -> bool:
    try:
        for value in values:
            parse_integer(value)
    except NotAnIntegerError:
        return False
    return True
