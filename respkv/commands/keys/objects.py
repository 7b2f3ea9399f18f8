"""OBJECT: how Redis would store a value, and its age."""

from __future__ import annotations

from respkv.databases import database_of
from respkv.datatypes.kinds.sets import is_intset
from respkv.datatypes.kinds.strings import encoding_of
from respkv.datatypes.kinds.table import KINDS
from respkv.engine.declare import container, key_command
from respkv.engine.spec import EITHER
from respkv.errors import ClientError
from respkv.keyspace import strings
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.writer import ONE, bulk, integer
from respkv.versions.clock import milliseconds
from respkv.versions.records import STRING, stamp_of

container("OBJECT", group="generic", since="2.2.3")


@key_command("OBJECT|ENCODING key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def encoding(db: Keyspace, words: list[bytes]) -> bytes:
    """Names the representation that Redis would choose for this value, such as listpack or hashtable."""
    kind = db.kind(words[2])
    if not kind:
        return db.nil
    if kind == STRING:
        view = strings.view(db, words[2])
        assert view is not None
        return bulk(encoding_of(view))
    part = db.read(words[2], KINDS.visible[kind])
    return db.nil if part is None else bulk(KINDS.visible[kind].encoding(part))


@key_command("OBJECT|REFCOUNT key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def refcount(db: Keyspace, words: list[bytes]) -> bytes:
    """Replies 1 for every key that exists."""
    return ONE if db.exists(words[2]) else db.nil


@key_command("OBJECT|IDLETIME key", flags="readonly", since="2.2.3", access=EITHER, tips="nondeterministic_output")
def idletime(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the time since the last write to a key, or since its last use if its database evicts by use."""
    key = words[2]
    if not db.exists(key):
        return db.nil
    used_ms = milliseconds(stamp_of(db.version(key)))
    if db.room is not None:
        used_ms = db.room.usage.used_ms(key, db.version(key))
    return integer(max(db.now_ms - used_ms, 0) // 1000)


@key_command("OBJECT|FREQ key", flags="readonly", since="4.0.0", access=EITHER, tips="nondeterministic_output")
def freq(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the logarithmic use counter of a key, if its database has an lfu policy."""
    key, room = words[2], db.room
    if not db.exists(key):
        return db.nil
    if room is not None and room.policy(database_of(key)).endswith("lfu"):
        return integer(room.usage.frequency(key, db.version(key), now_ms=db.now_ms))
    raise ClientError(
        "An LFU maxmemory policy is not selected, access frequency not tracked. "
        "Please note that when switching between policies at "
        "runtime LRU and LFU data will take some time to adjust."
    )


def in_order_of_redis(members: list[bytes]) -> list[bytes]:
    """Sort the members of a small set of integers.

    Redis does not promise that, but programs and their tests rely on it.
    """
    return sorted(members, key=int) if is_intset(members) else members
