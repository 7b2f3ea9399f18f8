"""Random commands on lists give the replies of redis-server."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.kinds.lists import LIST_KIND
from tests.support.beside_redis import END_TURN, Command, compare, forms
from tests.support.keyspace_alone import Leader

element = st.sampled_from([b"1", b"2", b"3", b"x", b"", b"\r\n"])
words: dict[str, st.SearchStrategy[Any]] = {
    "key": st.sampled_from([b"a", b"b"]),
    "keys": st.lists(st.sampled_from([b"a", b"b", b"c"]), min_size=1, max_size=2),
    "element": element,
    "elements": st.lists(element, min_size=1, max_size=4),
    "index": st.integers(-9, 9).map(lambda number: b"%d" % number)
    | st.sampled_from([b"x", b"9223372036854775807", b"-9223372036854775808"]),
    # LSET of Redis 7.2 only looks at the last 32 bits.
    "place": st.integers(-9, 9).map(lambda number: b"%d" % number) | st.just(b"x"),
    "count": st.sampled_from([b"0", b"1", b"2", b"5", b"-1", b"x", b"9223372036854775808"]),
    "numkeys": st.sampled_from([b"1", b"2", b"0", b"9", b"x"]),
    "end": st.sampled_from([b"LEFT", b"right", b"x"]),
    "side": st.sampled_from([b"BEFORE", b"after", b"x"]),
    "options": st.lists(
        st.tuples(
            st.sampled_from([b"COUNT", b"rank", b"MAXLEN", b"x"]), st.integers(-3, 4).map(lambda number: b"%d" % number)
        ),
        max_size=3,
    ).map(lambda pairs: [word for pair in pairs for word in pair]),
}
writes = forms(
    *["RPUSH key elements", "LPUSH key elements", "LINSERT key side element element"] * 3, "RPUSHX key elements",
    "LPUSHX key elements", "LPOP key", "RPOP key", "LPOP key count", "RPOP key count", "RPOP key count count",
    "LSET key place element", "LREM key index element", "LTRIM key index index", "LMOVE key key end end",
    "RPOPLPUSH key key", "LMPOP numkeys keys end", "LMPOP numkeys keys end options",
    "SET key element", "SADD key element", "DEL key", **words,
)  # fmt: skip
reads = forms(
    "LLEN key", "LRANGE key index index", "LRANGE key 0 -1", "LINDEX key index", "LPOS key element",
    "LPOS key element options",
    "LPOS key element RANK", **words,
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=st.lists(st.one_of(*writes, *reads, st.just(END_TURN)), max_size=40), resp=st.sampled_from([2, 3]))
@settings(max_examples=500)
def test_replies_are_those_of_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, [*commands, [b"LRANGE", b"a", b"0", b"-1"], [b"LRANGE", b"b", b"0", b"-1"]], resp=resp)


def test_lpos_refuses_a_rank_without_an_opposite() -> None:
    """Redis 7.2 does. 7.0 took it for -1."""
    assert Leader()("LPOS", "k", "x", "RANK", -(2**63)).startswith(
        b"-ERR value is out of range, value must between -9223372036854775807"
    )


@pytest.mark.slow
@pytest.mark.parametrize("side", ["BEFORE", "AFTER"])
def test_many_insertions_at_one_element_need_little_room(side: str) -> None:
    """Each halved the room that was left, so places grew by a byte with every eighth insertion."""
    leader = Leader()
    leader("RPUSH", "k", "first", "x", "last")
    for number in range(2000):
        leader("LINSERT", "k", side, "x", number)
    inserted = [b"%d" % number for number in range(2000)]
    order = [b"first", *inserted, b"x", b"last"] if side == "BEFORE" else [b"first", b"x", *reversed(inserted), b"last"]
    elements = leader.db.read(b"k", LIST_KIND)
    assert elements is not None
    assert elements.slice(0, 2003) == order
    assert max(map(len, elements.cells)) < 64


@pytest.mark.slow
def test_many_elements_are_removed_in_one_pass() -> None:
    """To remove one from the middle of the list takes time in proportion to its length.

    Replicas remove them the same way.
    """
    leader = Leader()
    leader("RPUSH", "k", *[number % 2 for number in range(100_000)])
    assert leader("LREM", "k", 0, 1) == b":50000\r\n"
    started = time.process_time()
    assert leader("LRANGE", "k", 25_000, 25_001) == b"*2\r\n$1\r\n0\r\n$1\r\n0\r\n"
    assert time.process_time() - started < 0.3
