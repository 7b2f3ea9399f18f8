"""Tests of stores that exchange records of all forms in any order: in the end they are equal, also after FLUSHALL."""

from __future__ import annotations

from functools import reduce

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.errors import DamageError
from respkv.storage import store_flushing
from respkv.storage.store import Store
from respkv.versions import records
from respkv.versions.records import ABSENT, FOREVER, pack_stamp
from respkv.versions.vectors import merge, put_together, settled, successor, take_apart, without_flushed, without_values

ACTORS = [b"actor-aa", b"actor-bb", b"actor-cc"]
KEY = b"k"
NOW_MS = 5
KINDS = ["plain", "plain expiring", "plain deletion", "sibling", "blind sibling", "sibling expiring", "deletion"]
OTHER_KINDS = ["expire", "persist", "cut", "again", "floor", "sweep", "settle", *["exchange"] * 4]
STEPS = st.lists(st.tuples(st.sampled_from(KINDS + OTHER_KINDS), st.integers(0, 2), st.integers(0, 2)), max_size=18)


class Replicas:
    """Three stores with the same key and different clocks."""

    def __init__(self, clocks: tuple[int, ...]) -> None:
        self.stores = [Store(ring_size=16) for _ in ACTORS]
        self.partition = self.stores[0].partition(KEY)
        self.clocks = list(clocks)
        self.floor = ABSENT
        self.sent: list[bytes] = []

    def held(self) -> list[bytes]:
        return [store.get(KEY) for store in self.stores]

    def stamp(self, index: int, seen: bytes = ABSENT) -> int:
        newest = max(map(records.newest_stamp_of, (seen, self.stores[index].get(KEY))))
        self.clocks[index] = max(self.clocks[index], newest) + 1
        return self.clocks[index]

    def put(self, index: int, record: bytes) -> None:
        if record:
            self.sent.append(record)
            self.stores[index].merge(self.partition, KEY, record)

    def write(self, kind: str, index: int, other: int, number: int) -> None:
        held, actor = self.stores[index].get(KEY), ACTORS[index]
        seen = {"blind sibling": ABSENT, "sibling": without_values(self.stores[other].get(KEY))}.get(kind, held)
        stamp = self.stamp(index, seen)
        if kind.endswith("deletion"):
            new = records.tombstone(stamp=stamp, actor=actor)
        else:
            when = NOW_MS + other if kind.endswith("expiring") else None
            new = records.string(b"%d" % number, stamp=stamp, actor=actor, expire_at_ms=when)
        self.put(index, new if kind.startswith("plain") else successor(held, seen, new))

    def change(self, kind: str, index: int, other: int, number: int) -> None:
        store = self.stores[index]
        match kind:
            case "exchange":
                self.put(other, store.get(KEY))
            case "again" if self.sent:
                self.put(index, self.sent[(7 * number + other) % len(self.sent)])
            case "cut":
                store.expire_keys([KEY], NOW_MS + other)
            case "expire" | "persist":
                record = records.without_expired_value(store.get(KEY), NOW_MS)
                if records.is_visible(record, NOW_MS):
                    when = FOREVER if kind == "persist" else NOW_MS - 1 + other
                    self.put(index, records.with_expiry(record, stamp=self.stamp(index), expire_at_ms=when))
            case "floor":
                self.floor = max(self.floor, pack_stamp(self.stamp(index)))
                store_flushing.raise_flush_stamps(store, {0: self.floor}, highest=pack_stamp(self.clocks[index]))
            case "sweep":
                store_flushing.sweep(store, self.partition)
            case "settle" if store.get(KEY) and len(set(map(records.identity, self.held()))) == 1:
                # This happens only when no older record is on its way.
                self.sent.clear()
                store.replace(self.partition, KEY, settled(store.get(KEY)))
            case _:
                pass


@pytest.mark.parametrize(
    "held", [ABSENT, records.string(b"v", stamp=1, actor=ACTORS[0]), records.string(b"v", stamp=9, actor=ACTORS[0])]
)
def test_a_record_of_an_unknown_form_is_refused(held: bytes) -> None:
    """Merging it like a plain record would lose one of the two."""
    store = Store(ring_size=16)
    store.merge_pairs([KEY, held] if held else [])
    unknown = pack_stamp(5) + ACTORS[1] + b"\xfes"
    for merging in (store.merge_pairs, lambda pairs: store.merge_many([store.partition(KEY)], pairs)):
        with pytest.raises(DamageError, match="unknown form 254"):
            merging([KEY, unknown])
        assert store.get(KEY) == held


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(STEPS, st.tuples(*[st.integers(0, 9)] * 3))
def test_stores_with_the_same_records_are_equal(steps: list[tuple[str, int, int]], clocks: tuple[int, ...]) -> None:
    replicas = Replicas(clocks)
    for number, (kind, index, other) in enumerate(steps):
        (replicas.write if kind in KINDS else replicas.change)(kind, index, other, number)
    whole = reduce(merge, replicas.held())
    for store in replicas.stores:
        store_flushing.raise_flush_stamps(store, {0: replicas.floor}, highest=b"\xff" * 8)
        store_flushing.sweep(store, replicas.partition)
    for _ in range(2):
        for index in range(3):
            for other in range(3):
                replicas.put(other, replicas.stores[index].get(KEY))
    assert replicas.held() == [without_flushed(whole, replicas.floor)] * 3
    for store, record in zip(replicas.stores, replicas.held(), strict=True):
        assert not record or (records.is_well_formed(record) and put_together(take_apart(record)) == record)
        assert store.key_counts.live[replicas.partition] == records.holds_value(record)
        assert store.key_counts.conflicted_count == sum(store.key_counts.conflicted)
        assert store.key_counts.conflicted[replicas.partition] == (records.siblings_count(record) > 1)
        assert not records.will_expire(record) or KEY in store.key_counts.volatile[replicas.partition]
        assert not records.is_reapable(record) or KEY in store.key_counts.reapable[replicas.partition]


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(STEPS, st.tuples(*[st.integers(0, 9)] * 3))
def test_merging_respects_identities(steps: list[tuple[str, int, int]], clocks: tuple[int, ...]) -> None:
    replicas = Replicas(clocks)
    for number, (kind, index, other) in enumerate(steps):
        if kind != "floor":
            (replicas.write if kind in KINDS else replicas.change)(kind, index, other, number)
    held = replicas.held()
    for left in held:
        for right in held:
            if records.identity(left) != records.identity(right):
                continue
            assert records.identity(merge(left, right)) == records.identity(left)
            assert records.identity(settled(left)) == records.identity(settled(right))
            for third in held:
                assert records.identity(merge(left, third)) == records.identity(merge(right, third))
