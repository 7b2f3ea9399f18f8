"""What listeners of the feed are told, and what not. That they miss nothing is checked in every seed."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.collection import open_record
from respkv.storage import changes, store_flushing, store_loading
from respkv.storage.changes import Change, ChangedKeys
from respkv.storage.store import Store
from respkv.versions import records
from respkv.versions.records import ABSENT, pack_stamp
from tests.support.keyspace_alone import ACTOR, Leader


class Heard:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._told: list[object] = []
        store.feed.add(self)

    def on_flush(self, flush_stamps: dict[range, bytes]) -> None:
        self._told.append(set(flush_stamps.values()))

    def on_changes(self, changes: list[Change]) -> None:
        self._told += [(key, record) for _, key, record in changes]

    def __call__(self) -> list[object]:
        self._store.publish_changes()
        told, self._told = self._told, []
        return told


def write(store: Store, key: bytes, stamp: int) -> bytes:
    record = records.string(b"value", stamp=stamp, actor=ACTOR)
    store.merge(store.partition(key), key, record)
    return record


def test_each_key_is_told_once_with_its_present_record_after_the_flush() -> None:
    store = Store(ring_size=16)
    write(store, b"dropped", 20)
    heard = Heard(store)
    write(store, b"flushed", 5)
    write(store, b"twice", 21)
    last = write(store, b"twice", 22)
    store.forget(store.partition(b"dropped"), b"dropped")
    store_flushing.raise_flush_stamps(store, {0: pack_stamp(10)}, highest=pack_stamp(22))
    assert heard() == [{pack_stamp(10)}, (b"twice", last), (b"dropped", ABSENT)]
    write(store, b"twice", 21)
    assert heard() == []


@pytest.mark.parametrize("fields_count", [0, 1, 1000], ids=["absent", "packed", "large"])
def test_a_write_that_is_undone_is_not_told(fields_count: int) -> None:
    leader = Leader()
    for number in range(fields_count):
        leader("HSET", "k", number, "v")
    leader.end_turn()
    heard, undo = Heard(leader.store), leader.db.new_undo()
    undo.keep(leader.store.partition(b"k"), b"k")
    leader("HSET", "k", "f", "v")
    leader("SET", "k", "v")
    undo.run()
    leader.end_turn()
    leader("HGETALL", "k")
    assert heard() == []
    leader("HSET", "k", "f", "v")
    leader.end_turn()
    ((key, record),) = heard()
    assert (key, records.identity(record)) == (b"k", open_record(leader.store.get_whole(b"k")).identity())


def test_rows_are_told_at_the_start_even_if_they_do_not_stay_in_memory() -> None:
    store = Store(ring_size=16)
    store.residency.bound(1)
    heard = Heard(store)
    rows = [(key, records.string(b"value", stamp=1, actor=ACTOR)) for key in (b"kept", b"cold")]
    for key, record in rows:
        store_loading.warm(store, store.partition(key), key, record, memory_bytes_max=1)
    assert store_loading.cold(store, [b"cold"])
    assert heard() == rows
    store_loading.loaded(store, store.partition(b"cold"), *rows[1])
    assert heard() == []


def test_nothing_is_noted_without_a_listener() -> None:
    store = Store(ring_size=16)
    gone = Heard(store)
    write(store, b"before", 1)
    store.feed.remove(gone)
    write(store, b"between", 2)
    assert Heard(store)() == []


def test_a_listener_must_not_write() -> None:
    class Writing(Heard):
        def on_changes(self, changes: list[Change]) -> None:
            write(store, b"other", 2)

    store = Store(ring_size=16)
    heard = Writing(store)
    write(store, b"k", 1)
    with pytest.raises(AssertionError, match="rule 6"):
        heard()


@pytest.mark.parametrize("listed_bytes_max", [0, 300, changes.LISTED_BYTES_MAX])
def test_changed_keys_are_those_of_which_a_listener_hears(
    monkeypatch: pytest.MonkeyPatch, listed_bytes_max: int
) -> None:
    """Records become newer, get an earlier state again as after a rollback, and are dropped."""
    monkeypatch.setattr(changes, "LISTED_BYTES_MAX", listed_bytes_max)
    rng, store, changed = random.Random(0), Store(ring_size=16), ChangedKeys()
    heard = Heard(store)
    store.feed.collect_keys(changed)
    keys = [b"a", b"b", b"c"]
    for turn in range(1, 300):
        before = {key: store.get(key) for key in keys}
        for step in range(rng.randrange(6)):
            key, choice = rng.choice(keys), rng.randrange(5)
            if choice > 1:
                write(store, key, 10 * turn + step)
            elif choice and before[key]:
                store.replace(store.partition(key), key, before[key])
            else:
                store.forget(store.partition(key), key)
        expected = {key for key in keys if store.get(key) not in {ABSENT, before[key]}}
        assert set(changed.take(store.held)) == expected
        assert {(key, store.get(key)) for key in expected} <= set(heard())
        assert not changed.has_notes()


def test_keys_are_collected_whether_or_not_there_is_a_listener() -> None:
    store, changed = Store(ring_size=16), ChangedKeys()
    store.feed.collect_keys(changed)
    store.feed.remove(Heard(store))
    write(store, b"written", 20)
    store.feed.tell([(0, b"row", records.string(b"value", stamp=20, actor=ACTOR)), (0, b"dropped", ABSENT)])
    store_flushing.raise_flush_stamps(store, {0: pack_stamp(10)}, highest=pack_stamp(22))
    assert (changed.take(store.held), changed.has_flushed) == ([b"written", b"row"], True)
    assert not store.feed.has_notes()
    store.feed.collect_keys(None)
    assert not store.feed.is_on
