"""The candidates for the largest keys, and the sketch of hot keys, stay small and do not lose the top."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from respkv.keyspace.heat import COUNTERS_MAX, HotKeys
from respkv.storage.large_keys import GROUP_KEYS_MAX, GROUPS_MAX, KEPT, KEY_BYTES_MAX, NOTES_AT_ONCE
from respkv.storage.store import Store
from respkv.versions.records import string


def put(store: Store, key: bytes, size: int, *, stamp: int = 1) -> None:
    store.merge(store.partition(key), key, string(bytes(size), stamp=stamp, actor=bytes(8)))


def known(store: Store) -> dict[bytes, int]:
    large_keys = store.large_keys
    return {key: size.value_bytes for key in large_keys.candidates() if (size := large_keys.size_of(key, 0))}


@pytest.mark.slow
def test_a_key_is_known_or_within_the_bound_of_what_was_passed_over() -> None:
    store, rng = Store(ring_size=8), random.Random(1)
    sizes: dict[bytes, int] = {}
    for stamp in range(1, 8000):
        key = b"%d:%d" % (rng.randrange(3), rng.randrange(1500))
        sizes[key] = int(rng.paretovariate(1) * 300) % 100_000
        put(store, key, sizes[key], stamp=stamp)
        store.note_time(stamp)
    found, large_keys = known(store), store.large_keys
    assert found.items() <= sizes.items()
    assert len(found) <= 3 * GROUP_KEYS_MAX
    assert set(sorted(sizes, key=sizes.__getitem__)[-KEPT // 2 :]) <= found.keys()
    for key in sizes.keys() - found.keys():
        assert sizes[key] <= max(large_keys.gate_peak_bytes, large_keys.group_of(key).missed_bytes)


def test_many_writes_close_the_gate_only_for_their_size_and_only_for_a_second() -> None:
    store = Store(ring_size=8)
    for number in range(NOTES_AT_ONCE + 100):
        put(store, b"bulk:%d" % number, 100)
    assert store.large_keys.gate_bytes == 128
    put(store, b"other:long", 200)
    store.note_time(1000)
    put(store, b"other:short", 1)
    assert known(store).keys() >= {b"other:long", b"other:short"}


def test_prefixes_and_long_names_take_limited_memory() -> None:
    store = Store(ring_size=8)
    for number in range(1000):
        put(store, b"%d:" % number, number)
    assert len(known(store)) <= GROUPS_MAX + GROUP_KEYS_MAX
    for number in range(50):
        put(store, b"0:%d" % number + bytes(KEY_BYTES_MAX - 10), 5)
    assert sum(map(len, known(store))) < 5 * KEY_BYTES_MAX


def test_a_hot_key_is_found_among_far_more_keys_than_counters() -> None:
    rng, sketch = random.Random(1), HotKeys(admits=lambda _: True, partition_of=lambda _: 0)
    uses = [b"cold%d" % number for number in range(20_000)]
    uses[10_000:] = [b"hot%d" % rng.randrange(3) if rng.random() < 0.03 else key for key in uses[10_000:]]
    for key in uses:
        sketch.add(key, reads=1, writes=0)
    true = dict(Counter(uses).most_common(3))
    assert {each.name for each in sketch.hottest(3)} == true.keys()
    assert all(0 <= true[each.name] - each.reads <= 2 * len(uses) / COUNTERS_MAX for each in sketch.hottest(3))
    assert len(sketch.hottest(len(uses))) <= COUNTERS_MAX
