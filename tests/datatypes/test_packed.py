"""Changes of packed collections make the same bytes as a `Collection` does."""

from __future__ import annotations

import random
from collections import Counter

import msgspec
import pytest

from respkv.datatypes import validity
from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.packed import delta_of_expiry, expiring, incremented, merged, value_in
from respkv.datatypes.packed_totals import incremented_among_others, is_increment
from respkv.datatypes.types.lists import List
from respkv.versions import records
from respkv.versions.records import COLLECTION, FOREVER, HASH, LIST, SORTED_SET, STREAM, STRING, context_end
from tests.support.histories import contents
from tests.support.leaders import Peer, exchange

ACTORS = [b"actor--1", b"actor--2"]


class Key:
    """One copy of a key, which a random leader changes."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.stamp = 1 << 40
        self.whole = b""
        self.earlier = [b""]
        self.direct_count = self.expired_count = 0

    def version(self) -> bytes:
        self.stamp += self.rng.randint(1, 3)
        return records.pack_stamp(self.stamp) + self.rng.choices(ACTORS, weights=[20, 1])[0]

    def increment(self) -> None:
        amount, result = self.rng.choice([(1, 7), (-3, 4), (10**18, 10**18 + 3)])
        version, whole = self.version(), self.whole
        collection = open_record(whole)
        collection.part(STRING, version).add(b"", b"%d" % amount, b"%d" % result)
        found = incremented(whole, elements_of(whole), version, amount=amount, result=result)
        self.whole = collection.pack()
        if found is not None:
            self.direct_count += 1
            assert found == self.whole
            assert value_in(elements_of(found)) == collection.string()
            assert merge(whole, found) == found

    def write(self) -> None:
        version = self.version()
        self.whole = self.rng.choice(
            [
                records.string(b"12", stamp=self.stamp, actor=version[8:]),
                records.string(b"12", stamp=self.stamp, actor=version[8:], expire_at_ms=5),
                records.tombstone(stamp=self.stamp, actor=version[8:]),
                b"",
            ]
        )

    def change(self) -> None:
        collection = open_record(self.whole)
        if self.rng.random() < 0.5:
            version, at_ms, record = self.version(), self.rng.choice([FOREVER, 1 << 40]), self.whole
            collection.set_expiry(version, at_ms)
            found = expiring(record, version, at_ms) if record[16:17] == bytes((COLLECTION,)) else None
            if found is not None:
                self.expired_count += 1
                assert (found, [delta_of_expiry(record, found)]) == (collection.pack(), collection.take_deltas())
        else:
            collection.clear(self.version())
        self.whole = collection.pack()

    def meet(self) -> None:
        """Merge an older copy that another leader has changed."""
        other = open_record(self.rng.choice(self.earlier))
        other.part(STRING, self.version()).add(b"", b"5", b"5")
        self.whole = merge(self.whole, other.pack())


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(200))
def test_the_bytes_are_those_of_a_collection(seed: int) -> None:
    key = Key(seed)
    for _ in range(60):
        key.rng.choices([key.increment, key.write, key.change, key.meet], weights=[20, 2, 1, 1])[0]()
        key.earlier.append(key.whole)
    assert key.direct_count
    assert key.expired_count or seed != 2


def test_a_new_counter_has_seen_what_was_flushed() -> None:
    floor = records.pack_stamp(1 << 30) + b"\xff" * 8
    found = incremented(b"", b"", records.pack_stamp(1 << 40) + ACTORS[0], amount=1, result=1, floor=floor)
    assert found is not None
    assert open_record(found).context.floor == floor


def test_a_delta_is_not_merged_if_one_before_it_is_missing() -> None:
    stamps = [1 << 40, 2 << 40, 3 << 40]
    collection, copies = open_record(b""), []
    for stamp in stamps:
        collection.part(STRING, records.pack_stamp(stamp) + ACTORS[0]).add(b"", b"1", b"2")
        copies.append((collection.take_deltas()[0], collection.pack()))
    (_, first), (second, _), (third, last) = copies
    assert merged(first, elements_of(first), second) is not None
    assert merged(first, elements_of(first), third) is None
    assert merged(first, elements_of(first), last) == last


def elements_of(record: bytes) -> bytes:
    return record[context_end(record) :] if record[16:17] == bytes((COLLECTION,)) else b""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(200))
def test_replicas_merge_deltas_into_packed_elements(seed: int) -> None:
    rng, sending = random.Random(seed), random.Random(seed)
    kinds = rng.choice([(HASH,), (SORTED_SET,), (LIST,), (STREAM,), (STRING,), (HASH, LIST)])
    leader, replica, stamp, direct_count = b"", b"", 1 << 40, 0
    for _ in range(60):
        collection = open_record(leader)
        for _ in range(rng.randint(1, 3)):
            stamp += rng.randint(1, 3)
            version = records.pack_stamp(stamp) + rng.choices(ACTORS, weights=[50, 1])[0]
            part, name = (
                collection.part(rng.choice(kinds), version),
                b"" if kinds == (STRING,) else b"%d" % rng.randrange(6),
            )
            chance = rng.random()
            if chance < 0.03:
                collection.clear(version)
            elif chance < 0.06:
                collection.set_expiry(version, rng.choice([FOREVER, 1 << 40]))
            elif isinstance(part, List):
                if len(part) and rng.random() < 0.5:
                    part.pop(left=rng.random() < 0.5)
                else:
                    part.push([b"a", b"b"][: rng.randint(1, 2)], left=rng.random() < 0.5)
            elif chance < 0.2:
                part.remove(name)
            elif chance < 0.4 and kinds not in {(SORTED_SET,), (STREAM,)}:
                part.add(name, b"2", b"%d" % (int(part.get(name) or b"0") + 2))
            else:
                part.put(name, b"%08d" % rng.randrange(100))
        # Small records are sent as a whole if they are no longer than the deltas.
        for delta in [collection.pack()] if replica and sending.random() < 0.2 else collection.take_deltas():
            expected = merge(replica, delta)
            found = merged(replica, elements_of(replica), delta)
            if found is not None:
                direct_count += 1
                # The order of the elements may differ.
                assert found[: context_end(found)] == expected[: context_end(expected)]
                assert msgspec.msgpack.decode(elements_of(found)) == msgspec.msgpack.decode(elements_of(expected))
            replica = expected
            assert merged(replica, elements_of(replica), delta) is None
        leader = collection.pack()
        if rng.random() < 0.02:
            leader = replica = records.string(b"12", stamp=stamp, actor=ACTORS[0])
    assert direct_count


class Regions:
    """The copies of two or three leaders. Each short way is compared with what `Collection` makes."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.actors = [b"leader-%d" % number for number in range(2 + seed % 2)]
        self.copies = [records.string(b"12", stamp=9, actor=ACTORS[0]) if seed % 3 else b""] * len(self.actors)
        self.waiting: list[list[bytes]] = [[] for _ in self.actors]
        self.stamp = 1 << 40
        self.kind = HASH if seed % 4 == 3 else STRING
        self.short: Counter[str] = Counter()

    def change(self, place: int) -> None:
        self.stamp += 1
        version, record, chance = records.stamped(self.stamp, self.actors[place]), self.copies[place], self.rng.random()
        collection, found = open_record(record), None
        is_collection = records.is_collection(record)
        if chance < 0.9:
            amount = self.rng.choice([1, -3, 10**18])
            part = collection.part(self.kind, version)
            part.add(b"", b"%d" % amount, b"77")
            if records.is_collection_of(record, STRING):
                found = incremented_among_others(record, elements_of(record), version, amount=amount, result=77)
                self.short["increments"] += found is not None
        elif chance < 0.95:
            at_ms = self.rng.choice([FOREVER, 1 << 40, 1 << 40, self.stamp >> 16])
            collection.set_expiry(version, at_ms)
            if is_collection and (made := expiring(record, version, at_ms)):
                found = made, delta_of_expiry(record, made)
        else:
            collection.remove_each(version)
        (delta,) = collection.take_deltas()
        self.copies[place] = collection.pack()
        assert found in {None, (self.copies[place], delta)}
        for other, waiting in enumerate(self.waiting):
            if other != place:
                waiting.append(delta)

    def deliver(self, place: int) -> None:
        waiting = self.waiting[place]
        while waiting and self.rng.random() < 0.9:
            record, delta = self.copies[place], waiting.pop(0 if self.rng.random() < 0.97 else -1)
            self.copies[place] = merge(record, delta)
            if records.is_collection(record) and (found := merged(record, elements_of(record), delta)):
                self.short["merges"] += 1
                assert contents(found) == contents(self.copies[place])


@pytest.mark.slow
def test_the_short_ways_serve_two_and_three_leaders() -> None:
    short: Counter[str] = Counter()
    for seed in range(60):
        regions = Regions(seed)
        for _ in range(100):
            regions.rng.choice([regions.change, regions.deliver])(regions.rng.randrange(len(regions.actors)))
        short += regions.short
    assert short["increments"] > 1000
    assert short["merges"] > 2000


def test_what_passes_as_an_increment_is_well_formed() -> None:
    collection, rng, passed_count = open_record(b""), random.Random(1), 0
    for stamp in (1 << 40, 2 << 40):
        collection.part(STRING, records.stamped(stamp, ACTORS[0])).add(b"", b"-5", b"7")
        (delta,) = collection.take_deltas()
    assert is_increment(delta)
    for place in range(len(delta)):
        for byte in (0, 32, 255, (delta[place] + 1) % 256, rng.randrange(256)):
            changed = delta[:place] + bytes((byte,)) + delta[place + 1 :]
            if is_increment(changed):
                passed_count += 1
                assert records.is_well_formed(changed)
                assert validity._is_collection(changed), place
        assert not is_increment(delta[:place])
    assert passed_count


@pytest.mark.parametrize("count", [2, 3])
def test_leaders_increment_a_shared_counter_without_opening_it(count: int) -> None:
    peers = [Peer(number) for number in range(count)]
    for peer in peers:
        peer.do("INCR k")
        exchange(*peers)
    for number, peer in enumerate(peers, start=count + 1):
        assert peer("INCR", "k") == b":%d\r\n" % number
        assert not peer.db.collections
        peer.do()
        exchange(*peers)
