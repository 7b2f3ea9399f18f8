"""Copies the value of a key into another one. Pure."""

from __future__ import annotations

from respkv.datatypes.collection import Collection
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.kinds.table import KINDS
from respkv.datatypes.types.unions import is_union, view_of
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
    if kind == STRING and not _stays_union(db, key, value.parts[kind]):
        db.set_string(key, value.string() or b"", None if at_ms == FOREVER else at_ms)
        return
    db.overwrite(key, KINDS.visible[kind], at_ms)
    KINDS.visible[kind].copy(value, db.last_changed(), db.now_ms)


def _stays_union(db: Keyspace, key: bytes, source: Part) -> bool:
    return is_union(source.cells) and unites(db, key, length=view_of(source).length)
