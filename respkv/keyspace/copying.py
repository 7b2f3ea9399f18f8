"""Copies the value of a key into another one. Pure."""

from __future__ import annotations

from respkv.datatypes.collection import Collection
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.unions import is_union
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.strings import unites
from respkv.versions.records import (
    FOREVER,
    STRING,
)


def copy(db: Keyspace, source: bytes, destination: bytes) -> None:
    """Replace a key by a copy of another one, which exists."""
    put(db, destination, db.collection(source))


def put(db: Keyspace, key: bytes, value: Collection) -> None:
    """Replace a key by this value with its expiry. The elements get new versions."""
    kind, at_ms = value.kind(), value.expire_at_ms()
    if kind == STRING and not (is_union(value.parts[kind].cells) and unites(db, key)):
        db.set_string(key, value.string() or b"", None if at_ms == FOREVER else at_ms)
        return
    db.overwrite(key, KINDS.visible[kind], at_ms)
    KINDS.visible[kind].copy(value, db.last_changed(), db.now_ms)
