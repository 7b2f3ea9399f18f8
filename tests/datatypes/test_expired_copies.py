"""A copy that has expired meets one that was written later by a leader that did not know of it.

This happens after a network cut. It also happens if all replicas have dropped an expired key, and one gets it back from
its log after it has lost power.
"""

from __future__ import annotations

import random
from functools import reduce
from itertools import permutations

import pytest

from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.packed import merged
from respkv.versions.records import (
    FOREVER,
    NEVER,
    SET,
    STRING,
    context_end,
    expiry_of,
    identity,
    is_visible,
    newest_stamp_of,
    pack_stamp,
    string,
    tombstone,
    without_expired_value,
)
from tests.datatypes.twins import repairs

ACTORS = [b"actor--1", b"actor--2", b"actor--3"]


def version(at_ms: int, actor: bytes = ACTORS[0]) -> bytes:
    return pack_stamp(at_ms << 16) + actor


def members(record: bytes) -> set[bytes]:
    parts = open_record(record).parts
    return set(parts[SET].cells) if SET in parts else set()


def a_set(*, at_ms: int, expire_at_ms: int | None = None) -> Collection:
    """Return a set with one element, which is named after its time."""
    collection = Collection(CausalContext())
    collection.part(SET, version(at_ms)).put(b"%d" % at_ms, b"")
    if expire_at_ms is not None:
        collection.set_expiry(version(at_ms + 1), expire_at_ms)
    return collection


@pytest.mark.parametrize(
    "expired",
    [string(b"old", stamp=1000 << 16, actor=ACTORS[1], expire_at_ms=2000), a_set(at_ms=1000, expire_at_ms=2000).pack()],
)
def test_what_has_expired_does_not_make_a_later_collection_expire(expired: bytes) -> None:
    later = a_set(at_ms=5000).pack()
    assert merge(expired, later) == merge(later, expired) == later


def test_an_old_tombstone_that_returns_does_not_remove_a_later_expiry() -> None:
    """All replicas had dropped it, and one gets it back from its log after it has lost power."""
    later = a_set(at_ms=5000, expire_at_ms=9000).pack()
    assert expiry_of(merge(tombstone(stamp=1000 << 16, actor=ACTORS[1]), later)) == 9000


@pytest.mark.parametrize(("at_ms", "expire_at_ms"), [(3000, 5000), (6000, None)])
def test_an_expiry_counts_unless_the_other_side_has_written_after_it(at_ms: int, expire_at_ms: int | None) -> None:
    before = a_set(at_ms=1000).pack()
    one, other = open_record(before), open_record(before)
    one.set_expiry(version(2000), 5000)
    other.part(SET, version(at_ms, ACTORS[1])).put(b"%d" % at_ms, b"")
    found = merge(one.pack(), other.pack())
    assert expiry_of(found) == expire_at_ms
    assert members(found) == {b"1000", b"%d" % at_ms}


def test_elements_stay_if_the_expiry_was_removed_in_time() -> None:
    leader = a_set(at_ms=1000, expire_at_ms=2000)
    replica = leader.pack()
    leader.take_deltas()
    leader.set_expiry(version(1500), FOREVER)
    leader.take_deltas()
    leader.part(SET, version(5000)).put(b"5000", b"")
    (delta,) = leader.take_deltas()
    assert members(merge(replica, delta)) == members(merge(delta, replica)) == {b"1000", b"5000"}


def test_packed_elements_that_have_expired_are_not_merged_with_a_later_delta() -> None:
    leader = a_set(at_ms=1500)
    expired = string(b"old", stamp=1000 << 16, actor=ACTORS[1], expire_at_ms=2000)
    replica = merge(expired, leader.take_deltas()[0])
    leader.part(SET, version(5000)).put(b"5000", b"")
    (delta,) = leader.take_deltas()
    end = context_end(replica)
    assert merged(replica[:end], replica[end:], delta) is None
    assert members(merge(replica, delta)) == {b"5000"}


def test_a_copy_that_has_dropped_an_expired_number_gets_it_back_with_a_later_expiry() -> None:
    written = string(b"100", stamp=1000 << 16, actor=ACTORS[1], expire_at_ms=2000)
    dropped = without_expired_value(written, 2000)
    leader = open_record(written)
    leader.part(STRING, version(1100)).add(b"", b"1", b"101")
    deltas = leader.take_deltas()
    leader.set_expiry(version(1200), FOREVER)
    deltas += leader.take_deltas()
    whole = leader.pack()
    for order in permutations([dropped, dropped, *deltas, whole]):
        assert reduce(merge, order) == whole
    # Until then it must not look equal, and nothing older must return.
    partial = reduce(merge, deltas, dropped)
    assert identity(partial) != identity(whole)
    assert merge(partial, string(b"7", stamp=1000 << 16, actor=ACTORS[0])) == partial


@pytest.mark.parametrize("has_seen_string", [False, True])
def test_a_comparison_removes_a_dropped_string_only_if_the_other_copy_has(*, has_seen_string: bool) -> None:
    """A replica merges the deltas into the dropped string, but into the whole one when it reads its log again."""
    written = string(b"s", stamp=1000 << 16, actor=ACTORS[1], expire_at_ms=2000)
    dropped = without_expired_value(written, 2000)
    other = open_record(written if has_seen_string else b"")
    other.clear(version(1400))
    other.part(SET, version(1500)).put(b"e", b"")
    other.set_expiry(version(1600), FOREVER)
    deltas = repairs(dropped, source=other.pack())
    assert (STRING in open_record(reduce(merge, deltas, written)).parts) != has_seen_string
    if not has_seen_string:
        assert open_record(reduce(merge, deltas, dropped)).removed_early() == []


class Cut:
    """Three replicas that change the same key without waiting for each other. Some messages arrive."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.now_ms = 1 << 20
        self.clocks_ms = [self.rng.randint(0, 20) for _ in ACTORS]
        """How far the clock of each replica is ahead."""
        self.copies = [b""] * len(ACTORS)
        self.messages: list[bytes] = []

    def play(self) -> None:
        for _ in range(self.rng.randint(1, 25)):
            self.now_ms += self.rng.choice((0, 0, 1, 30, 100, 300))
            action = self.rng.choice(
                (self.add, self.add, self.expire, self.set_string, self.deliver, self.deliver, self.exchange)
            )
            action(self.rng.randrange(len(ACTORS)))

    def version(self, place: int) -> bytes:
        stamp = max(newest_stamp_of(self.copies[place]) + 1, self.now_ms + self.clocks_ms[place] << 16)
        return pack_stamp(stamp) + ACTORS[place]

    def keep(self, place: int, collection: Collection) -> None:
        self.messages += collection.take_deltas()
        self.copies[place] = collection.pack()

    def add(self, place: int) -> bytes:
        """Add an element, as a leader does it."""
        collection = open_record(self.copies[place])
        if not is_visible(self.copies[place], self.now_ms) and collection.expiry[24:] not in NEVER:
            last = collection.context.newest()
            collection.clear(self.version(place))
            collection.end_expiry(self.version(place), as_of=last)
            self.keep(place, collection)
        name = self.version(place)
        collection.part(SET, name).put(name, b"")
        self.keep(place, collection)
        return name

    def expire(self, place: int) -> None:
        if is_visible(self.copies[place], self.now_ms):
            collection = open_record(self.copies[place])
            collection.set_expiry(
                self.version(place), self.rng.choice((FOREVER, self.now_ms + self.rng.randint(50, 500)))
            )
            self.keep(place, collection)

    def set_string(self, place: int) -> None:
        stamp, expire_at_ms = int.from_bytes(self.version(place)[:8]), self.now_ms + self.rng.randint(50, 500)
        self.messages.append(string(b"s", stamp=stamp, actor=ACTORS[place], expire_at_ms=expire_at_ms))
        self.copies[place] = merge(self.copies[place], self.messages[-1])

    def deliver(self, place: int) -> None:
        if self.messages:
            self.copies[place] = merge(self.copies[place], self.rng.choice(self.messages[-5:]))

    def exchange(self, place: int) -> None:
        other = self.rng.randrange(len(ACTORS))
        found = merge(self.copies[place], self.copies[other])
        assert identity(found) == identity(merge(self.copies[other], self.copies[place]))
        self.copies[place] = self.copies[other] = found


@pytest.mark.slow
def test_what_is_written_after_all_expiries_is_kept() -> None:
    for seed in range(2000):
        cut = Cut(seed)
        cut.play()
        cut.now_ms += 1000
        added = {cut.add(place) for place in cut.rng.sample(range(len(ACTORS)), k=2)}
        for _ in range(30):
            cut.exchange(cut.rng.randrange(len(ACTORS)))
        assert len(set(map(identity, cut.copies))) == 1, f"seed {seed}: the replicas do not become equal"
        assert is_visible(cut.copies[0], cut.now_ms), f"seed {seed}"
        assert added <= members(cut.copies[0]), f"seed {seed}"


def test_a_comparison_brings_back_a_dropped_string_whose_expiry_was_cancelled() -> None:
    written = string(b"100", stamp=1000 << 16, actor=ACTORS[1], expire_at_ms=2000)
    dropped, other = without_expired_value(written, 2000), open_record(written)
    other.part(STRING, version(1100)).add(b"", b"1", b"101")
    other.set_expiry(version(1200), FOREVER)
    repaired = open_record(reduce(merge, repairs(dropped, source=other.pack()), dropped))
    repaired.raise_floor(other.context.floor)
    assert repaired.pack() == other.pack()
