"""Clients cannot tell whether a collection was settled, even if only some of its replicas were."""

from __future__ import annotations

import random
from functools import reduce
from itertools import combinations, permutations

import pytest

from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.validity import is_well_formed
from respkv.versions import records
from respkv.versions.records import HASH, NEVER, stamped
from tests.datatypes.twins import KINDS, Twins, actor, counted, increment, numbers, removal
from tests.support.histories import contents

SEEDS = 40


def settled(record: bytes) -> bytes:
    collection = open_record(record)
    collection.settle()
    return collection.pack()


def visible(record: bytes) -> object:
    return numbers(record), open_record(record).expire_at_ms()


class SettlingTwins(Twins):
    """A random history of three replicas, played twice: with settling and folds, and without."""

    settled_count = 0

    def play(self) -> None:
        weights = {self.count: 25, self.settle: 15, self.deliver: 20, self.exchange: 15, self.repair: 5, self.put: 8}
        weights |= {self.remove: 8, self.clear: 3, self.set_string: 1, self.expire: 2, self.persist: 4, self.flush: 1}
        weights |= {self.fold: 8}
        for action in self.rng.choices(list(weights), list(weights.values()), k=50):
            self.stamp += 2
            action(self.rng.randrange(3))
            for with_settling, without in self.copies:
                assert visible(with_settling) == visible(without), action.__name__
            for (left, _), (right, _) in combinations(self.copies, 2):
                assert records.identity(left) != records.identity(right) or contents(left) == contents(right)

    def persist(self, node: int) -> None:
        self.change(node, lambda copy, version: copy.set_expiry(version, records.FOREVER))

    def settle(self, node: int) -> None:
        """All replicas have the same copy. The leader settles it, and each of the others may miss that.

        No write is under way that the replicas lack. Only a fold can be in a message and in no copy.
        """
        for copy in [*self.copies, *[message for message in self.messages if not message[1]]]:
            self.take(node, copy)
        self.spread(node)
        record, without = self.copies[node]
        if records.is_collection(record) and records.holds_value(record) and open_record(record).expiry[24:] in NEVER:
            self.settled_count += 1
            for other in {node, self.rng.randrange(3)}:
                self.copies[other] = settled(record), without

    def check(self) -> None:
        everything, plain = map(list, zip(*self.copies, *self.messages, strict=True))
        assert all(is_well_formed(record) for record in everything if record)
        whole = reduce(merge, everything)
        assert visible(whole) == visible(reduce(merge, plain))
        assert contents(reduce(merge, self.rng.sample(everything, k=len(everything)))) == contents(whole)


@pytest.mark.slow
@KINDS
def test_histories_with_and_without_settling_look_the_same(kind: int) -> None:
    settled_count = 0
    for seed in range(SEEDS):
        twins = SettlingTwins(random.Random(seed), kind)
        try:
            twins.play()
            twins.check()
        except AssertionError as error:
            raise AssertionError(f"history {seed}") from error
        settled_count += twins.settled_count
    assert settled_count > SEEDS


@KINDS
def test_a_deleted_number_does_not_return_in_any_order(kind: int) -> None:
    before = counted(kind, lives=4).pack()
    assert not open_record(settled(before)).context.intervals
    for seen in (before, settled(before)):
        for order in permutations([before, settled(before), removal(seen, kind, stamped(60, actor(9)))]):
            assert numbers(reduce(merge, order)) == {}


@KINDS
def test_a_collapsed_copy_differs_from_a_settled_one_and_wins(kind: int) -> None:
    """Leaders of two releases may shorten the same copy at once."""
    collection = counted(kind, lives=4)
    kept = settled(collection.pack())
    collection.collapse(frozenset())
    collapsed = collection.pack()
    assert records.identity(kept) != records.identity(collapsed)
    assert contents(merge(kept, collapsed)) == contents(merge(collapsed, kept)) == contents(collapsed)


@pytest.mark.parametrize("is_last_change", [False, True])
def test_settling_keeps_an_expiry(*, is_last_change: bool) -> None:
    collection = counted(lives=3)
    collection.set_expiry(stamped(40, actor(3)), 1 << 41)
    if not is_last_change:
        collection.part(HASH, stamped(50, actor(3))).put(b"name", b"1")
    assert open_record(settled(collection.pack())).expire_at_ms() == 1 << 41


@KINDS
def test_a_deletion_leaves_a_concurrent_expire_whether_or_not_an_earlier_persist_was_settled(kind: int) -> None:
    collection = counted(kind, lives=2)
    collection.set_expiry(stamped(40, actor(3)), records.FOREVER)
    increment(collection, kind, stamped(45, actor(3)))
    for before in (collection.pack(), settled(collection.pack())):
        expiring, deleted = open_record(before), open_record(before)
        expiring.set_expiry(stamped(50, actor(4)), 1 << 41)
        deleted.clear(stamped(60, actor(9)))
        assert open_record(merge(expiring.pack(), deleted.pack())).expire_at_ms() == 1 << 41
