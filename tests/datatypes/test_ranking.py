"""The order of sorted sets, compared with a sorted list."""

from __future__ import annotations

import math
import random
from bisect import bisect_left, insort

import pytest

from respkv.datatypes.elements import directory, sections
from respkv.datatypes.types import ranking
from respkv.datatypes.types.ranking import Ranking, ranked
from tests.support.leaders import Peer

SCORES = (-math.inf, -2.0, -0.5, 0.0, 1e-300, 2.0, math.inf)


@pytest.mark.slow
def test_a_ranking_is_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 6)
    monkeypatch.setattr(directory, "UNITS_MAX", 3)
    for seed in range(40):
        rng = random.Random(seed)
        expected = [(rng.choice(SCORES), b"%d" % number) for number in range(seed)]
        order = Ranking([ranked(*member) for member in expected])
        expected.sort()
        for number in range(300):
            # The size grows at first and then falls, so that blocks are split and removed.
            match rng.choice(["add", "move", "remove", "pop", *(["add", "add"] if number < 150 else ["remove"])]):
                case "add":
                    member = (rng.choice(SCORES), b"new%d" % number)
                    insort(expected, member)
                    order.add(ranked(*member))
                case "remove" if expected:
                    order.remove(ranked(*expected.pop(rng.randrange(len(expected)))))
                case "move" if expected:
                    old = expected.pop(rng.randrange(len(expected)))
                    member = (rng.choice(SCORES), old[1])
                    insort(expected, member)
                    order.move(old=ranked(*old), new=ranked(*member))
                case "pop" if number % 3 == 0:
                    start = rng.randrange(len(expected) + 1)
                    stop = min(start + rng.randrange(9), len(expected))
                    assert order.remove_ranks(start, stop) == [ranked(*member) for member in expected[start:stop]]
                    del expected[start:stop]
                case "pop" if number % 3 == 1:
                    removed = [member for member in expected[rng.randrange(40) :][:9] if rng.random() < 0.8]
                    order.remove_all([ranked(*member) for member in reversed(removed)])
                    expected = [member for member in expected if member not in removed]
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


def test_members_are_found_in_long_blocks_with_few_or_many_scores() -> None:
    rng = random.Random(1)
    for scores_count in (3, 1000):
        members = [(float(rng.randrange(scores_count) - 1), b"%d" % number) for number in range(250)]
        order = Ranking([])
        for member in members:
            order.add(ranked(*member))
        assert [order.rank(*member) for member in sorted(members)] == list(range(250))


def test_an_increment_moves_a_member_once_on_a_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    leader, replica = Peer(1), Peer(2)
    leader.do("ZADD k " + " ".join(f"{number} m{number}" for number in range(40)), "ZINCRBY k 1 m7")
    replica.receive(leader.sent.pop())
    assert replica.do("ZRANK k m7") == [b"7"]
    leader.do("ZINCRBY k 2.5 m7")
    steps: list[bytes] = []
    add = ranking.Block.add
    monkeypatch.setattr(ranking.Block, "add", lambda block, member: (steps.append(member), add(block, member)))
    replica.receive(*leader.sent)
    assert steps == [ranked(10.5, b"m7")]
    assert replica.do("ZRANK k m7") == [b"10"]
