"""Folds shorten numbers, and clients cannot tell that they were made."""

from __future__ import annotations

import random
from functools import reduce
from itertools import combinations, permutations

import pytest

from respkv.datatypes import comparison, sections
from respkv.datatypes.causal_context import STAMP_MAX, CausalContext, context_of
from respkv.datatypes.collection import Collection, merge, open_record, without_flushed
from respkv.datatypes.comparison import Comparison, Snapshot
from respkv.datatypes.folding import TOTALS_MAX, Crowded, Survey, floor_for, fold
from respkv.datatypes.parts import SortedSet
from respkv.datatypes.validity import is_well_formed
from respkv.versions import records
from respkv.versions.records import HASH, SORTED_SET, STRING, stamped
from tests.support.histories import add, contents

NAME = b""
SEEDS = 50
KINDS = pytest.mark.parametrize("kind", [HASH, SORTED_SET, STRING], ids=["hash", "sorted set", "string"])


def actor(number: int) -> bytes:
    return b"life %3d" % number


def increment(
    collection: Collection, kind: int, version: bytes, *, name: bytes = NAME, amount: float = 1
) -> list[bytes]:
    part = collection.part(kind, version)
    if isinstance(part, SortedSet):
        part.increase(name, float(amount))
    else:
        add(part, name, int(amount))
    return collection.take_deltas()


def numbers(record: bytes) -> dict[tuple[int, bytes], float]:
    """Return what clients see."""
    return {
        (kind, name): part.scores()[name] if isinstance(part, SortedSet) else int(part.get(name) or 0)
        for kind, part in open_record(record).parts.items()
        for name in part.cells
    }


def counted(kind: int = HASH, *, lives: int) -> Collection:
    collection = Collection(CausalContext())
    for life in range(1, lives + 1):
        increment(collection, kind, stamped(10 * life, actor(life)))
    return collection


def folded(
    collection: Collection, kind: int = HASH, *, stamp: int, living: int = 0, replica: CausalContext | None = None
) -> bytes:
    survey = Survey(stamp, frozenset([actor(living)]), STAMP_MAX, [replica or collection.context])
    delta = fold(collection, [(kind, NAME)], survey, after=stamp - 1)
    return b"" if delta is None else delta.pack()


def removal(record: bytes, kind: int, version: bytes) -> bytes:
    collection = open_record(record)
    if kind == STRING:
        collection.clear(version)
    else:
        collection.part(kind, version).remove(NAME)
    return collection.take_deltas()[0]


def repairs(record: bytes, *, source: bytes) -> list[bytes]:
    """Return the deltas that a comparison of large collections finds for a copy."""
    mine, theirs = Snapshot(open_record(record)), Snapshot(open_record(source))
    compared = Comparison(mine, open_record(source), theirs.kinds())
    for kind in {*mine.kinds(), *theirs.kinds()}:
        list(compared.add(kind, b"", b"", theirs.cells(kind, b"", b"")))
    return list(compared.incoming())


@KINDS
@pytest.mark.parametrize("knows_fold", [False, True])
def test_a_deleted_number_does_not_return_in_any_order(kind: int, *, knows_fold: bool) -> None:
    before = counted(kind, lives=4).pack()
    the_fold = folded(open_record(before), kind, stamp=50)
    deletion = removal(merge(before, the_fold) if knows_fold else before, kind, stamped(60, actor(9)))
    assert numbers(merge(before, the_fold)) == {(kind, NAME): 4}
    assert numbers(merge(before, deletion)) == {}
    for order in permutations([before, the_fold, deletion]):
        assert numbers(reduce(merge, order)) == {}
    assert numbers(merge(the_fold, merge(before, deletion))) == {}


class Twins:
    """A random history of three replicas, played twice: with folds and without.

    Each copy and each message is such a pair.
    """

    def __init__(self, rng: random.Random, kind: int) -> None:
        self.rng, self.kind = rng, kind
        self.names = [NAME] if kind == STRING else [b"%d" % number for number in range(rng.choice((1, 3)))]
        self.copies = [(b"", b"")] * 3
        self.messages: list[tuple[bytes, bytes]] = []
        self.lives, self.stamp, self.folds_count = [1, 2, 3], 1 << 40, 0

    def play(self) -> None:
        weights = {self.count: 30, self.fold: 25, self.deliver: 20, self.exchange: 5, self.repair: 5, self.spread: 15}
        weights |= {
            self.remove: 4,
            self.put: 2,
            self.clear: 1,
            self.set_string: 1,
            self.expire: 1,
            self.flush: 1,
            self.raise_floor: 2,
        }
        for action in self.rng.choices(list(weights), list(weights.values()), k=60):
            self.stamp += 2
            action(self.rng.randrange(3))
            for with_folds, without in self.copies:
                assert numbers(with_folds) == numbers(without), action.__name__

    def take(self, node: int, message: tuple[bytes, bytes]) -> None:
        self.copies[node] = merge(self.copies[node][0], message[0]), merge(self.copies[node][1], message[1])

    def change(self, node: int, command) -> None:
        collections = [open_record(copy) for copy in self.copies[node]]
        deltas = [command(collection, stamped(self.stamp, actor(self.lives[node]))) for collection in collections]
        self.messages += zip(
            *[
                made if isinstance(made, list) else each.take_deltas()
                for made, each in zip(deltas, collections, strict=True)
            ],
            strict=True,
        )
        self.copies[node] = collections[0].pack(), collections[1].pack()

    def count(self, node: int) -> None:
        """Increment all numbers. Usually the node has restarted before."""
        if self.rng.random() < 0.7:
            self.lives[node] = max(self.lives) + 1
        for name in self.names:
            self.stamp += 1
            amount = self.rng.randint(1, 99)
            self.change(node, lambda copy, version: increment(copy, self.kind, version, name=name, amount=amount))  # noqa: B023

    def remove(self, node: int) -> None:
        name = self.rng.choice(self.names)
        self.change(node, lambda copy, version: copy.part(self.kind, version).remove(name))

    def put(self, node: int) -> None:
        name, value = self.rng.choice(self.names), bytes(8) if self.kind == SORTED_SET else b"1000"
        self.change(node, lambda copy, version: copy.part(self.kind, version).put(name, value))

    def clear(self, node: int) -> None:
        self.change(node, Collection.clear)

    def expire(self, node: int) -> None:
        self.change(node, lambda copy, version: copy.set_expiry(version, 1 << 41))

    def set_string(self, node: int) -> None:
        record = records.string(b"1000", stamp=self.stamp, actor=actor(self.lives[node]))
        self.messages.append((record, record))
        self.take(node, (record, record))

    def flush(self, _: int) -> None:
        floor = records.pack_stamp(self.stamp)
        for pairs in (self.copies, self.messages):
            pairs[:] = [(without_flushed(one, floor), without_flushed(other, floor)) for one, other in pairs]

    def deliver(self, node: int) -> None:
        """A message arrives, perhaps late, for the second time, or before an earlier one."""
        if self.messages:
            self.take(node, self.rng.choice(self.messages[-self.rng.choice((2, 8, 99)) :]))

    def exchange(self, node: int) -> None:
        self.take(node, self.rng.choice(self.copies))

    def spread(self, node: int) -> None:
        for other in range(3):
            self.take(other, self.copies[node])

    def repair(self, node: int) -> None:
        source = self.rng.choice(self.copies)
        if (
            all(map(records.is_collection, [*source, *self.copies[node]]))
            and len({context_of(each).floor for each in [*source, *self.copies[node]]}) == 1
        ):
            one, other = [
                reduce(merge, repairs(mine, source=theirs), mine)
                for mine, theirs in zip(self.copies[node], source, strict=True)
            ]
            assert contents(one)[2] == contents(merge(self.copies[node][0], source[0]))[2]
            self.copies[node] = one, other

    def raise_floor(self, node: int) -> None:
        """No message below a floor is under way."""
        for message in self.messages:
            self.take(node, message)
        self.spread(node)
        if records.is_collection(self.copies[node][0]) and (
            floor := floor_for(open_record(self.copies[node][0]), self.stamp - 10)
        ):
            collections = [open_record(copy) for copy in self.copies[node]]
            for collection in collections:
                collection.raise_floor(floor)
            self.copies[node] = collections[0].pack(), collections[1].pack()

    def fold(self, node: int) -> None:
        """The leader has seen all that the others have.

        Sometimes it loses its fold, which only a late message has then.
        """
        for copy in list(self.copies):
            self.take(node, copy)
        survey = Survey(
            self.stamp, frozenset(map(actor, self.lives)), self.stamp - 4, [context_of(copy) for copy, _ in self.copies]
        )
        delta = fold(
            open_record(self.copies[node][0]), [(self.kind, name) for name in self.names], survey, after=self.stamp - 1
        )
        if delta is not None:
            self.folds_count += 1
            self.messages.append((delta.pack(), b""))
            if self.rng.random() < 0.8:
                self.take(node, self.messages[-1])

    def check(self) -> None:
        """Merge everything in other orders, also into copies that lack what was folded."""
        everything, plain = map(list, zip(*self.copies, *self.messages, strict=True))
        assert all(is_well_formed(record) for record in everything if record)
        whole = reduce(merge, everything)
        assert numbers(whole) == numbers(reduce(merge, plain))
        assert (
            contents(reduce(merge, self.rng.sample(everything, k=len(everything))))
            == contents(whole)
            == contents(merge(whole, everything[-1]))
        )
        folds = [with_folds for with_folds, without in self.messages if with_folds and not without]
        for each in folds:
            some = [each, *self.rng.choices(everything, k=2)]
            merged = [contents(reduce(merge, order)) for order in permutations(some)]
            assert merged == [contents(merge(some[0], merge(some[1], some[2])))] * 6
        for (left, _), (right, _) in combinations(self.copies, 2):
            assert records.identity(left) != records.identity(right) or contents(left) == contents(right)


@KINDS
def test_histories_with_and_without_folds_look_the_same(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 2)
    monkeypatch.setattr(comparison, "ENTRIES_PER_DELTA", 2)
    folds_count = 0
    for seed in range(SEEDS):
        twins = Twins(random.Random(seed), kind)
        try:
            twins.play()
            twins.check()
        except AssertionError as error:
            raise AssertionError(f"history {seed}") from error
        folds_count += twins.folds_count
    assert folds_count > SEEDS // 2


@KINDS
def test_a_number_keeps_its_size_however_often_its_leader_restarts(kind: int) -> None:
    leader, sizes = counted(kind, lives=3), set()
    for life in range(4, 12):
        increment(leader, kind, stamped(10 * life, actor(life)))
        for stamp in (10 * life + 1, 10 * life + 2):
            leader.merge_record(folded(leader, kind, stamp=stamp, living=life))
        assert folded(leader, kind, stamp=10 * life + 3, living=life) == b""
        assert numbers(leader.pack()) == {(kind, NAME): life}
        totals = leader.parts[kind].cells[NAME][1]
        assert len(totals) == TOTALS_MAX
        sizes.add(sum(map(len, totals)))
    assert max(sizes) <= min(sizes) + 1


def test_a_sum_that_still_has_names_is_noted_at_the_next_change() -> None:
    leader, noted = counted(lives=4), []
    for stamp in (50, 60):
        leader.merge_record(folded(leader, stamp=stamp, living=4))
        add(leader.part(HASH, stamped(stamp + 1, actor(4))), NAME, 1)
        crowded = Crowded()
        crowded.note(b"key", leader)
        leader.take_deltas()
        noted.append(crowded.take().get(b"key", set()))
    assert noted == [{(HASH, NAME)}, set()]


def test_a_fold_does_not_change_the_last_digit_of_a_score() -> None:
    made_count = 0
    for seed in range(200):
        rng, leader = random.Random(seed), Collection(CausalContext())
        for life in range(1, 8):
            increment(leader, SORTED_SET, stamped(10 * life, actor(life)), amount=rng.random())
        delta = folded(leader, SORTED_SET, stamp=90, living=7)
        made_count += bool(delta)
        assert numbers(merge(leader.pack(), delta)) == numbers(leader.pack())
    assert made_count > 150, "a sum is left to a later fold only if no double gives the same score"


def test_each_step_of_a_repair_has_the_whole_fold_or_nothing_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "ENTRIES_PER_DELTA", 1)
    leader = counted(lives=4)
    behind = leader.pack()
    for stamp in (50, 70):
        increment(leader, HASH, stamped(stamp, actor(9)), name=b"%d" % stamp)
        leader.merge_record(folded(leader, stamp=stamp + 10, living=9))
        deltas = repairs(behind, source=leader.pack())
        assert len(deltas) > 1
        for delta in deltas:
            behind = merge(behind, delta)
            assert numbers(behind)[HASH, NAME] == 4
        assert contents(behind) == contents(leader.pack())


def test_an_increment_that_drops_the_older_of_two_sums_removes_no_totals() -> None:
    """The second fold did not know of the first one. A replica that has missed both still needs the totals."""
    leader = counted(lives=4)
    behind = leader.pack()
    for each in [folded(leader, stamp=stamp) for stamp in (50, 60)]:
        leader.merge_record(each)
    (delta,) = increment(leader, HASH, stamped(70, actor(5)))
    assert numbers(merge(behind, delta)) == numbers(leader.pack()) == {(HASH, NAME): 5}


def test_a_total_that_turns_up_after_the_fold_does_not_count_again() -> None:
    collection = counted(lives=3)
    record = merge(collection.pack(), folded(collection, stamp=50))
    increment(collection, HASH, stamped(31, actor(3)))
    assert numbers(merge(record, collection.pack())) == {(HASH, NAME): 3}


def test_a_fold_does_not_count_as_a_write_after_an_expiry_that_it_does_not_know() -> None:
    collection = counted(lives=3)
    late = folded(collection, stamp=50)
    collection.set_expiry(stamped(60, actor(9)), 1)
    assert open_record(merge(collection.pack(), late)).expire_at_ms() == 1


def test_a_fold_may_be_older_than_the_writes_of_living_actors_only() -> None:
    collection = counted(lives=3)
    increment(collection, HASH, stamped(60, actor(4)))
    collection.set_expiry(stamped(70, actor(4)), 10**12)
    assert folded(collection, stamp=50) == b""
    delta = folded(collection, stamp=50, living=4)
    assert is_well_formed(delta)
    collection.merge_record(delta)
    assert (len(collection.parts[HASH].cells[NAME][1]), collection.expire_at_ms()) == (3, 10**12)
    assert is_well_formed(collection.pack())


@KINDS
def test_a_sum_with_impossible_names_is_refused(kind: int) -> None:
    delta = open_record(folded(counted(kind, lives=3), kind, stamp=50))
    (total,) = delta.parts[kind].cells[NAME][1]
    later = stamped(51, actor(1))
    for changed in (total, total[:-1], total + later, total[:24] + later + total[40:]):
        delta.parts[kind].replace(NAME, [[], [changed]])
        assert is_well_formed(delta.pack()) == (changed == total)


def test_a_new_floor_stays_below_the_expiry() -> None:
    collection = counted(lives=6)
    collection.set_expiry(stamped(65, actor(6)), 1 << 40)
    increment(collection, HASH, stamped(90, actor(7)))
    collection.raise_floor(floor_for(collection, 80))
    assert list(collection.context.intervals) == [actor(6), actor(7)]
    assert collection.expire_at_ms() == 1 << 40
