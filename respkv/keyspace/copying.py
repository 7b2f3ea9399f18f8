"""Copies the value of a key into another one. Pure."""

from __future__ import annotations

from respkv.datatypes.collection import Collection
from respkv.datatypes.types.consumer_groups import keep_late_entries
from respkv.datatypes.types.fields import Fields
from respkv.datatypes.types.unions import copy_union, is_union
from respkv.keyspace.hashes import overwrite_fields
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.strings import unites
from respkv.versions.records import (
    FOREVER,
    HASH,
    STRING,
)


def copy(db: Keyspace, source: bytes, destination: bytes) -> None:
    """Replace a key by a copy of another one, which exists."""
    put(db, destination, db.collection(source))


def put(db: Keyspace, key: bytes, value: Collection) -> None:
    """Replace a key by this value with its expiry. The elements get new versions."""
    kind, at_ms = value.kind(), value.expire_at_ms()
    if kind == STRING and is_union(value.parts[kind].cells) and unites(db, key):
        copy_union(db.overwrite(key, kind, at_ms), value.parts[kind])
        return
    if kind == STRING:
        db.set_string(key, value.string() or b"", None if at_ms == FOREVER else at_ms)
        return
    if kind == HASH and value.has_deadlines():
        overwrite_fields(db, key, at_ms).copy_from(Fields(value, db.now_ms))
        return
    copy = db.overwrite(key, kind, at_ms)
    copy.copy_from(value.parts[kind])
    keep_late_entries(value.parts[kind], value.context, copy=copy)
