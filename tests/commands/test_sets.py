"""Random commands on sets, and those on hashes that choose or scan, give the replies of redis-server."""

from __future__ import annotations

import random
import time
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.elements.names import REPEATED_MAX
from tests.support.beside_redis import END_TURN, Command, ask, compare, decoded, forms
from tests.support.keyspace_alone import Leader

KEYS = [b"a", b"b", b"c"]
key = st.sampled_from(KEYS)
member = st.sampled_from([b"1", b"2", b"3", b"x", b"", b"\r\n"])
count = st.sampled_from([b"0", b"1", b"2", b"5", b"-1", b"-3", b"x", b"9223372036854775808", b"-9223372036854775808"])
numkeys = st.sampled_from([b"1", b"2", b"0", b"9", b"x"])
limit = st.sampled_from(
    [
        [],
        [b"LIMIT", b"1"],
        [b"limit", b"0"],
        [b"LIMIT", b"-1"],
        [b"LIMIT"],
        [b"x", b"1"],
        [b"LIMIT", b"2", b"LIMIT", b"1"],
    ]
)
scan_options = st.lists(st.sampled_from([b"COUNT", b"match", b"TYPE", b"100", b"*", b"[1-2]", b"0", b"x"]), max_size=4)
writes = forms(
    *["SADD key members"] * 6, "SREM key members", "SMOVE key key member", "SPOP key", "SPOP key count",
    "SPOP key count count", "SINTERSTORE key keys", "SUNIONSTORE key keys", "SDIFFSTORE key keys", "SET key member",
    "HSET key member member", "DEL key",
    key=key, member=member, members=st.lists(member, min_size=1, max_size=4),
    count=count, keys=st.lists(key, min_size=1, max_size=3),
)  # fmt: skip
reads = forms(
    "SISMEMBER key member", "SMISMEMBER key members", "SMEMBERS key", "SCARD key", "SINTER keys", "SUNION keys",
    "SDIFF keys", "SINTERCARD numkeys keys limit", "SRANDMEMBER key", "SRANDMEMBER key count",
    "SRANDMEMBER key count count", "HRANDFIELD key", "HRANDFIELD key count", "HRANDFIELD key count WITHVALUES",
    "HRANDFIELD key count member", "SSCAN key cursor options",
    "HSCAN key cursor options",
    key=key, member=member, members=st.lists(member, min_size=1, max_size=4),
    count=count, keys=st.lists(key, min_size=1, max_size=3),
    numkeys=numkeys, limit=limit, cursor=st.sampled_from([b"0", b"", b"x"]), options=scan_options,
)  # fmt: skip
UNORDERED = frozenset((b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"SSCAN", b"HSCAN"))


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=st.lists(st.one_of(*writes, *reads, st.just(END_TURN)), max_size=40), resp=st.sampled_from([2, 3]))
@settings(max_examples=400)
def test_replies_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, commands, resp=resp, unordered=UNORDERED)


@pytest.mark.stock("redis-server")
def test_small_sets_of_integers_are_sorted(stock: Path) -> None:
    """The test above takes all sets for unordered."""
    lines = ["SADD a 3 10 -1 2", "SADD b 2 7 3", "SMEMBERS a", "SSCAN a 0", "SINTER a b", "SUNION a b", "SDIFF a b"]
    compare(stock, [line.encode().split() for line in lines], resp=2, unordered=frozenset())


def test_a_set_that_was_overwritten_in_the_same_turn_stays_away() -> None:
    leader = Leader()
    for words in ([b"SADD", b"k", b"1"], [b"SADD", b"k", b"2"], [b"SET", b"k", b"3"], [b"SET", b"k", b"4"]):
        ask(leader, words, resp=2)
    leader.end_turn()
    assert leader.db.string(b"k") == b"4"


def filled(count: int) -> Leader:
    leader = Leader()
    leader("SADD", "s", *range(count))
    return leader


@pytest.mark.slow
def test_spop_takes_constant_time() -> None:
    leader = filled(300_000)
    leader("SPOP", "s")
    started = time.process_time()
    for _ in range(1000):
        leader("SPOP", "s")
        leader("SRANDMEMBER", "s", 3)
    assert time.process_time() - started < 0.5
    assert leader("SCARD", "s") == b":298999\r\n"


@pytest.mark.slow
def test_all_members_are_equally_likely() -> None:
    leader = filled(12)
    leader("SRANDMEMBER", "s")
    # Removed members are not chosen, and one that has returned is not chosen twice as often.
    leader("SREM", "s", 3, 4)
    leader("SADD", "s", 3, 20)
    chosen = Counter(leader("SRANDMEMBER", "s") for _ in range(12_000))
    chosen += Counter(leader("SRANDMEMBER", "s", 1)[4:] for _ in range(12_000))
    assert len(chosen) == 12
    assert all(1800 < number < 2200 for number in chosen.values())


def test_a_reply_has_a_limit() -> None:
    """A command of 100 bytes could ask for terabytes."""
    leader = filled(1)
    leader("HSET", "h", "field", b"x" * 100_000)
    leader("SADD", "long", b"x" * 100_000)
    for line in (
        ("SRANDMEMBER", "s", -REPEATED_MAX - 1),
        ("SRANDMEMBER", "long", -1000),
        ("HRANDFIELD", "h", -1000, "WITHVALUES"),
    ):
        assert leader(*line).startswith(b"-ERR value is out of range")
    assert leader("HRANDFIELD", "h", -2) == b"*2\r\n$5\r\nfield\r\n$5\r\nfield\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["SSCAN", "HSCAN", "ZSCAN"])
def test_a_scan_finds_all_that_stays_although_the_leader_changes(name: str) -> None:
    write, remove = {"SSCAN": ("SADD", "SREM"), "HSCAN": ("HSET", "HDEL"), "ZSCAN": ("ZADD", "ZREM")}[name]
    rng = random.Random(2)
    leaders = [Leader(), Leader()]

    def add(member: int) -> None:
        for leader in leaders:
            # The value of a field, and the score of a member, is the same number.
            leader(write, "k", *[member] * (1 if name == "SSCAN" else 2))

    for member in range(1000):
        add(member)
    found: Counter[bytes] = Counter()
    cursor, calls = b"0", 0
    while not calls or cursor != b"0":
        cursor, parts = decoded(leaders[calls % 2](name, "k", cursor, "COUNT", 20))
        assert int(cursor) < 2**53
        found.update(parts if name == "SSCAN" else parts[::2])
        assert name == "SSCAN" or parts[::2] == parts[1::2]
        calls += 1
        for _ in range(50):
            # The sizes of the two copies differ, and so do their buckets.
            add(rng.randrange(1000, 100_000))
            leaders[0](remove, "k", rng.randrange(1000, 100_000))
    assert {b"%d" % member for member in range(1000)} <= found.keys()
    assert set(found.values()) == {1}
    assert calls > 10
    assert decoded(leaders[0](name, "k", 2**64 - 1)) == [b"0", []]


@pytest.mark.parametrize("sources", ["b", "a b c", "b c b a", "none c b", "b a stored"])
def test_a_stored_union_of_large_sets_has_each_member_once(sources: str) -> None:
    leader, sets = Leader(), {"a": range(300), "b": range(200, 1000), "c": range(0, 1200, 7), "stored": range(-400, 9)}
    for name, members in sets.items():
        leader("SADD", name, *members)
    expected = sorted({each for name in sources.split() for each in sets.get(name, ())})
    assert decoded(leader("SUNIONSTORE", "stored", *sources.split())) == len(expected)
    leader.end_turn()
    assert sorted(map(int, decoded(leader("SMEMBERS", "stored")))) == expected
