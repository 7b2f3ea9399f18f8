"""The notes about the use of keys take a fixed amount of memory, and keep the latest uses."""

from __future__ import annotations

import random

import pytest

from respkv.config.settings import Settings
from respkv.keyspace import usage
from respkv.storage.store import Store
from respkv.versions import records

WRITTEN_MS = 1_800_000_000_000
RECORD = records.string(b"v", stamp=WRITTEN_MS << 16, actor=bytes(8))


def test_a_full_table_keeps_the_latest_uses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "BUCKETS_COUNT", 1)
    store, keys = Store(ring_size=8), [b"k%d" % number for number in range(6)]
    notes = usage.Usage(store, settings=Settings(), rng=random.Random(1))
    store.merge_pairs([word for key in keys for word in (key, RECORD)])

    def use(number: int, *, after_ms: int) -> None:
        notes.note(store.partition(keys[number]), keys[number], 1, now_ms=WRITTEN_MS + after_ms)

    for after_ms, number in enumerate([0, 1, 2, 3, 0, 4], 1):
        use(number, after_ms=after_ms)
    assert [notes.used_ms(key, RECORD) - WRITTEN_MS for key in keys] == [5, 0, 3, 4, 6, 0]
    notes.forget(keys[4])
    use(5, after_ms=7)
    assert [notes.used_ms(key, RECORD) - WRITTEN_MS for key in keys] == [5, 0, 3, 4, 0, 7]
