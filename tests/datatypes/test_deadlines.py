"""Two leaders change the fields of a hash and their deadlines, and merge their deltas in any order."""

from __future__ import annotations

import random

import pytest

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.types.deadlines import EARLY_KEPT_MS, FIELD_DEADLINES
from respkv.datatypes.validity import is_well_formed
from respkv.keyspace import expiring
from respkv.keyspace.patches import apply, patch_between
from respkv.keyspace.rules import Decided
from respkv.versions.records import elements_due_ms, has_timer, identity
from tests.support.beside_redis import decoded
from tests.support.leaders import Peer, exchange

START_MS = 1_800_000_000_000


def at(ms: int, *peers: Peer) -> None:
    for peer in peers:
        peer.at(START_MS + ms)


def remove_expired(peer: Peer) -> None:
    expiring.delete_expired_elements(peer.db, b"k", until_ms=peer.turn.wall_ms)
    peer.do()


def test_an_increment_keeps_the_deadline_although_its_stamp_is_later() -> None:
    """A node's stamps follow the fastest clock of the cluster."""
    peer = Peer(1)
    peer.do("HINCRBY k f 1", "HPEXPIRE k 100 FIELDS 1 f")
    peer.clock.advance(START_MS + 3000)
    assert peer.do("HINCRBY k f 1", "HPTTL k FIELDS 1 f") == [b"2", b"100"]


def test_a_hidden_value_does_not_outlive_its_deadline() -> None:
    one, other = Peer(1), Peer(2)
    one.do("HSETEX k PX 100 FIELDS 1 f short")
    at(1, other)
    other.do("HSET k f long")
    one.receive(*other.sent)
    at(200, one, other)
    remove_expired(one)
    other.do("HDEL k f")
    exchange(one, other)
    assert one.do("HGET k f") == other.do("HGET k f") == [None]


def test_deadlines_without_a_field_are_removed_and_spare_its_next_life() -> None:
    one, other = Peer(1), Peer(2)
    one.do("HSETEX k PX 100 FIELDS 3 a 1 b 1 c 1", "HSET k kept 1")
    exchange(one, other)
    one.do("HPERSIST k FIELDS 1 a", "HPEXPIRE k 200 FIELDS 2 b c")
    other.do("HDEL k a b c")
    exchange(one, other)
    assert one.do("HINCRBY k c 1", "HPTTL k FIELDS 1 c") == [b"1", b"-1"]
    at(200, one)
    remove_expired(one)
    assert FIELD_DEADLINES not in open_record(one.whole()[1]).parts
    assert one.do("HLEN k") == [b"2"]


def test_malformed_deadlines_are_refused() -> None:
    peer = Peer(1)
    peer.do("HSETEX k PX 100 FIELDS 1 f v")
    collection = open_record(peer.whole()[1])
    head, entry = collection.identity(), collection.parts[FIELD_DEADLINES].cells[b"f"]
    for damaged in (entry[:-1], entry + b"=", entry[:24] + b"\x7f" + entry[25:]):
        collection.parts[FIELD_DEADLINES].cells.put(b"f", damaged)
        assert not is_well_formed(head + collection.pack_elements())
    collection.parts[FIELD_DEADLINES].cells.put(b"f", entry)
    elements = collection.pack_elements()
    del collection.parts[FIELD_DEADLINES]
    assert is_well_formed(head + elements)
    assert not is_well_formed(head + collection.pack_elements())
    assert not is_well_formed(collection.identity() + elements)


LINES = (
    *["HSETEX k PX {ms} FIELDS 1 {f} 5", "HINCRBY k {f} 1", "HPEXPIRE k {ms} FIELDS 2 {f} {g}"] * 3,
    "HPEXPIRE k {ms} GT FIELDS 2 {f} {g}",
    "HPEXPIRE k {ms} LT FIELDS 2 {f} {g}",
    "HSET k {f} 7",
    "HSETEX k KEEPTTL FIELDS 1 {f} 9",
    "HPERSIST k FIELDS 1 {f}",
    "HDEL k {f}",
)
RARE_LINES = ("DEL k", "PERSIST k", "EXPIRE k 1000", "COPY k other REPLACE", "COPY other k REPLACE")
NAMES = "abcdefgh"


def check_timer(peer: Peer) -> None:
    """The identity in the store, which was kept up to date step by step, is the one that follows from the cells."""
    record = peer.whole()[1]
    assert identity(peer.store.get(b"k")) == identity(open_record(record).pack())
    times = decoded(peer("HPEXPIRETIME", "k", "FIELDS", len(NAMES), *NAMES))
    live = [name.encode() for name, time in zip(NAMES, times, strict=True) if time != -2]
    assert sorted(decoded(peer("HKEYS", "k"))) == live
    assert (decoded(peer("HLEN", "k")), peer.db.exists(b"k")) == (len(live), bool(live))
    assert all(time >= elements_due_ms(record) for time in times if time > 0)


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [2, 256], ids=["large", "small"])
@pytest.mark.parametrize("seed", range(6))
def test_copies_become_equal_whatever_is_undone_or_late(seed: int, cells_max: int, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    rng, peers = random.Random(seed), [Peer(number) for number in range(3)]

    def draw() -> str:
        line = rng.choice(RARE_LINES if rng.random() < 0.1 else LINES)
        return line.format(ms=rng.choice((20, 60, 400)), f=rng.choice(NAMES), g=rng.choice(NAMES))

    for step in range(120):
        at(5 * step, *peers)
        peer, other = rng.sample(peers, 2)
        match rng.randrange(8):
            case 0:
                peer.receive(*rng.sample(other.sent, len(other.sent) // 2))
            case 1:
                peer.receive(other.whole())
            case 2:
                remove_expired(peer)
            case 3:
                before = identity(peer.store.get(b"k"))
                peer.db.begin_rehearsal((), Decided(peer.db.rules.resets))
                for _ in range(4):
                    peer(*draw().split())
                peer.db.end_rehearsal()
                assert identity(peer.store.get(b"k")) == before
            case _:
                peer.do(draw(), draw())
        check_timer(peer)
    exchange(*peers)
    for peer in peers:
        check_timer(peer)
    assert len({identity(peer.store.get(b"k")) for peer in peers}) == 1
    assert len({peer("HMGET", "k", *NAMES) + peer("HPTTL", "k", "FIELDS", len(NAMES), *NAMES) for peer in peers}) == 1


def test_a_patch_changes_a_field_that_has_expired_since_its_script_saw_it() -> None:
    leader, script = Peer(1), Peer(2)
    leader.do("HSETEX k PX 100 FIELDS 2 counted 10 longer 10", "HSET k kept 1")
    script.receive(leader.whole())
    script.do("HINCRBY k counted 1", "HINCRBY k longer 1", "HPEXPIRE k 500 FIELDS 1 longer")
    old, new = (open_record(peer.whole()[1]) for peer in (leader, script))
    at(200, leader)
    apply(leader.db, patch_between(b"k", old, new, was_cleared=False, now_ms=START_MS))
    assert leader.do("HGET k counted", "HGET k longer", "HPTTL k FIELDS 1 longer") == [None, b"11", b"300"]


@pytest.mark.parametrize("cells_max", [2, 256], ids=["large", "small"])
@pytest.mark.parametrize(
    ("first", "lines"),
    [
        *(
            (first, lines)
            for first in ("HSET k f 1", "HINCRBY k f 1")
            for lines in (["HSET k g 1"], ["HINCRBY k g 1", "DEL k"], ["SADD k m", "DEL k"])
        ),
        ("HSET k f 1", ["HSET k f 2", "HDEL k f"]),
        ("HSET k f 1", ["HSETEX k PX 50 FIELDS 1 f 2", "DEL k"]),
    ],
)
def test_a_deadline_that_overtakes_its_value_waits_for_it(first, lines, cells_max, monkeypatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    one, other = Peer(1), Peer(2)
    one.do(first, "HSET k a 1 b 1 c 1")
    delayed = len(one.sent)
    one.do("HPEXPIRE k 100 FIELDS 4 f a b c")
    other.receive(*one.sent[delayed:])
    at(1, other)
    other.do(*lines)
    exchange(one, other)
    assert one.do("HPTTL k FIELDS 1 f") == [b"100"]
    at(200, one, other)
    assert one.do("HGET k f") == other.do("HGET k f") == [None]


def leader_with_an_early_deadline() -> tuple[Peer, Peer]:
    former, leader = Peer(1), Peer(2)
    former.do("SADD k kept", "SADDEX k PX 150 MEMBERS 1 known")
    leader.receive(*former.sent)
    former.do("SADD k missed")
    former.do("SPEXPIRE k 100 MEMBERS 1 missed")
    leader.receive(former.sent[-1])
    at(200, former, leader)
    remove_expired(leader)
    return former, leader


def test_a_deadline_that_has_passed_still_waits_for_its_member() -> None:
    former, leader = leader_with_an_early_deadline()
    assert not expiring.delete_expired_elements(leader.db, b"k", until_ms=leader.turn.wall_ms)
    exchange(former, leader)
    assert decoded(former("SMEMBERS", "k")) == decoded(leader("SMEMBERS", "k")) == [b"kept"]
    remove_expired(leader)
    assert not has_timer(leader.whole()[1])


def test_a_deadline_whose_member_never_arrives_is_removed_in_the_end() -> None:
    _, leader = leader_with_an_early_deadline()
    assert has_timer(leader.whole()[1])
    at(100 + EARLY_KEPT_MS, leader)
    remove_expired(leader)
    assert not has_timer(leader.whole()[1])
