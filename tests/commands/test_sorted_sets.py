"""Random commands on sorted sets give the replies of redis-server, and the replica ends with equal copies."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.beside_redis import Command, Words, compare, decoded, forms, mostly, options, sequences
from tests.support.keyspace_alone import Leader

# Redis 7.0 prints 17 digits of a score, and 7.2 as many as are needed. Both print these scores equally.
SCORES = [b"0", b"1", b"2", b"-1", b"1.5", b"-0.25", b"1e3", b"inf", b"-inf", b"+3", b".5", b"5."]
score = mostly(SCORES, b"nan", b"", b" 1", b"1 ", b"1_0", b"abc", b"1e400", b"1e-400", b"NX", b"0e999")
member = st.sampled_from([b"a", b"b", b"c", b"d", b"aa", b"", b"\xff\x00"])
pairs = st.lists(st.tuples(score, member), min_size=1, max_size=4).map(
    lambda drawn: [word for pair in drawn for word in pair]
)
index = mostly([b"0", b"1", b"2", b"3", b"-1", b"-2", b"-3", b"10", b"-10"], b"x", b"", b"01", b"1.5")
bound = mostly(
    [b"-inf", b"+inf", b"(1", b"(0", b"1", b"0", b"2", b"(inf", b"(-inf", b"1.5", b"-1", b" 1", b"1e400"],
    b"x",
    b"(",
    b"",
    b"nan",
)
name_bound = mostly([b"-", b"+", b"[b", b"(b", b"[", b"(", b"(c", b"[aa"], b"b", b"", b"-x")
vocabulary: dict[str, Words] = {
    "key": mostly([b"a", b"a", b"b", b"b", b"c", b"none"], b"set", b"string"),
    "source": st.sampled_from([b"a", b"b", b"c", b"set", b"none"]),
    "score": score,
    "member": member,
    "members": st.lists(member, min_size=1, max_size=4),
    "pairs": pairs,
    "flags": st.lists(st.sampled_from([b"NX", b"xx", b"GT", b"lt", b"CH"]), max_size=2),
    "index": index,
    "bound": bound,
    "name": name_bound,
    "scored": options("", "WITHSCORES", "withscores", odd=("oops",)),
    "limit": options(
        "", "LIMIT 0 2", "LIMIT 1 -1", "limit 1 1", "LIMIT -1 2", "LIMIT 5 5", "LIMIT 0 0", odd=("LIMIT 1", "LIMIT x 1")
    ),
    "rev": options("", "REV", "rev", odd=("REV REV",)),
    "count": mostly([b"0", b"1", b"2", b"5"], b"-1", b"x"),
    "two": mostly([b"2"], b"1", b"3", b"0", b"x", b"9", b"-1"),
    "end": options("MIN", "max", "MIN COUNT 2", "MAX count 9", odd=("MAX COUNT 0", "MIN x", "x", "", "MIN COUNT")),
    "weights": options(
        "",
        "",
        "WEIGHTS 2 0",
        "weights -1 inf",
        "WEIGHTS 0.5 3",
        odd=("WEIGHTS 1", "WEIGHTS x 1", "WEIGHTS 1 2 WEIGHTS 3 4"),
    ),
    "aggregate": options("", "", "AGGREGATE MIN", "aggregate max", "AGGREGATE SUM", odd=("AGGREGATE x", "AGGREGATE")),
    "cardinality": options("", "LIMIT 1", "LIMIT 0", "limit 9", odd=("LIMIT -1", "LIMIT", "WITHSCORES")),
    "scan": options("0", "0 MATCH a*", "0 COUNT 1", odd=("0 COUNT 0", "x", "0 TYPE zset")),
}
writes = forms(
    *["ZADD key pairs"] * 6, "ZADD key flags pairs", "ZADD key flags pairs", "ZADD key flags INCR score member",
    "ZADD key INCR pairs", "ZADD key score member member", "ZINCRBY key score member", "ZINCRBY key score member",
    "ZREM key members", "ZPOPMIN key",
    "ZPOPMIN key count", "ZPOPMAX key", "ZPOPMAX key count", "ZPOPMIN key count count", "ZMPOP two source key end",
    "ZREMRANGEBYRANK key index index", "ZREMRANGEBYSCORE key bound bound", "ZRANGESTORE key key index index",
    "ZRANGESTORE key key bound bound BYSCORE rev limit", "ZUNIONSTORE key two source source weights aggregate",
    "DEL key", "ZINTERSTORE key two source source weights aggregate", "ZDIFFSTORE key two source source",
    "ZDIFFSTORE key two source source scored",
    **vocabulary,
)  # fmt: skip
reads = forms(
    "ZSCORE key member", "ZMSCORE key members", "ZCARD key", "ZRANK key member", "ZREVRANK key member",
    "ZCOUNT key bound bound",
    "ZRANGE key index index scored", "ZRANGE key index index rev scored", "ZRANGE key index index limit",
    "ZRANGE key bound bound BYSCORE rev scored limit", "ZREVRANGE key index index scored",
    "ZREVRANGE key index index rev",
    "ZRANGEBYSCORE key bound bound scored limit", "ZREVRANGEBYSCORE key bound bound limit scored", "ZSCAN key scan",
    "ZUNION two source source weights aggregate scored",
    "ZINTER two source source weights aggregate scored", "ZDIFF two source source scored",
    "ZINTERCARD two source source cardinality",
    **vocabulary,
)  # fmt: skip
by_name = forms(
    "ZADD key one member", "ZADD key one member", "ZLEXCOUNT key name name", "ZRANGEBYLEX key name name limit",
    "ZREVRANGEBYLEX key name name limit", "ZRANGE key name name BYLEX rev limit scored", "ZREMRANGEBYLEX key name name",
    one=st.just(b"1"), **vocabulary,
)  # fmt: skip
START = [
    [b"SADD", b"set", b"a", b"b", b"x"],
    [b"SET", b"string", b"1"],
    [b"ZADD", b"a", b"1", b"a", b"2", b"b", b"2", b"c", b"3", b"d"],
    [b"ZADD", b"b", b"-1", b"a", b"0.5", b"aa", b"inf", b""],
]


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*writes, *reads), resp=st.sampled_from([2, 3]))
@settings(max_examples=60)
def test_replies_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [*START, *commands], resp=resp)


RANGES = {
    (b"ZRANGE", b"ZREVRANGE"): ([b"0", b"1", b"3", b"-1", b"-3", b"9", b"-9"], ["", "WITHSCORES"]),
    (b"ZRANGEBYSCORE", b"ZREVRANGEBYSCORE"): (
        [b"-inf", b"+inf", b"(inf", b"(-inf", b"0", b"(0", b"1", b"(1", b"1.5", b"3", b"(3"],
        ["", "WITHSCORES LIMIT 1 2", "LIMIT 1 -1", "LIMIT -1 1", "LIMIT 7 1"],
    ),
    (b"ZRANGEBYLEX", b"ZREVRANGEBYLEX"): (
        [b"-", b"+", b"[", b"(", b"[b", b"(b", b"[bb", b"(d", b"[zz"],
        ["", "LIMIT 1 2", "LIMIT 1 -1", "LIMIT -1 1", "LIMIT 7 1"],
    ),
}


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("resp", [2, 3])
def test_all_ranges_are_those_of_redis(stock: Path, resp: int) -> None:
    commands = [
        [b"ZADD", b"by score", b"-1", b"a", b"0", b"b", b"1", b"c", b"1", b"d", b"1", b"e", b"3", b"f", b"inf", b"g"],
        [b"ZADD", b"by name", *[word for name in (b"", b"a", b"b", b"ba", b"d", b"e") for word in (b"1", name)]],
    ]
    for names, (bounds, groups) in RANGES.items():
        key = b"by name" if b"LEX" in names[0] else b"by score"
        commands += [
            [name, key, first, last, *group.encode().split()]
            for name in names
            for first in bounds
            for last in bounds
            for group in groups
        ]
    compare(stock, commands, resp=resp)


@pytest.mark.stock("redis-server")
@given(commands=sequences(*by_name), resp=st.sampled_from([2, 3]))
@settings(max_examples=30)
def test_members_with_equal_scores_are_found_by_name(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [*START[:2], *commands], resp=resp)


@pytest.mark.slow
def test_members_of_a_small_set_with_unequal_scores_are_found_by_name_as_in_redis(stock_newer: Path) -> None:
    rng = random.Random(0)
    bounds, limits = RANGES[b"ZRANGEBYLEX", b"ZREVRANGEBYLEX"]
    lines = [
        "ZLEXCOUNT k {} {}",
        "ZRANGEBYLEX k {} {} {}",
        "ZREVRANGEBYLEX k {} {} {}",
        "ZRANGE k {} {} BYLEX REV {}",
        "ZRANGESTORE other k {} {} BYLEX {}",
    ]
    commands: list[Command] = []
    for size in [*range(2, 8)] * 8 + [128]:
        names = rng.sample([b"", b"a", b"b", b"bb", b"c", b"d", b"e"], min(size, 7))
        names += [b"c%d" % number for number in range(size - len(names))]
        pairs = [word for name in names for word in (b"%d" % rng.randrange(5), name)]
        commands += [[b"DEL", b"k"], [b"ZADD", b"k", *pairs]]
        for line in [*lines * 6, "ZREMRANGEBYLEX k {} {}", "ZRANGE k 0 -1"]:
            low, high = (bound.decode() for bound in rng.choices(bounds, k=2))
            commands.append(line.format(low, high, rng.choice(limits)).encode().split())
    compare(stock_newer, commands, resp=2)


@pytest.mark.parametrize("name", ["ZRANK", "ZREVRANK"])
def test_ranks_come_with_scores_since_redis_7_2(name: str) -> None:
    leader = Leader()
    leader("ZADD", "k", 1, "a", "2.5", "b", 3, "c")
    assert leader(name, "k", "b", "WITHSCORE") == b"*2\r\n:1\r\n$3\r\n2.5\r\n"
    assert leader(name, "k", "b", "withscore", resp=3) == b"*2\r\n:1\r\n,2.5\r\n"
    assert leader(name, "k", "x", "WITHSCORE") == leader(name, "none", "x", "WITHSCORE") == b"*-1\r\n"
    assert leader(name, "k", "b", "WITHSCORES") == b"-ERR syntax error\r\n"
    assert (
        leader(name, "k", "b", "WITHSCORE", "x")
        == b"-ERR wrong number of arguments for '%b' command\r\n" % name.lower().encode()
    )


def test_random_members_have_their_scores() -> None:
    leader = Leader()
    leader("ZADD", "k", *[word for number in range(20) for word in (number, number)])
    assert int(decoded(leader("ZRANDMEMBER", "k"))) in range(20)
    for count, length in ((5, 5), (50, 20), (-50, 50), (0, 0)):
        flat = decoded(leader("ZRANDMEMBER", "k", count, "WITHSCORES"))
        assert len(flat) == 2 * length
        assert flat[::2] == flat[1::2]
        assert count < 0 or len(set(flat)) == length
        pairs = decoded(leader("ZRANDMEMBER", "k", count, "WITHSCORES", resp=3))
        assert all(float(name) == score for name, score in pairs)


@pytest.mark.parametrize("command", ["ZINTER", "ZUNION"])
def test_an_infinite_score_with_weight_zero_counts_as_zero(command: str) -> None:
    leader = Leader()
    leader("ZADD", "small", "inf", "a")
    leader("ZADD", "large", 5, "a", 6, "b")
    assert decoded(leader(command, 2, "small", "large", "WEIGHTS", 0, 1, "WITHSCORES"))[:2] == [b"a", b"5"]
