"""A range removal that replaces a sorted set with its few other members is as exact as removing each member."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.elements import sections
from respkv.keyspace import limits
from respkv.keyspace.limits import TOO_LARGE
from tests.support.leaders import Peer, exchange

COUNT = 40
NAMES = [f"m{number}" for number in range(COUNT)]


@pytest.fixture(autouse=True)
def small_sections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 2)
    monkeypatch.setattr(limits, "FEW_ELEMENTS_MAX", 2)


def scores(peer: Peer) -> bytes:
    return peer("ZRANGE", "k", "0", "-1", "WITHSCORES")


def play(seed: int, *, names_members: bool) -> bytes:
    """Two leaders change a set while deltas are lost and reordered. Returns the members after a repair."""
    rng, peers = random.Random(seed), [Peer(1), Peer(2), Peer(3)]
    peers[0].do(*[f"{rng.choice(['ZADD', 'ZINCRBY'])} k {at} {name}" for at, name in enumerate(NAMES)])
    exchange(*peers)
    for _ in range(12):
        peer, name, kept_count = rng.choice(peers[:2]), rng.choice(NAMES[-6:]), rng.randrange(4)
        if rng.random() < 0.7:
            peer.do(rng.choice([f"ZINCRBY k 1 {name}", f"ZINCRBY k 1 {name}", f"ZREM k {name}"]))
        elif names_members:
            peer.do(
                *[f"ZREM k {each.decode()}" for each in peer("ZRANGE", "k", "0", str(-1 - kept_count)).split()[2::2]]
            )
        else:
            peer.do(f"ZREMRANGEBYRANK k 0 {-1 - kept_count}")
        # The third replica gets any deltas in any order. The leaders only learn of each other by repair.
        sent, delivery = peers[0].sent + peers[1].sent, random.Random(rng.random())
        peers[2].receive(*delivery.sample(sent, min(len(sent), 2)))
        if rng.random() < 0.2:
            peers[0].receive(peers[1].whole())
    for peer in peers * 2:
        peer.receive(*[other.whole() for other in peers])
    assert len(set(map(scores, peers))) == 1
    return scores(peers[0])


@pytest.mark.slow
def test_two_leaders_end_with_the_scores_that_zrem_gives() -> None:
    for seed in range(60):
        assert play(seed, names_members=False) == play(seed, names_members=True), seed


@pytest.mark.parametrize("expects_other_leaders", [False, True])
def test_the_increments_of_another_leader_stay_removed(*, expects_other_leaders: bool) -> None:
    first, second = Peer(1), Peer(2)
    first.db.rules.resets.expects_other_leaders = lambda: expects_other_leaders
    second.do(*[f"ZINCRBY k {100 + at} {name}" for at, name in enumerate(NAMES)])
    exchange(first, second)
    assert first.do("ZREMRANGEBYRANK k 0 -2") == [b"39"]
    second.do("ZINCRBY k 1 m0")
    exchange(first, second)
    assert first.do("ZSCORE k m0", "ZCARD k") == second.do("ZSCORE k m0", "ZCARD k") == [b"1", b"2"]


def test_a_set_that_does_not_fit_loses_receipts_only_if_no_other_leader_is_expected() -> None:
    first, second = Peer(1), Peer(2)
    second.do(*[f"ZINCRBY k {at} {name}" for at, name in enumerate(NAMES)])
    second.do(*[f"ZADD plain {at} {name}" for at, name in enumerate(NAMES)])
    exchange(first, second)
    first.db.limits.gathered_bytes_max = 100
    assert first.do("ZREMRANGEBYRANK plain 0 -2") == [b"39"]
    assert TOO_LARGE.encode() in first("ZREMRANGEBYRANK", "k", "0", "-2")
    first.db.rules.resets.expects_other_leaders = lambda: False
    assert first.do("ZREMRANGEBYRANK k 0 -2", "ZRANGE k 0 -1") == [b"39", b"m39"]


def test_a_set_that_keeps_nothing_is_gone_for_the_next_command_of_its_batch() -> None:
    peer = Peer(1)
    peer.do(*[f"ZADD k {at} {name}" for at, name in enumerate(NAMES)])
    replies = peer.do("ZADD k 1 x", "ZREMRANGEBYSCORE k -inf +inf", "EXISTS k", "RPUSH k a")
    assert replies == [b"1", b"41", b"0", b"1"]
