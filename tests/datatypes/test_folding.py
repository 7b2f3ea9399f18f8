"""Folds shorten numbers, and clients cannot tell that they were made."""

from __future__ import annotations

import random
from functools import reduce
from itertools import permutations

import pytest

from respkv.datatypes import comparison
from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import STAMP_MAX, CausalContext
from respkv.datatypes.folding import TOTALS_MAX, FoldBasis, FoldCandidates, floor_for, fold
from respkv.datatypes.validity import is_well_formed
from respkv.versions.records import HASH, SORTED_SET, stamped
from tests.datatypes.twins import KINDS, NAME, Twins, actor, counted, increment, numbers, removal, repairs
from tests.support.histories import add, contents

SEEDS = 50


def folded(
    collection: Collection, kind: int = HASH, *, stamp: int, living: int = 0, replica: CausalContext | None = None
) -> bytes:
    basis = FoldBasis(stamp, frozenset([actor(living)]), STAMP_MAX, [replica or collection.context])
    delta = fold(collection, [(kind, NAME)], basis, after=stamp - 1)
    return b"" if delta is None else delta.pack()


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


@pytest.mark.slow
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
        candidates = FoldCandidates()
        candidates.note(b"key", leader)
        leader.take_deltas()
        noted.append(candidates.take().get(b"key", set()))
    assert noted == [{(HASH, NAME)}, set()]


@pytest.mark.slow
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
