"""Folds shorten numbers, and no increment is lost or counted twice."""

from __future__ import annotations

import random
from functools import reduce

import pytest

from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.context import STAMP_MAX, Context
from respkv.datatypes.folding import floor_for, fold
from respkv.datatypes.parts import SortedSet
from respkv.datatypes.validity import is_well_formed
from respkv.versions.records import HASH, SORTED_SET, STRING, stamped
from tests.datatypes.test_merging import add, contents

NAME = b""


def actor(number: int) -> bytes:
    return b"life %3d" % number


def increment(collection: Collection, kind: int, version: bytes) -> list[bytes]:
    part = collection.part(kind, version)
    if isinstance(part, SortedSet):
        part.increase(NAME, 1.0)
    else:
        add(part, NAME, 1)
    return collection.take_deltas()


def number_in(record: bytes, kind: int) -> float:
    part = open_record(record).parts[kind]
    return part.scores()[NAME] if isinstance(part, SortedSet) else int(part.get(NAME) or 0)


def counted(*, lives: int) -> Collection:
    collection = Collection(Context())
    for life in range(1, lives + 1):
        increment(collection, HASH, stamped(10 * life, actor(life)))
    return collection


def folded(collection: Collection, kind: int, *, stamp: int, living: int = 0) -> bytes:
    return fold(collection, [(kind, NAME)], living=frozenset([actor(living)]), ripe=STAMP_MAX, after=stamp - 1, stamp=stamp)


@pytest.mark.parametrize("kind", [HASH, SORTED_SET, STRING])
def test_the_sum_is_right_in_whatever_order_increments_and_folds_arrive(kind: int) -> None:
    for seed in range(50):
        rng, leader, deltas = random.Random(seed), Collection(Context()), list[bytes]()
        life = count = 0
        for stamp in range(10, 400, 10):
            life += rng.random() < 0.4
            if rng.random() < 0.7 or not count:
                deltas += increment(leader, kind, stamped(stamp, actor(life)))
                count += 1
            elif delta := folded(leader, kind, stamp=stamp, living=life):
                assert is_well_formed(delta)
                leader.merge_record(delta)
                deltas.append(delta)
                assert len(leader.parts[kind].cells[NAME][1]) <= 2
            assert number_in(leader.pack(), kind) == count
        rng.shuffle(deltas)
        assert contents(reduce(merge, deltas)) == contents(leader.pack()), seed


def test_two_folds_that_do_not_know_of_each_other_count_once() -> None:
    collection = counted(lives=3)
    lost = merge(collection.pack(), folded(collection, HASH, stamp=35))
    increment(collection, HASH, stamped(40, actor(4)))
    assert number_in(merge(lost, merge(collection.pack(), folded(collection, HASH, stamp=45))), HASH) == 4


def test_a_total_that_turns_up_after_the_fold_does_not_count_again() -> None:
    collection = counted(lives=3)
    record = merge(collection.pack(), folded(collection, HASH, stamp=50))
    increment(collection, HASH, stamped(31, actor(3)))
    assert number_in(merge(record, collection.pack()), HASH) == 3


def test_a_value_that_was_written_meanwhile_replaces_the_sum() -> None:
    collection = counted(lives=3)
    record = merge(collection.pack(), folded(collection, HASH, stamp=50))
    collection.part(HASH, stamped(40, actor(4))).put(NAME, b"100")
    assert number_in(merge(record, collection.pack()), HASH) == 100


def test_a_fold_may_be_older_than_the_writes_of_living_actors_only() -> None:
    collection = counted(lives=3)
    increment(collection, HASH, stamped(60, actor(4)))
    collection.set_expiry(stamped(70, actor(4)), 10**12)
    assert folded(collection, HASH, stamp=50) == b""
    delta = folded(collection, HASH, stamp=50, living=4)
    assert is_well_formed(delta)
    collection.merge_record(delta)
    assert (len(collection.parts[HASH].cells[NAME][1]), number_in(collection.pack(), HASH), collection.expire_at_ms()) == (2, 4, 10**12)
    assert is_well_formed(collection.pack())


def test_a_new_floor_stays_below_the_expiry() -> None:
    collection = counted(lives=6)
    collection.set_expiry(stamped(65, actor(6)), 1 << 40)
    increment(collection, HASH, stamped(90, actor(7)))
    collection.raise_floor(floor_for(collection, 80))
    assert list(collection.context.intervals) == [actor(6), actor(7)]
    assert collection.expire_at_ms() == 1 << 40
