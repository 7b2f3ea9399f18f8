"""The order of sorted sets, compared with a sorted list."""

from __future__ import annotations

import math
import random
from bisect import bisect_left, insort

import pytest

from respkv.datatypes.types import ranking
from respkv.datatypes.types.ranking import Ranking, ranked

SCORES = (-math.inf, -2.0, -0.5, 0.0, 1e-300, 2.0, math.inf)


def test_a_ranking_is_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranking, "BLOCK_MAX", 6)
    for seed in range(40):
        rng = random.Random(seed)
        expected = [(rng.choice(SCORES), b"%d" % number) for number in range(seed)]
        order = Ranking([ranked(*member) for member in expected])
        expected.sort()
        for number in range(300):
            # The size grows at first and then falls, so that blocks are split and removed.
            match rng.choice(
                ["add", "add", "add", "remove", "pop"] if number < 150 else ["add", "remove", "remove", "pop"]
            ):
                case "add":
                    member = (rng.choice(SCORES), b"new%d" % number)
                    insort(expected, member)
                    order.add(ranked(*member))
                case "remove" if expected:
                    order.remove(ranked(*expected.pop(rng.randrange(len(expected)))))
                case "pop":
                    count = rng.randrange(4)
                    assert order.pop(count, is_last=False) == expected[:count]
                    del expected[:count]
                    assert order.pop(1, is_last=True) == expected[-1:]
                    del expected[-1:]
                case _:
                    pass
            start, stop = rng.randrange(len(expected) + 1), rng.randrange(len(expected) + 1)
            assert order.slice(start, stop) == expected[start:stop]
            assert order.slice(0, len(expected)) == expected
            score, name = rng.choice([(2.0, b""), (math.inf, b""), (-0.5, b"new50"), *expected])
            assert order.rank(score, name) == bisect_left(expected, (score, name))
