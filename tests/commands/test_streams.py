"""Random commands on streams give the replies of redis-server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.elements import sections
from tests.support.beside_redis import Command, compare, decoded, forms, mostly, options, sequences
from tests.support.keyspace_alone import Leader
from tests.support.replies import without_times
from tests.support.stock import stock_server

ids = [b"%d-%d" % (milliseconds, sequence) for milliseconds in range(1, 7) for sequence in range(3)]
odd_ids = [
    b"0-0",
    b"0",
    b"0-1",
    b"x",
    b"5-x",
    b"-1",
    b"-",
    b"+",
    b"(3",
    b"18446744073709551615-18446744073709551615",
    b"18446744073709551616",
]
# Redis 7.4 has given "+" a meaning as the start of a read, which the Redis that this is compared with lacks.
odd_starts = [each for each in odd_ids if each != b"+"]
words: dict[str, st.SearchStrategy[Any]] = {
    "key": st.sampled_from([b"a", b"b"]),
    "id": mostly(ids, *odd_ids),
    "ids": st.lists(mostly(ids, *odd_ids), min_size=1, max_size=3),
    "new": mostly([*ids, b"1-*", b"3-*", b"6-*", b"7-*", b"8", b"9-1", b"9-*"], *odd_ids, b"0-*", b"*-*", b"*-1"),
    "late": mostly([b"7", b"7-1", b"8-1"], b"x", b"0-*", b"+"),
    "fields": mostly([b"f v", b"f v g w", b"f \r\n"], b"f", b"f v g").map(bytes.split) | st.just([b"", b"\r\n"]),
    "bound": mostly(
        [*ids, b"-", b"+", b"3", b"(3", b"(4-1"], *odd_ids, b"(", b"(0-0", b"(18446744073709551615-18446744073709551615"
    ),
    "trim": options(
        *("MAXLEN 3", "maxlen = 2", "MINID 3-1", "MINID = 4", "MAXLEN 0", "NOMKSTREAM"),
        *("MAXLEN ~ 2", "MAXLEN ~ 0", "MAXLEN ~ 0 LIMIT 5"),
        odd=(
            *("MAXLEN -1", "MAXLEN x", "MINID x", "MAXLEN 1 MINID 2", "LIMIT 5", "MAXLEN 2 LIMIT 5", "LIMIT 0"),
            *("MAXLEN ~ 2 LIMIT -1", "MAXLEN ~", "x"),
        ),
    ),
    "count": options("", "COUNT 2", "count 1", odd=("COUNT 0", "COUNT -1", "COUNT x", "COUNT", "x 1", "COUNT 1 x")),
    "block": options("", "BLOCK 5", odd=("BLOCK -1", "BLOCK x", "NOACK", "GROUP g c")),
    "full": options(
        "FULL", "full COUNT 2", odd=("FULL COUNT x", "FULL COUNT", "x", "FULL x 2", "FULL COUNT 0", "FULL COUNT -1")
    ),
    "starts": st.lists(mostly([*ids, b"0", b"0-0"], *odd_starts, b"$", b">"), min_size=2, max_size=2),
    "state": options(
        *("", "ENTRIESADDED 9", "MAXDELETEDID 2-1"),
        odd=("ENTRIESADDED 0", "ENTRIESADDED -1", "MAXDELETEDID 7", "MAXDELETEDID x", "ENTRIESADDED"),
    ),
}
writes = forms(
    *["XADD key new fields"] * 6, "XADD key trim new fields", "XADD s * fields", "XADD s trim * fields", "XDEL key ids",
    "XTRIM key trim",
    "XSETID key late", "XSETID key late state", "SET key x", "DEL key", "DEL key", **words,
)  # fmt: skip
reads = forms(
    "XLEN key", "XRANGE key bound bound count", "XREVRANGE key bound bound count", "XRANGE key - +", "XRANGE s - +",
    "XREAD count STREAMS key 0", "XREAD count block STREAMS a b starts", "XREAD STREAMS a a starts",
    "XREAD count STREAMS",
    "XINFO STREAM key", "XINFO STREAM key full", **words,
)  # fmt: skip


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with stock_server(tmp_path_factory.mktemp("redis")) as path, pytest.MonkeyPatch.context() as patch:
        # Streams of a few entries are stored like very long ones.
        patch.setattr(sections, "CELLS_MAX", 4)
        yield path


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*writes, *reads), resp=st.sampled_from([2, 3]))
@settings(max_examples=80)
def test_replies_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    # IDs come from the clocks of both servers, unless a stream has one that is later.
    late = [b"XADD", b"s", b"5000000000000-7", b"f", b"v"]
    compare(
        stock,
        [late, *commands, [b"XRANGE", b"a", b"-", b"+"], [b"XRANGE", b"b", b"-", b"+"]],
        resp=resp,
        without_times=without_times,
    )


group_words: dict[str, st.SearchStrategy[Any]] = words | {
    "key": mostly([b"a"], b"b"),
    "group": mostly([b"g", b"h"], b"x"),
    "consumer": st.sampled_from([b"c", b"d"]),
    "start": mostly([*ids, b"$", b"0", b"0"], *odd_ids),
    "start_or_new": mostly([b">"] * 5 + [b"0"] * 2 + ids[:5], b"$", *odd_starts[:8]),
    # With a count that is too high, Redis 7 shows a negative lag. `test_group_lag.py` has such counts.
    "making": options("", "MKSTREAM", "ENTRIESREAD 0", odd=("ENTRIESREAD x", "ENTRIESREAD -2", "ENTRIESREAD", "x")),
    "reading": options(
        "", "COUNT 2", "COUNT 1", "NOACK", "BLOCK 5", "COUNT 2 BLOCK 5 NOACK", odd=("COUNT x", "x", "COUNT -1")
    ),
    "idle": options("0", odd=("-1", "x", "100000000")),
    "claiming": options(
        "",
        "JUSTID",
        "FORCE",
        "RETRYCOUNT 7",
        "LASTID 4-0",
        "TIME 5 IDLE 0",
        odd=("RETRYCOUNT x", "IDLE x", "x", "TIME"),
    ),
    "taking": options("", "COUNT 1", "COUNT 2 JUSTID", "JUSTID", odd=("COUNT 0", "COUNT x", "x")),
    "range": options(
        "- + 9",
        "IDLE 0 - + 2",
        "- + 9 c",
        "2-0 (4-1 9",
        odd=("- +", "- + x", "IDLE x - + 1", "IDLE 0 - +", "x + 9", "- + -1"),
    ),
}
group_writes = forms(
    "EXPIRE key 100", "PERSIST key",
    *["XADD key new fields"] * 3, "XADD key trim new fields", "XDEL key ids", "XTRIM key trim",
    "XGROUP CREATE key group start making",
    "XGROUP CREATE key group start MKSTREAM", "XGROUP SETID key group start making", "XGROUP DESTROY key group",
    "XGROUP CREATECONSUMER key group e", "XGROUP DELCONSUMER key group consumer",
    *["XREADGROUP GROUP group consumer reading STREAMS key start_or_new"] * 4, "XREADGROUP GROUP g c STREAMS a b > >",
    *["XACK key group ids"] * 2, "XCLAIM key group consumer idle ids claiming",
    "XAUTOCLAIM key group consumer idle start taking",
    "SET b x", "DEL b", **group_words,
)  # fmt: skip
group_reads = forms(
    "XPENDING key group", "XPENDING key group range", "XINFO GROUPS key", "XINFO CONSUMERS key none", **group_words
)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*group_writes, *group_reads), resp=st.sampled_from([2, 3]))
@settings(max_examples=80)
def test_groups_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    begun = [[b"XADD", b"a", b"1-1", b"f", b"v"], [b"XGROUP", b"CREATE", b"a", b"g", b"0"]]
    compare(
        stock,
        [*begun, *commands, [b"XPENDING", b"a", b"g"], [b"XINFO", b"GROUPS", b"a"]],
        resp=resp,
        without_times=without_times,
    )


def test_xsetid_does_not_go_back_before_a_deleted_entry() -> None:
    """Redis 7.2 refuses it. 7.0 did not."""
    leader = Leader()
    leader("XADD", "k", "3-1", "f", "v")
    leader("XDEL", "k", "3-1")
    assert (
        leader("XSETID", "k", "2-0")
        == b"-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id\r\n"
    )


def test_a_group_can_be_created_right_after_persist() -> None:
    leader, other = Leader(), Leader()
    other("XADD", "k", "1-1", "f", "v")
    other("EXPIRE", "k", 100)
    other.end_turn()
    leader.db.load(b"k", other.db.whole(b"k"))
    leader("XLEN", "k")
    assert leader("PERSIST", "k") == b":1\r\n"
    assert leader("XGROUP", "CREATE", "k", "g", "$") == b"+OK\r\n"


def test_xinfo_tells_what_redis_7_2_does() -> None:
    leader = Leader()
    for number in range(1, 5):
        leader("XADD", "k", f"{number}-0", "f", "v")
    leader("XGROUP", "CREATE", "k", "g", "0")
    leader("XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "k", ">")
    leader("XDEL", "k", "1-0")
    leader.at(leader.turn.wall_ms + 5)
    leader("XREADGROUP", "GROUP", "g", "d", "STREAMS", "k", "0")
    (group,), consumers = (decoded(leader("XINFO", *what)) for what in (("GROUPS", "k"), ("CONSUMERS", "k", "g")))
    assert group == [
        b"name",
        b"g",
        b"consumers",
        2,
        b"pending",
        2,
        b"last-delivered-id",
        b"2-0",
        b"entries-read",
        2,
        b"lag",
        2,
    ]
    assert consumers == [
        [b"name", b"c", b"pending", 2, b"idle", 5, b"inactive", 5],
        [b"name", b"d", b"pending", 0, b"idle", 0, b"inactive", -1],
    ]
    then = leader.turn.wall_ms - 5
    shown = decoded(leader("XINFO", "STREAM", "k", "FULL", "COUNT", 1))
    assert shown[-1][0][8:] == [
        *(b"pel-count", 2, b"pending", [[b"1-0", b"c", then, 1]], b"consumers"),
        [
            [b"name", b"c", b"seen-time", then, b"active-time", then, b"pel-count", 2, b"pending", [[b"1-0", then, 1]]],
            [b"name", b"d", b"seen-time", then + 5, b"active-time", -1, b"pel-count", 0, b"pending", []],
        ],
    ]


@pytest.mark.stock("redis-server")
def test_a_huge_count_of_xautoclaim_is_refused(stock: Path) -> None:
    """It caused an internal error. The counts of the other tests are small, or no 64-bit numbers."""
    claims = [f"XAUTOCLAIM x g c 0 0 COUNT {count}" for count in (2**59, 2**63 - 1)]
    compare(
        stock,
        [line.encode().split() for line in ("XGROUP CREATE x g 0 MKSTREAM", *claims)],
        resp=2,
        unordered=frozenset(),
    )
