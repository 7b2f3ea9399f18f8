"""What the log gets in a turn in which a merge has discarded an expired copy."""

from __future__ import annotations

from msgspec.msgpack import encode

from respkv.datatypes.collection import open_record
from respkv.storage.log_format import LOG_HINTS, LOG_KEYS_DROPPED, LOG_REAPED, LOG_WRITES
from respkv.storage.store import Store
from respkv.versions.records import ABSENT, NOTHING_KNOWN, SET, stamped, tombstone


def written(member: bytes, *, at_ms: int, expire_at_ms: int = 0) -> bytes:
    """Return a set with one member, which has an actor of its own."""
    collection, version = open_record(ABSENT), stamped(at_ms << 16, member.ljust(8))
    collection.part(SET, version).replace(member, version)
    if expire_at_ms:
        collection.set_expiry(version, expire_at_ms)
    return collection.pack()


EXPIRED, LATER = written(b"old", at_ms=10, expire_at_ms=20), written(b"new", at_ms=30)


def store_after(*records: bytes, is_running: bool = True) -> Store:
    store = Store(ring_size=8)
    if is_running:
        store.discards.begin()
    for record in records:
        store.merge_pairs([b"k", record])
    return store


def test_a_discarded_copy_is_dropped_once_and_then_written_as_it_is():
    store, log = store_after(EXPIRED, LATER), [(LOG_WRITES, encode([b"k", LATER]))]
    assert store.discards.corrected(log, store.get_whole) == [*log, (LOG_KEYS_DROPPED, encode([b"k"])), *log]
    assert (store.discards.has_any, store.discards.corrected(log, store.get_whole)) == (False, log)


def test_a_discarded_record_is_left_out_of_writes_and_hints():
    def log_with(record):
        pairs = [b"other", EXPIRED, b"k", LATER, b"k", record]
        return [(LOG_WRITES, encode(pairs)), (LOG_HINTS, encode(["owner", pairs])), (LOG_REAPED, bytes(8))]

    store = store_after(LATER, EXPIRED)
    assert store.discards.corrected(log_with(EXPIRED), store.get_whole) == log_with(NOTHING_KNOWN)


def test_a_replay_and_the_deletion_of_an_expired_copy_need_no_correction():
    assert not store_after(EXPIRED, LATER, is_running=False).discards.has_any
    assert not store_after(EXPIRED, tombstone(stamp=30 << 16, actor=b"deleting")).discards.has_any
