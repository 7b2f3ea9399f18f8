"""Long work yields once for each slice of its estimated time."""

from __future__ import annotations

import random
from operator import itemgetter

import pytest

from respkv.search.effort import SLICE_NS, Effort, finish, sort_in_slices


def test_a_slice_ends_when_its_time_is_spent():
    effort = Effort()
    assert [effort.spend(SLICE_NS // 2) for _ in range(4)] == [False, True, False, True]


@pytest.mark.parametrize("count", [0, 1, 1024, 2500])
def test_the_sort_is_stable(count):
    rng = random.Random(count)
    items = [(rng.randrange(20), -place) for place in range(count)]
    assert finish(sort_in_slices(items, itemgetter(0), Effort(), key_ns=0)) == sorted(items, key=itemgetter(0))


@pytest.mark.parametrize(("key_ns", "yields_count"), [(0, 3 + 2), (SLICE_NS, 5120 + 2)])
def test_the_sort_yields_while_it_computes_keys_and_while_it_merges(key_ns, yields_count):
    assert len(list(sort_in_slices(list(range(5120)), abs, Effort(), key_ns=key_ns))) == yields_count
