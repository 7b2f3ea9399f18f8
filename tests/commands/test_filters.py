"""Bloom filters: the replies and bits of Redis, merges, limits, and where they meet other features."""

from __future__ import annotations

import hashlib
import random
from pathlib import Path

import pytest

from respkv.commands import filters as commands
from respkv.datatypes.dumps import restored
from respkv.datatypes.rdb.encoding import sealed
from respkv.datatypes.types import filter_layers, filters
from tests.support.beside_redis import decoded
from tests.support.harness import World
from tests.support.keyspace_alone import Leader
from tests.support.leaders import Peer, exchange
from tests.support.script import play
from tests.support.slow_scripts import with_slow_scripts

DUMP_OF_REDIS = bytes.fromhex(
    "07813016e5a289bef80402040202020502020202047b14ae47e17a743f020804e9862fb2350e2640024040020005080244208c1052092102"
    "020204047b14ae47e17a643f0209044af7d49edef028400240400200050838000e0780c301700202000e00bd27114b9ce9c2cc"
)
"""Of RedisBloom 2.8.2, after `BF.RESERVE k 0.01 2` and `BF.MADD k a b c "a longer item"`."""


def chunks_of(leader, key):
    cursor = 0
    while (found := decoded(leader("BF.SCANDUMP", key, cursor)))[0]:
        cursor = found[0]
        yield found


def has_all(leader, key, items):
    return all(decoded(leader("BF.MEXISTS", key, *items)))


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
def test_replies_are_those_of_redis(consistency):
    transcript = (Path(__file__).parent / "data" / "filters.txt").read_text()
    play(World(3, db1_consistency=consistency), f"0 SELECT 1 -> OK\n1 SELECT 1 -> OK\n{transcript}")


def test_the_bits_are_those_of_redis():
    leader = Leader()
    leader("BF.RESERVE", "small", "0.01", 2)
    leader("BF.MADD", "small", "a", "b", "c", "a longer item")
    assert decoded(leader("DUMP", "small"))[:-10] == DUMP_OF_REDIS[:-10]
    assert leader("RESTORE", "theirs", 0, DUMP_OF_REDIS) == b"+OK\r\n"
    assert decoded(leader("BF.MEXISTS", "theirs", "a", "a longer item", "d")) == [1, 1, 0]

    leader("BF.RESERVE", "k", "0.001", 300, "EXPANSION", 3)
    assert sum(decoded(leader("BF.MADD", "k", *range(2000)))) == 1999
    digest = hashlib.sha256(b"".join(chunk for _, chunk in chunks_of(leader, "k")))
    assert digest.hexdigest()[:32] == "8d3aa3e9e264fb5ed86f3f4150281a3a"
    leader.end_turn()


@pytest.mark.slow
def test_each_damaged_dump_is_refused_or_gives_a_filter_that_works():
    leader, body = Leader(), DUMP_OF_REDIS[:-10]
    refused = 0
    for place in range(1, len(body)):
        for byte in (0, 0x7F, 0xFF):
            reply = leader("RESTORE", "k", 0, sealed(body[:place] + bytes([byte]) + body[place + 1 :]), "REPLACE")
            refused += reply.startswith(b"-")
            if not leader("BF.ADD", "k", "item").startswith(b"-"):
                assert leader("BF.EXISTS", "k", "item") == b":1\r\n"
            leader.end_turn()
    assert refused > len(body)


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(8))
def test_no_item_is_lost_in_a_merge_or_in_a_copy_of_its_result(seed, monkeypatch):
    """The sides reserve different sizes, or none. Deltas arrive late, twice and in any order."""
    monkeypatch.setattr(commands, "CHUNK_BYTES_MAX", 100)
    rng, peers, items, new_count = random.Random(seed), [Peer(number) for number in range(3)], [], 0
    for peer in peers[: rng.randint(2, 3)]:
        peer.do(f"BF.RESERVE k {rng.choice((0.01, 0.001))} {rng.choice((2, 5, 400))} EXPANSION {rng.choice((1, 2))}")
    for step in range(60):
        peer = rng.choice(peers)
        items.append(f"item{step}")
        new_count += int(peer.do(f"BF.ADD k {items[-1]}")[0])
        if step > 20:
            rng.choice(peers).receive(*rng.choices(peer.sent, k=3))
    exchange(*peers)
    (payload,) = {decoded(peer("DUMP", "k")) for peer in peers}
    leader = Leader()
    leader("RESTORE", "restored", 0, payload)
    leader("COPY", "restored", "copied")
    for cursor, chunk in chunks_of(peers[0], "k"):
        assert leader("BF.LOADCHUNK", "loaded", cursor, chunk) == b"+OK\r\n"
    for holder, key in [*[(peer, "k") for peer in peers], (leader, "restored"), (leader, "copied"), (leader, "loaded")]:
        assert has_all(holder, key, items)
        assert decoded(holder("BF.CARD", key)) == new_count
        assert restored(decoded(holder("DUMP", key))).elements == restored(payload).elements


def test_an_item_outlasts_a_deletion_that_has_not_seen_it():
    one, other = Peer(1), Peer(2)
    one.do("BF.RESERVE k 0.001 100000", "BF.ADD k old")
    exchange(one, other)
    one.do("DEL k")
    other.do("BF.ADD k new")
    exchange(one, other)
    for peer in (one, other):
        assert peer.do("BF.EXISTS k new", "BF.EXISTS k old", "BF.INFO k CAPACITY") == [b"1", b"0", b"100000"]


def test_what_is_too_large_is_refused_and_changes_nothing(monkeypatch):
    world = World()
    play(
        world,
        """
        0 BF.RESERVE k 0.001 1000000000 -> -ERR a Bloom filter can take at most 128 MB...
        0 BF.INSERT k CAPACITY 9223372036854775807 ITEMS a -> -ERR a Bloom filter can take at most 128 MB...
        0 BF.RESERVE k 0.1 10 NONSCALNG | EXISTS k -> -ERR syntax error 0
        0 BF.RESERVE k 0.01 90000000 | BF.ADD k a | BF.INFO k SIZE -> OK 1 [124062...]
        """,
    )
    assert world.connect()("MEMORY", "USAGE", "k") < 10_000
    monkeypatch.setattr(filters, "WORK_MAX", 20)
    play(world, "0 BF.MADD k b c d e f | BF.CARD k -> -ERR too many or too long items ... 1")
    monkeypatch.setattr(filter_layers, "LAYERS_MAX", 1)
    play(world, "0 BF.INSERT one CAPACITY 1 ITEMS a b -> [1 -ERR the filter is full: a Bloom filter can take...]")


@pytest.mark.slow
def test_a_full_node_refuses_items_and_still_finds_them():
    world = World(maxmemory="1mb")
    client = world.connect()
    client("BF.RESERVE", "k", "0.01", 10_000_000)
    for start in range(0, 5000, 100):
        if isinstance(reply := client("BF.MADD", "k", *range(start, start + 100)), Exception):
            break
        world.run(0.1)
    assert str(reply).startswith("OOM")
    play(world, "0 BF.EXISTS k 0 | DEL k -> 1 1\nwait 1\n0 BF.ADD k 0 -> 1")


@pytest.mark.slow
def test_events_transactions_expiry_and_rights():
    world = World(3, notify_keyspace_events="Ed")
    listener = world.connect(1)
    listener("PSUBSCRIBE", "__keyevent*")
    world.run(1)
    play(
        world,
        """
        0 MULTI | BF.RESERVE k 0.01 10 | BF.MADD k a b | BF.ADD k a | EXPIRE k 5 | EXEC -> ... [OK [1 1] 0 1]
        1 BF.ADD k c | TTL k -> 1 5
        2 ACL SETUSER reader on nopass ~* +@bloom -@write | AUTH reader x -> OK OK
        2 BF.EXISTS k c | BF.ADD k d | TYPE k -> 1 -NOPERM ... -NOPERM ...
        wait 6
        1 BF.EXISTS k a | EXISTS k -> 0 0
        """,
    )
    heard = [word.partition(b":")[2] for word in listener.take().split() if word.startswith(b"__keyevent@")]
    assert heard == [b"bloom.reserve", b"bloom.add", b"bloom.add"]


@pytest.mark.slow
@pytest.mark.parametrize("pings", [0, 200], ids=["short", "long"])
@pytest.mark.parametrize("consistency", ["available", "linearizable"])
def test_scripts_add_items(consistency, pings):
    world = with_slow_scripts(3, db1_consistency=consistency)
    client = world.connect()
    client.ask("SELECT 1", "BF.INSERT k CAPACITY 2 ITEMS a")
    source = f"for _ = 1, {pings} do redis.call('PING') end return redis.call('BF.MADD', KEYS[1], 'a', 'b', 'c')"
    assert client("EVAL", source, 1, "k") == [0, 1, 1]
    play(world, "1 SELECT 1 | BF.MEXISTS k a b c d | BF.CARD k | BF.INFO k FILTERS -> OK [1 1 1 0] 3 [2]")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("capacity", "sides", "each", "percent"),
    [
        (10_000, 1, 10_000, 0.5),
        (10_000, 2, 5000, 0.5),
        (10_000, 2, 10_000, 12),
        (10_000, 3, 10_000, 38),
        (1000, 1, 7000, 0.8),
        (1000, 2, 7000, 24),
    ],
)
def test_the_error_rate_after_a_cut_is_that_in_the_manual(capacity, sides, each, percent):
    peers = [Peer(number) for number in range(sides)]
    peers[0].do(f"BF.RESERVE k 0.01 {capacity}")
    exchange(*peers)
    for number, peer in enumerate(peers):
        peer.do("BF.MADD k " + " ".join(f"{number}:{item}" for item in range(each)))
    exchange(*peers)
    strangers = [f"no{batch}:{item}" for batch in range(5) for item in range(10_000)]
    measured = 100 * sum(decoded(peers[0]("BF.MEXISTS", "k", *strangers))) / len(strangers)
    assert round(measured, 1 if measured < 1 else 0) == percent
