"""Tests of what may leave memory: the states and their transitions, then the choice of victims."""

from __future__ import annotations

import sys
from itertools import islice

import pytest

from respkv.storage import residency as residency_module
from respkv.storage import store_flushing, store_loading, store_unloading
from respkv.storage.residency import SPARING_SHARE, Residency
from respkv.storage.store import Store
from respkv.versions import records

ACTOR = bytes(8)
LIMIT = 1 << 20
A, B, C, D = KEYS = [b"{one partition}" + name for name in (b"a", b"b", b"c", b"d")]


def state(residency: Residency) -> set[str]:
    return {name for name in ("bounded", "resident", "has_all_values", "unloads_dead") if getattr(residency, name)}


def write(store: Store, *keys: bytes, stamp: int = 1) -> None:
    for number, key in enumerate(keys):
        store.merge_pairs([key, records.string(b"v", stamp=stamp + number, actor=ACTOR)])


def write_out(store: Store) -> None:
    list(store.freeze([]).batches())
    store.written_out()


def prepare(store: Store) -> None:
    assert store_unloading.prepare_unloading(store, store.layout.count)


def filled() -> tuple[Store, int]:
    """Return a store with a limit whose keys are all in the tables too, and the partition of these keys."""
    store = Store(ring_size=16)
    write(store, *KEYS)
    write_out(store)
    store.residency.bound(LIMIT)
    prepare(store)
    return store, store.partition(A)


def test_a_store_stays_bounded_until_all_records_are_back() -> None:
    residency = Store(ring_size=16).residency
    assert state(residency) == {"resident", "has_all_values"}
    residency.bound(LIMIT)
    assert state(residency) == {"bounded", "resident", "has_all_values"}
    residency.note_unloaded()
    residency.bound(0)
    assert state(residency) == {"bounded"}
    residency.note_resident()
    assert state(residency) == {"bounded", "resident", "has_all_values"}
    residency.bound(0)
    assert state(residency) == {"resident", "has_all_values"}


@pytest.mark.parametrize("limit", [0, LIMIT])
def test_dead_keys_bound_a_store_without_a_limit(limit: int) -> None:
    residency = Store(ring_size=16).residency
    residency.begin_unloading_dead()
    residency.bound(0)
    assert state(residency) == {"bounded", "resident", "has_all_values", "unloads_dead"}
    residency.note_unloaded(only_dead=True)
    assert state(residency) == {"bounded", "has_all_values", "unloads_dead"}
    residency.note_resident()
    residency.end_unloading_dead(limit)
    assert state(residency) == {"resident", "has_all_values"} | ({"bounded"} if limit else set())


def test_unloading_dead_keys_does_not_hide_that_values_are_missing() -> None:
    residency = Store(ring_size=16).residency
    residency.begin_unloading_dead()
    residency.note_unloaded()
    residency.note_unloaded(only_dead=True)
    assert not residency.has_all_values


def test_nothing_is_unloaded_without_a_bound_or_before_the_deleted_keys_have_entries() -> None:
    store = Store(ring_size=16)
    write(store, A)
    write_out(store)
    with pytest.raises(AssertionError, match="rule 2"):
        store_unloading.unload_keys(store, store.partition(A), [A], keep=())
    with pytest.raises(AssertionError, match="rule 3"):
        store.residency.note_unloaded()


@pytest.mark.parametrize("cause", ["maxmemory", "dead keys"])
def test_keys_that_were_deleted_between_two_limits_get_entries_too(cause: str) -> None:
    store, partition = filled()
    store.residency.bound(2 * LIMIT)
    assert store.residency.is_prepared()
    store.residency.bound(0)
    store.forget(partition, A)
    if cause == "maxmemory":
        store.residency.bound(LIMIT)
    else:
        store.residency.begin_unloading_dead()
    assert not store.residency.is_prepared()
    prepare(store)
    assert store_unloading.unload_keys(store, partition, [B], keep=()) == 1
    assert store_loading.cold(store, [A, B]) == [(partition, B)], "the tables still have the deleted key"


def test_victims_are_in_the_tables_and_no_request_waits_for_them() -> None:
    store, partition = filled()
    write(store, A, stamp=9)
    assert store.residency.victims(partition, KEYS, keep={B}, count_max=9) == [C, D]
    assert store.residency.victims(partition, KEYS, keep={B}, count_max=1) == [C]


@pytest.mark.parametrize(("excess_bytes", "first_round"), [(0, [A, C, D]), (1, KEYS)])
def test_a_used_record_is_spared_for_one_round_unless_memory_is_far_too_full(
    excess_bytes: int, first_round: list[bytes]
) -> None:
    store, partition = filled()
    store.residency.reference_bits.note_use(store.get(B))
    used_bytes = LIMIT + LIMIT // SPARING_SHARE + excess_bytes
    rounds = islice(store.residency.candidates(used_bytes=used_bytes, memory_bytes_max=LIMIT), 2)
    assert [(number, list(keys)) for number, keys in rounds] == [(partition, first_round), (partition, KEYS)]


def test_the_search_for_candidates_goes_on_where_it_has_ended() -> None:
    store, keys = Store(ring_size=16), [b"a", b"b", b"c"]
    write(store, *keys)
    found = [next(store.residency.candidates(used_bytes=1, memory_bytes_max=0))[0] for _ in range(6)]
    assert found == 2 * sorted(map(store.partition, keys))


def test_only_dead_keys_are_unloaded_as_such_and_only_while_that_is_allowed() -> None:
    store, partition = filled()
    store.merge_pairs([B, records.tombstone(stamp=9, actor=ACTOR)])
    write_out(store)
    assert store_unloading.unload_keys(store, partition, KEYS, keep=(), only_dead=True) == 0
    store.residency.begin_unloading_dead()
    assert store_unloading.unload_keys(store, partition, [*KEYS, B, b"missing"], keep=(), only_dead=True) == 1
    assert list(store.records(partition)) == [A, C, D]
    assert state(store.residency) == {"bounded", "has_all_values", "unloads_dead"}


def test_the_store_and_its_residency_see_the_same_records_after_a_flush() -> None:
    store, partition = filled()
    store_unloading.unload_keys(store, partition, [A], keep=())
    store_loading.begin_startup_scan(store, [partition])
    assert store_flushing.raise_flush_stamps(store, {0: records.pack_stamp(8)}, highest=records.pack_stamp(7)).is_empty
    assert state(store.residency) == {"bounded", "resident", "has_all_values"}
    write(store, D, stamp=9)
    write_out(store)
    assert store_unloading.unload(store, 0, keep=()) == 1


def test_the_oldest_entries_of_absent_keys_go_first_unless_they_are_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(residency_module, "ABSENT_KEYS_MAX", 1)
    store = Store(ring_size=16)
    residency, partition = store.residency, store.partition(A)
    for key in KEYS:
        store_loading.loaded(store, partition, key, None)
    store_loading.loaded(store, partition, A + b" written", None)
    write(store, A + b" written")
    assert residency.queue_absent() == 4
    write(store, A)
    assert residency.surplus_absent_count() == 3
    assert [residency.take_oldest_absent(keep={B}) for _ in range(3)] == [None, None, (partition, C)]
    assert [residency.take_oldest_absent(keep=()) for _ in range(2)] == [(partition, D), (partition, B)]


def test_long_keys_that_do_not_exist_are_remembered_up_to_a_total_length() -> None:
    store, key_bytes = Store(ring_size=8), residency_module.ABSENT_BYTES_MAX // 10
    store.residency.bound(1 << 30)
    for number in range(30):
        key = (b"%d" % number).ljust(key_bytes)
        store_loading.loaded(store, store.partition(key), key, None)
    store_unloading.drop_absent(store, keep=())
    assert (sum(map(len, store.partitions)), store.residency.surplus_absent_count()) == (10, 0)


@pytest.mark.slow
def test_partitions_that_fill_memory_one_after_another_give_their_tables_back() -> None:
    """A client that reads the keys in the order of SCAN does that, and so does a copy."""
    store = Store(ring_size=16)
    store.residency.bound(1)
    prepare(store)
    for tag in range(8):
        keys = [b"{%d}%d" % (tag, number) for number in range(1000)]
        for key in keys:
            store_loading.loaded(
                store, store.partition(key), key, records.string(b"v", stamp=1, actor=ACTOR, expire_at_ms=1 << 50)
            )
        assert store_unloading.unload_keys(store, store.partition(keys[0]), keys[3:], keep=()) == 997
        assert [key for key in store.records(store.partition(keys[0])) if key in keys] == keys[:3]
    assert sum(map(sys.getsizeof, [*store.partitions, *store.key_counts.volatile])) < 100_000
