"""Hashes that stay packed give the replies, records and deltas of opened ones."""

from __future__ import annotations

import random
from collections import Counter
from functools import partial
from typing import Any

import pytest

from respkv.datatypes import validity
from respkv.datatypes.collection import merge
from respkv.datatypes.elements import sections
from respkv.datatypes.packed_hashes import after_field_write, is_field_write
from respkv.keyspace import field_values
from respkv.keyspace.keyspace import Keyspace
from respkv.versions import records
from tests.support.histories import contents
from tests.support.leaders import Peer

NAMES = [b"", b"n" * 300, *(b"%d" % number for number in range(20))]
COUNTERS = [b"count", b"3"]
"""Few values are numbers, so most increments of a field in `NAMES` fail."""
VALUES = [b"", b"1", b"\x90", b"v" * 239, b"v" * 240, b"v" * 3000]
RARE = [
    "HDEL k 1 2",
    "HSET k 3 1 4 1",
    "PEXPIRE k 30",
    "PEXPIRE k 9999",
    "PERSIST k",
    "HPEXPIRE k 5 FIELDS 1 4",
    "DEL k",
    "SET k 1 PX 3",
]


def _command(rng: random.Random) -> list[bytes]:
    choices = [
        [b"HSET", b"k", rng.choice(NAMES), rng.choice(VALUES)],
        [b"HGET", b"k", rng.choice(NAMES)],
        [b"HMGET", b"k", *rng.choices(NAMES, k=3)],
        [b"HGETALL", b"k"],
        [rng.choice([b"HINCRBY", b"HINCRBYFLOAT"]), b"k", rng.choice(COUNTERS), b"1"],
        [b"HDEL", b"k", *COUNTERS],
        rng.choice(RARE).encode().split(),
    ]
    return rng.choices(choices, weights=[24, 4, 2, 2, 1, 1, 2])[0]


def _pack(peer: Peer) -> None:
    for _ in range(3):
        peer.store.elements.pack_unused(10_000, peer.store.add_packed)


def _read_all(peer: Peer, rng: random.Random, short: Counter[str]) -> list[bytes]:
    """Read with each command that can leave the hash packed. One that opens it would hide the faults of the next."""
    names = rng.sample([*NAMES, *COUNTERS], k=len(NAMES) + len(COUNTERS))
    half = len(names) // 2
    replies = []
    for name, *fields in [
        [b"HGETALL"],
        [b"HMGET", *names[:half]],
        [b"HMGET", *names[half:]],
        [b"HGET", names[0]],
        [b"HGET", rng.choice(COUNTERS)],
    ]:
        replies.append(peer(name, b"k", *fields))
        is_open = peer.store.elements.is_open(b"k")
        short[f"{name.decode()} opens"] += is_open
        if is_open:
            _pack(peer)
    return replies


class _Peer(Peer):
    def __call__(self, *words: bytes | str | int, resp: int = 2) -> bytes:
        """A write that turns out to need an opened hash has drawn a version in vain. Give it the same one again."""
        last = self.clock.last

        def write(key: bytes, kind: Any) -> Any:
            self.clock.last = last
            return Keyspace.write(self.db, key, kind)

        self.db.write = write if words[0] == b"HSET" else partial(Keyspace.write, self.db)
        return super().__call__(*words, resp=resp)


def _history(seed: int, short: Counter[str]) -> list[object]:
    """Return all that two leaders of one hash answer, send and hold. Some of their deltas arrive out of order."""
    rng, peers = random.Random(seed), [_Peer(1), _Peer(2)]
    seen: list[object] = []
    for step in range(120):
        peer, other = peers if rng.random() < 0.9 else peers[::-1]
        peer.at(1_800_000_000_000 + step)
        words = _command(rng)
        seen.append(peer(*words, resp=rng.choice((2, 3))))
        short[words[0].decode()] += not peer.store.elements.is_open(b"k")
        peer.do()
        seen += [contents(delta) for _, delta in peer.sent]
        while peer.sent and rng.random() < 0.9:
            message, held = peer.sent.pop(0 if rng.random() < 0.9 else -1), other.whole()[1]
            other.receive(message)
            assert contents(other.whole()[1]) == contents(merge(held, message[1]))
            short["merges"] += after_field_write(held, message[1]) is not None
        for each in peers:
            _pack(each)
            statistics, store = each.db.statistics, each.store
            seen += [contents(each.whole()[1]), statistics.hits_total, statistics.misses_total, store.keys_count()]
        seen += _read_all(peers[step % 2], rng, short)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [256, 17])
def test_packed_hashes_equal_opened_ones(monkeypatch: pytest.MonkeyPatch, cells_max: int) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", cells_max)
    short: Counter[str] = Counter()
    for seed in range(cells_max, cells_max + 12):
        packed = _history(seed, short)
        with monkeypatch.context() as patch:
            patch.setattr(field_values, "_packed", lambda db, key: records.ABSENT)
            assert packed == _history(seed, Counter()), seed
    assert min(short["HSET"], short["merges"]) > 300
    assert min(short["HGET"], short["HMGET"], short["HGETALL"]) > 20
    assert min(short["HGET opens"], short["HMGET opens"], short["HGETALL opens"]) > 100


@pytest.mark.parametrize("name", ["old", "new"])
def test_what_passes_as_the_write_of_a_field_is_well_formed(name: str) -> None:
    peer, rng, passed_count = Peer(1), random.Random(1), 0
    peer.do("HSET k old 1", "EXPIRE k 100")
    peer.do(f"HSET k {name} 2")
    delta = peer.sent[-1][1]
    assert is_field_write(delta)
    for place in range(len(delta)):
        for byte in (0, 0xC4, 0xC5, 255, (delta[place] + 1) % 256, rng.randrange(256)):
            changed = delta[:place] + bytes((byte,)) + delta[place + 1 :]
            if is_field_write(changed):
                passed_count += 1
                assert records.is_well_formed(changed)
                assert validity._is_collection(changed), place
        assert not is_field_write(delta[:place])
    assert passed_count


def test_a_leader_and_its_replica_open_no_small_hash() -> None:
    leader, replica = Peer(1), Peer(2)
    leader.do("HSET k " + " ".join(f"{number} 1" for number in range(100)))
    replica.receive(leader.sent.pop())
    for peer in (leader, replica):
        _pack(peer)
        peer.store.open = None
    assert leader.do("HSET k 7 2", "HSET k new 3", "HGET k 7", "HMGET k 7 new", "HGETALL k") == b"0 1 2 3 3".split()
    replica.receive(*leader.sent)
    assert replica.whole() == leader.whole()


def test_hmget_of_a_packed_hash_reads_an_incremented_field_behind_a_plain_one() -> None:
    leader = Peer(1)
    leader.do("HSET k name Ada visits 1 last x", "HINCRBY k visits 1")
    _pack(leader)
    assert leader.do("HMGET k name visits", "HMGET k name last", "HMGET k name missing") == [b"2", b"x", b"$-1"]


def test_a_replica_that_has_missed_a_field_differs_until_it_gets_it() -> None:
    leader, replica = Peer(1), Peer(2)
    for name in "abc":
        leader.do(f"HSET k {name} 1")
    first, missed, last = leader.sent
    replica.receive(first, last)
    assert records.identity(replica.whole()[1]) != records.identity(leader.whole()[1])
    replica.receive(missed)
    assert contents(replica.whole()[1]) == contents(leader.whole()[1])
