"""Tests of the queue of requests whose keys have to be loaded: they run in order for each key."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.storage import store_loading, store_unloading
from respkv.storage.cached_rows import BYTES_PER_TURN
from respkv.storage.load_queue import CROWDED_INTERVAL_S, PIECE_BYTES, WINDOW_BYTES, LoadQueue
from respkv.storage.store import Store
from respkv.versions import records

KEYS = [b"a", b"b", b"c", b"d"]


def cold_store() -> Store:
    store = Store(ring_size=16)
    store.residency.bound(1)
    store.residency.note_unloaded()
    return store


def string(stamp: int) -> bytes:
    return records.string(b"v", stamp=stamp, actor=bytes(8))


def test_a_request_on_cached_rows_runs_at_once_unless_an_earlier_one_waits() -> None:
    store, cache = cold_store(), {b"a": string(5), b"b": records.ABSENT}
    store.cached_rows.connect(lambda _, key: cache.get(key))
    load_queue, ran = LoadQueue(store), []
    assert load_queue.when_loaded([b"a", b"b"], lambda: ran.append(store.get(b"a")))
    assert not load_queue.when_loaded([b"c"], lambda: store.merge_pairs([b"c", string(7)]))
    cache[b"c"] = string(6)
    assert store_loading.cold(store, [b"c"]), "a script that has not declared the key would overtake the write"
    assert not load_queue.when_loaded([b"c"], lambda: ran.append(store.get(b"c")))
    for token, _ in load_queue.requests:
        load_queue.loaded(token, [string(6)])
    assert ran == [string(5), string(7)]


def test_a_turn_reads_only_so_much_from_the_cache() -> None:
    store = cold_store()
    store.cached_rows.connect(lambda *_: string(5) + bytes(BYTES_PER_TURN // 2))
    assert [key for _, key in store_loading.cold(store, KEYS)] == KEYS[2:]
    store.cached_rows.end_turn()
    assert store_loading.cold(store, KEYS) == []


def test_a_request_waits_for_its_keys_and_behind_earlier_requests() -> None:
    store = cold_store()
    store_loading.loaded(store, store.partition(b"a"), b"a", None)
    load_queue, ran = LoadQueue(store), []
    assert load_queue.is_clear(b"a", store.partition(b"a"))
    load_queue.when_loaded([b"a"], lambda: ran.append(0))
    assert (ran, load_queue.requests) == ([0], [])
    load_queue.when_loaded([b"a", b"b", b"b"], lambda: ran.append(1))
    load_queue.when_loaded([b"a"], lambda: ran.append(2))
    assert not load_queue.is_clear(b"a", store.partition(b"a"))
    load_queue.behind_all(lambda: ran.append(3))
    assert ran == [0]
    ((token, wanted),) = load_queue.requests
    load_queue.loaded(token, [string(5)] * len(wanted))
    assert ran == [0, 1, 2, 3]
    load_queue.behind_all(lambda: ran.append(4))
    assert (ran[-1], len(load_queue), load_queue.keys) == (4, 0, {})


def test_an_action_can_wait_for_other_keys() -> None:
    store = cold_store()
    load_queue, ran = LoadQueue(store), []

    def first() -> None:
        ran.append("a")
        load_queue.when_loaded([b"b"], lambda: ran.append("b"))

    load_queue.when_loaded([b"a"], first)
    load_queue.loaded(1, [None])
    assert ran == ["a"]
    load_queue.loaded(2, [None])
    assert ran == ["a", "b"]


def test_a_late_load_does_not_replace_a_newer_record() -> None:
    store = cold_store()
    load_queue = LoadQueue(store)

    def write() -> None:
        store.merge_pairs([b"a", string(9)])

    load_queue.when_loaded([b"a"], write)
    load_queue.when_loaded([b"a"], lambda: None)
    load_queue.loaded(1, [string(5)])
    assert records.stamp_of(store.get(b"a")) == 9
    load_queue.loaded(2, [string(5)])
    assert records.stamp_of(store.get(b"a")) == 9


REQUESTS = st.lists(st.lists(st.sampled_from(KEYS), min_size=1, max_size=3), max_size=12)


@given(REQUESTS, st.randoms(use_true_random=False), st.sets(st.sampled_from(KEYS)))
def test_requests_on_a_key_run_in_their_order(wanted: list[list[bytes]], rng: object, warm: set[bytes]) -> None:
    store = cold_store()
    for key in warm:
        store_loading.loaded(store, store.partition(key), key, None)
    load_queue = LoadQueue(store)
    ran: list[int] = []
    pending = list(range(len(wanted)))
    loads: list[tuple[int, list[tuple[int, bytes]]]] = []
    while pending or loads:
        if pending and (not loads or rng.random() < 0.6):
            number = pending.pop(0)

            def act(number: int = number) -> None:
                assert store_loading.cold(store, wanted[number]) == []
                ran.append(number)

            load_queue.when_loaded(wanted[number], act)
            loads += load_queue.requests
            load_queue.requests = []
        else:
            token, cold = loads.pop(rng.randrange(len(loads)))
            load_queue.loaded(token, [None] * len(cold))
        # Unloadion can happen at any time, but it spares keys that requests wait for.
        if rng.random() < 0.3:
            store_unloading.unload(store, 0, keep=load_queue.keys, partitions_max=16)
    assert sorted(ran) == list(range(len(wanted)))
    for key in KEYS:
        of_key = [number for number in ran if key in wanted[number]]
        assert of_key == sorted(of_key)
    assert (len(load_queue), load_queue.keys) == (0, {})


def test_a_full_queue_accepts_only_requests_that_need_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("respkv.storage.load_queue.KEYS_MAX", 3)
    monkeypatch.setattr("respkv.storage.load_queue.BYTES_MAX", 100)
    store = cold_store()
    store_loading.loaded(store, store.partition(b"d"), b"d", None)
    load_queue = LoadQueue(store)
    load_queue.when_loaded([b"a", b"b"], lambda: None, 10)
    assert load_queue.has_room_for([b"c"])
    load_queue.behind_all(lambda: None)
    assert (load_queue.is_full, load_queue.keys_waiting, load_queue.bytes_waiting) == (True, 3, 12)
    assert [load_queue.has_room_for([key]) for key in KEYS] == [False, False, False, True]
    load_queue.loaded(1, [None, None])
    assert (load_queue.is_full, load_queue.keys_waiting, load_queue.bytes_waiting) == (False, 0, 0)
    # A long request is accepted if there was room before it.
    assert not load_queue.when_loaded([b"c"], lambda: None, 1000)
    assert load_queue.is_full
    assert load_queue.has_room_for([b"d"])


def with_long_rows(size: int) -> tuple[Store, LoadQueue]:
    store = cold_store()
    for key in KEYS:
        store.key_counts.count_row(store.partition(key), key, string(5) + bytes(size))
    return store, LoadQueue(store)


@pytest.mark.parametrize(("size", "begun_count"), [(100, 4), (WINDOW_BYTES // 2, 2), (WINDOW_BYTES + 8192, 1)])
def test_loads_begin_within_a_window_of_bytes(size: int, begun_count: int) -> None:
    (_, load_queue), ran = with_long_rows(size), []
    for key in KEYS:
        load_queue.when_loaded([key], lambda key=key: ran.append(key))
    assert len(load_queue.requests) == begun_count
    while load_queue.requests:
        load_queue.loaded(load_queue.requests.pop()[0], [None])
    assert ran == KEYS


def test_loads_slow_down_while_memory_is_crowded_and_never_stop() -> None:
    _, load_queue = with_long_rows(WINDOW_BYTES)
    load_queue.end_turn(10.0, is_crowded=True)
    for key in KEYS:
        load_queue.when_loaded([key], lambda: None)
    load_queue.loaded(load_queue.requests.pop()[0], [None])
    load_queue.end_turn(10.1, is_crowded=True)
    assert (load_queue.requests, load_queue.next_due()) == ([], 10.0 + CROWDED_INTERVAL_S)
    load_queue.end_turn(load_queue.next_due(), is_crowded=True)
    load_queue.loaded(load_queue.requests.pop()[0], [None])
    assert not load_queue.requests
    load_queue.end_turn(10.3, is_crowded=False)
    assert len(load_queue.requests) == 1


def test_only_long_keys_on_disk_count_towards_a_piece() -> None:
    store, load_queue = with_long_rows(PIECE_BYTES // 2)
    assert load_queue.pieces(KEYS) == [KEYS[:2], KEYS[2:]]
    short = [b"short:%d" % number for number in range(100)]
    assert load_queue.pieces(short) == [short]
    store_loading.loaded(store, store.partition(b"a"), b"a", None)
    store.key_counts.long_rows.note(b"b", 100)
    assert load_queue.pieces([*KEYS[:3], b"a"]) == [[*KEYS[:3], b"a"]]
