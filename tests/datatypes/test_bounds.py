"""Scores and deadlines that several leaders write with GT or LT: the extreme stays, in whatever order copies merge."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import reduce

import pytest

from respkv.datatypes.collection import merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.validity import is_well_formed
from respkv.keyspace.patches import apply, patch_between
from respkv.versions.records import SORTED_SET
from tests.datatypes.twins import repairs
from tests.support.beside_redis import decoded
from tests.support.histories import contents
from tests.support.leaders import Peer, exchange

NAMES = "abcdefgh"
SEEDS = range(15)
LATER_MS = 1_900_000_000_000
SIZES = pytest.mark.parametrize("cells_max", [2, 256], ids=["large", "small"])


def run(peers: list[Peer], place: int, *lines: str) -> list[bytes | None]:
    """Run commands in one turn, later than all earlier ones."""
    peers[place].at(max(peer.turn.wall_ms for peer in peers) + 1)
    return peers[place].do(*lines)


def scores(peer: Peer) -> dict[str, float]:
    """Return the scores, and check that all ways of reading them agree."""
    listed = decoded(peer("ZRANGE", "k", 0, -1, "WITHSCORES"))
    found = {name.decode(): float(score) for name, score in zip(listed[::2], listed[1::2], strict=True)}
    assert list(found) == sorted(found, key=lambda name: (found[name], name))
    for rank, (name, score) in enumerate(found.items()):
        assert (float(decoded(peer("ZSCORE", "k", name))), decoded(peer("ZRANK", "k", name))) == (score, rank)
    return found


def play(rng: random.Random, peers: list[Peer], step: Callable[[int], None]) -> None:
    """Let leaders take steps, while their messages arrive late, twice or never. Check the laws of merging."""
    for _ in range(rng.randint(10, 60)):
        place, action = rng.randrange(len(peers)), rng.random()
        other = rng.choice(peers)
        if action < 0.6:
            step(place)
        elif action < 0.9 and other.sent:
            peers[place].receive(rng.choice(other.sent[-rng.choice((1, 99)) :]))
        else:
            peers[place].receive(other.whole())
    copies = [peer.whole()[1] for peer in peers]
    everything = [*copies, *(record for peer in peers for _, record in peer.sent)]
    whole = reduce(merge, copies)
    assert contents(reduce(merge, rng.sample(everything, k=len(everything)))) == contents(whole)
    for _ in range(5):
        one, other, third = rng.choices(everything, k=3)
        both = merge(one, other)
        assert contents(both) == contents(merge(other, one)), "commutative"
        assert contents(merge(both, third)) == contents(merge(one, merge(other, third))), "associative"
        assert contents(merge(both, one)) == contents(both), "idempotent"
    peers[0].receive(*[(b"k", delta) for delta in repairs(copies[0], source=whole)])
    for peer in peers[1:]:
        peer.receive((b"k", whole))


@pytest.mark.slow
@SIZES
@pytest.mark.parametrize(("option", "extreme"), [("GT", max), ("LT", min)])
def test_the_extreme_score_stays(option: str, extreme, cells_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    for seed in SEEDS:
        rng, peers, expected = random.Random(seed), [Peer(number) for number in range(3)], {}

        def step(place: int, rng=rng, peers=peers, expected=expected) -> None:
            written = [(rng.choice((rng.randint(-99, 99), 0.5)), rng.choice(NAMES)) for _ in range(rng.randint(1, 3))]
            run(peers, place, f"ZADD k {option} " + " ".join(f"{score} {name}" for score, name in written))
            for score, name in written:
                expected[name] = extreme(score, expected.get(name, score))
            scores(peers[place])

        play(rng, peers, step)
        assert [scores(peer) for peer in peers] == [expected] * 3, seed


@pytest.mark.slow
@SIZES
@pytest.mark.parametrize(("option", "extreme"), [("GT", max), ("LT", min)])
def test_the_extreme_deadline_stays(option: str, extreme, cells_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    for seed in SEEDS:
        rng, peers = random.Random(seed), [Peer(number) for number in range(3)]
        expected = dict.fromkeys(NAMES, LATER_MS)
        run(peers, 0, *(f"HSETEX k PXAT {LATER_MS} FIELDS 1 {name} v" for name in NAMES))
        for peer in peers:
            peer.receive(peers[0].whole())

        def step(place: int, rng=rng, peers=peers, expected=expected) -> None:
            at_ms, name = LATER_MS + rng.randint(-99, 99), rng.choice(NAMES)
            run(peers, place, f"HPEXPIREAT k {at_ms} {option} FIELDS 1 {name}")
            expected[name] = extreme(at_ms, expected[name])

        play(rng, peers, step)
        for peer in peers:
            assert decoded(peer("HPEXPIRETIME", "k", "FIELDS", len(NAMES), *NAMES)) == list(expected.values()), seed


@pytest.mark.slow
@SIZES
def test_each_leader_acts_as_redis_does_on_any_mix_and_all_end_equal(cells_max: int, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    results = {
        "ZADD k GT {n} {m}": lambda old, number: number if old is None else max(old, number),
        "ZADD k LT {n} {m}": lambda old, number: number if old is None else min(old, number),
        "ZADD k {n} {m}": lambda _, number: number,
        "ZINCRBY k {n} {m}": lambda old, number: (old or 0) + number,
        "ZADD k GT INCR {n} {m}": lambda old, number: number if old is None else old + max(number, 0),
        "ZREM k {m}": lambda *_: None,
    }
    for seed in range(60):
        rng, peers = random.Random(seed), [Peer(number) for number in range(3)]

        def step(place: int, rng=rng, peers=peers) -> None:
            line, number, name = rng.choice(list(results)), rng.randint(-9, 99), rng.choice(NAMES[:3])
            before = scores(peers[place])
            run(peers, place, line.format(n=number, m=name), *rng.choice([[]] * 9 + [["EXPIRE k 1000"]]))
            after = {**before, name: results[line](before.get(name), number)}
            assert scores(peers[place]) == {name: score for name, score in after.items() if score is not None}
            if rng.random() < 0.03:
                run(peers, place, "DEL k")

        play(rng, peers, step)
        assert scores(peers[0]) == scores(peers[1]) == scores(peers[2]), seed


MIXES = [
    ("ZADD k GT 50 m", "ZADD k GT 20 m", 50),
    ("ZADD k XX GT CH 50 m", "ZADD k GT 20 m", 50),
    ("ZADD k 50 m", "ZADD k GT 20 m", 50),
    ("ZADD k 5 m", "ZADD k GT 20 m", 20),
    ("ZADD k GT 50 m", "ZADD k 20 m", 20),
    ("ZADD k GT 50 m", "ZADD k LT 5 m", 5),
    ("ZADD k LT 5 m", "ZADD k GT 50 m", 50),
    ("ZADD k GT 50 m", "ZREM k m", 50),
    ("ZADD k GT 50 m", "DEL k", 50),
    ("ZADD k GT 50 m", "ZADD k GT 20 m;ZREM k m", 50),
    ("ZADD k GT 5 m", "ZREM k m", None),
    ("ZINCRBY k 100 m", "ZADD k GT 20 m", 120),
    ("ZADD k GT 20 m", "ZINCRBY k 100 m", 120),
    ("ZADD k GT 50 m;ZINCRBY k 1 m", "ZADD k GT 20 m;ZINCRBY k 2 m", 53),
]
"""What one leader does, what another one does afterwards, and the score in the end. It was 10, and partly a total."""


@pytest.mark.parametrize(("first", "second", "expected"), MIXES)
def test_a_mix_counts_in_the_order_of_time_and_unseen_increments_are_added(
    first: str, second: str, expected: float | None
) -> None:
    peers = [Peer(1), Peer(2)]
    run(peers, 0, "ZADD k 3 m", "ZINCRBY k 7 m")
    exchange(*peers)
    run(peers, 0, *first.split(";"))
    run(peers, 1, *second.split(";"))
    exchange(*peers)
    assert [scores(peer).get("m") for peer in peers] == [expected] * 2


def test_two_leaders_that_see_different_winners_lose_none_of_them_by_incrementing() -> None:
    peers = [Peer(number) for number in range(3)]
    for place, line in enumerate(("ZADD k GT 50 m", "ZADD k 10 m", "ZADD k GT 20 m")):
        run(peers, place, line)
    peers[0].receive(*peers[2].sent)
    peers[1].receive(*peers[0].sent, *peers[2].sent)
    assert run(peers, 0, "ZINCRBY k 1 m") + run(peers, 1, "ZINCRBY k 2 m") == [b"51", b"22"]
    exchange(*peers)
    assert [scores(peer) for peer in peers] == [{"m": 23}] * 3


def test_copies_and_dumps_have_the_score_that_stays() -> None:
    peers = [Peer(1), Peer(2)]
    run(peers, 0, "ZADD k GT 50 m 1 single")
    run(peers, 1, "ZADD k GT 20 m")
    exchange(*peers)
    peer = peers[1]
    assert peer("RESTORE", "restored", 0, decoded(peer("DUMP", "k"))) == b"+OK\r\n"
    peer.do("COPY k copied", "ZUNIONSTORE united 1 k")
    for key in ("restored", "copied", "united", "k"):
        assert decoded(peer("ZPOPMAX", key, 2)) == [b"m", b"50", b"single", b"1"]


@pytest.mark.parametrize(
    ("first", "far", "script", "read", "expected"),
    [
        ("ZADD k 1 m", "ZADD k GT 50 m", "ZADD k GT 20 m", "ZSCORE k m", 50),
        ("ZADD k 1 m", "ZADD k GT 50 m", "ZADD k GT 20 m;ZINCRBY k 0 m", "ZSCORE k m", 50),
        (
            f"HSETEX k PXAT {LATER_MS} FIELDS 1 f v",
            f"HPEXPIREAT k {LATER_MS + 50} GT FIELDS 1 f",
            f"HPEXPIREAT k {LATER_MS + 20} GT FIELDS 1 f",
            "HPEXPIRETIME k FIELDS 1 f",
            LATER_MS + 50,
        ),
    ],
)
def test_the_patch_of_a_long_script_keeps_its_conditions(
    first: str, far: str, script: str, read: str, expected: int
) -> None:
    leader, other, copy = peers = [Peer(number) for number in range(3)]
    run(peers, 0, first)
    exchange(*peers)
    run(peers, 1, far)
    run(peers, 2, *script.split(";"))
    old, new = (open_record(peer.whole()[1]) for peer in (leader, copy))
    patch = patch_between(b"k", old, new, was_cleared=False, now_ms=copy.turn.wall_ms)
    assert patch.is_well_formed()
    leader.at(copy.turn.wall_ms + 1)
    apply(leader.db, patch)
    leader.do()
    exchange(leader, other)
    assert leader.do(read) == other.do(read) == [b"%d" % expected]


@pytest.mark.parametrize("ending", [b"=", b">>"])
def test_a_score_with_another_ending_is_refused(ending: bytes) -> None:
    peer = Peer(1)
    peer.do("ZADD k 1 m")
    collection = open_record(peer.whole()[1])
    cells = collection.parts[SORTED_SET].cells
    cells.put(b"m", cells[b"m"] + ending)
    assert not is_well_formed(collection.pack())
