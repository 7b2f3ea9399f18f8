"""Keys come up when they expire or before, and the timetables stay within their limits."""

from __future__ import annotations

import gc
import random
import sys
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.storage.timetables import NEVER_MS, TICK_MS, ColdTimetable, Timetable, tick_of

NOW_MS = 1_800_000_000_000
distances = st.one_of(st.integers(-1000, 1 << 20), st.integers(0, 1 << 40))
names = st.one_of(st.binary(max_size=40), st.integers(249, 257).map(bytes))
times = st.one_of(st.integers(0, 2000), st.integers(0, 1 << 32), st.integers(0, 1 << 63))


@given(st.lists(distances, max_size=30))
def test_each_key_comes_up_in_the_tick_of_its_expiry_after_few_early_looks(distances_ms: list[int]) -> None:
    timetable, now_ms = Timetable(), NOW_MS
    expiries = {b"%d" % number: NOW_MS + distance for number, distance in enumerate(distances_ms)}
    looks = dict.fromkeys(expiries, 0)
    for key, at_ms in expiries.items():
        timetable.add(key, at_ms, now_ms=now_ms)
    while timetable.first_ms() < NEVER_MS:
        now_ms = max(now_ms, timetable.first_ms())
        for key in timetable.take(now_ms, 3):
            looks[key] += 1
            if expiries[key] > now_ms:
                timetable.add(key, expiries[key], now_ms=now_ms)
            else:
                assert now_ms < max(expiries.pop(key), NOW_MS) + TICK_MS
    assert not expiries
    assert max(looks.values(), default=0) <= 8


def test_removed_keys_take_no_memory() -> None:
    timetable = Timetable()
    slots = [timetable.add(b"%d" % number, NOW_MS + 10**9, now_ms=NOW_MS) for number in range(4000)]
    for number, slot in enumerate(slots[1:], 1):
        slot.remove(b"%d" % number)
    assert sys.getsizeof(slots[0].keys) < 1000
    assert timetable.take(NOW_MS + 10**9, 10) == [b"0"]


@given(st.lists(st.tuples(names, times), max_size=40), st.integers(0, 6000))
def test_cold_timetable_has_all_keys_before_the_time_that_it_names(
    entries: list[tuple[bytes, int]], bytes_max: int
) -> None:
    cold = ColdTimetable()
    cold.bytes_max = bytes_max
    for key, at_ms in entries:
        cold.add(key, at_ms)
        assert cold.used_bytes <= bytes_max
    found = []
    while (tick := cold.first_ms()) < NEVER_MS:
        assert cold.take(tick - 1, 2) == []
        found += [(key, tick) for key in cold.take(tick, 1)]
    assert sorted(found) == sorted(
        (key, tick_of(at_ms)) for key, at_ms in entries if tick_of(at_ms) < cold.complete_before_ms
    )
    assert cold.used_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("spread_ms", [60_000, 30 * 86_400_000])
def test_cold_timetable_fills_its_memory_with_keys_however_sparse_their_times_are(spread_ms: int) -> None:
    cold, rng = ColdTimetable(), random.Random(1)
    cold.bytes_max = 200_000
    entries = [(b"user:%011d" % number, NOW_MS + rng.randrange(spread_ms)) for number in range(10_000)]
    tracemalloc.start()
    try:
        for key, at_ms in entries:
            cold.add(key, at_ms)
        gc.collect()  # It empties the lists in which Python keeps freed tuples.
        taken_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert taken_bytes <= cold.bytes_max
    kept = [key for key, at_ms in entries if tick_of(at_ms) < cold.complete_before_ms]
    assert len(kept) > cold.bytes_max // 26
    assert sorted(cold.take(NOW_MS + spread_ms, len(entries))) == kept
