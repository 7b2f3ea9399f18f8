"""Hashes whose fields expire (see `datatypes.types.fields`). Pure."""

from __future__ import annotations

from functools import partial

from respkv.datatypes.types.deadlines import deadlines_of
from respkv.datatypes.types.fields import Fields
from respkv.keyspace.key_changes import KeyChanges
from respkv.versions import records
from respkv.versions.records import (
    FOREVER,
    HASH,
)


def write_fields(db: KeyChanges, key: bytes, *, hides_expired: bool = True) -> Fields:
    """Like `Keyspace.write`, but the returned hash can also change the expiry of its fields."""
    partition, record = db.locate(key)
    is_emptied = records.has_only_expired_fields(record, db.now_ms)
    is_new = not (is_emptied or db.holds(record, HASH))
    part = db.write_part(partition, key, record, kind=HASH, is_new=is_new)
    collection = db.last_changed()
    if is_emptied and records.expiry_of(record) is not None:
        collection.set_expiry(part.version, FOREVER)
    fields = Fields(collection, db.now_ms if hides_expired else 0)
    fields.on_expired = partial(_note_expired_fields, db, key, 1)
    return fields


def overwrite_fields(db: KeyChanges, key: bytes, expire_at_ms: int) -> Fields:
    db.overwrite_part(key, HASH, expire_at_ms)
    return Fields(db.last_changed(), db.now_ms)


def has_only_expired_fields(db: KeyChanges, key: bytes) -> bool:
    return records.has_only_expired_fields(db.locate(key)[1], db.now_ms)


def has_expired_fields(db: KeyChanges, key: bytes) -> bool:
    """Return whether there is work for `delete_expired_fields`."""
    return records.fields_due_ms(db.locate(key)[1]) <= db.now_ms and not db.has_expired(key)


def next_field_expiry_ms(db: KeyChanges, key: bytes) -> int:
    """Return when clients will next see a field of a key disappear, or FOREVER."""
    record = db.visible(key)
    deadlines = deadlines_of(db.store.open(db.partition(key), key)) if records.has_timer(record) else None
    return FOREVER if deadlines is None else deadlines.next_expiry_ms(db.now_ms)


def delete_expired_fields(db: KeyChanges, key: bytes, *, until_ms: int) -> bool:
    """Delete some of the fields that have expired by a time, as a command of its own. Returns whether it did."""
    partition, record = db.locate(key)
    until_ms = db.rules.fields_until_ms(until_ms)
    if records.fields_due_ms(record) > until_ms:
        return False
    db.keep(partition, key)
    collection, version = db.store.open(partition, key), db.next_version(partition, record)
    ends_step = db.store.elements.cache.begin_step()
    count = db.rules.delete_expired_fields(collection, version, record=record, until_ms=until_ms, ends_step=ends_step)
    db.store.update(partition, key, collection)
    db.collections[key] = collection
    if count:
        _note_expired_fields(db, key, count)
        if db.makes_events and not collection.kind():
            db.events.append(("del", key))
    return True


def _note_expired_fields(db: KeyChanges, key: bytes, count: int) -> None:
    db.statistics.expired_fields_total += count
    if db.makes_events:
        db.events.append(("hexpired", key))
