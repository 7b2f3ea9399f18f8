from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.resp.replies import are_replies, count_of_bulks
from respkv.resp.writer import bulk, bulks, encode

REPLIES = st.recursive(
    st.none() | st.integers(-(2**63), 2**63 - 1) | st.binary(max_size=20) | st.booleans(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.binary(max_size=5), inner, max_size=3),
    max_leaves=12,
)


@given(REPLIES, st.sampled_from([2, 3]), st.integers(0, 10_000))
def test_encoded_values_are_exactly_one_reply(value: object, resp: int, cut: int) -> None:
    data = encode(value, resp)
    assert are_replies(data)
    assert not are_replies(data[: cut % len(data)])
    assert not are_replies(data + bulk(b"x"))


@pytest.mark.parametrize(
    "data",
    [
        b"+OK\r\n",
        b"-ERR no\r\n",
        b":-5\r\n",
        b"_\r\n",
        b"#t\r\n",
        b",1.5\r\n",
        b"$-1\r\n",
        b"*-1\r\n",
        b"%1\r\n+a\r\n:1\r\n",
    ],
)
def test_replies(data: bytes) -> None:
    assert are_replies(data)


MALFORMED = [
    b"",
    b"\r\n",
    b"OK\r\n",
    b"+OK",
    b":x\r\n",
    b":\r\n",
    b"$5\r\nabc\r\n",
    b"$x\r\n",
    b"?1\r\n",
    b"?-1\r\n",
    b"$3\r\nabcde",
]
MALFORMED += [b"$99999999999999999999\r\n", b"*1000000000\r\n", b"*2\r\n:1\r\n", b"%1\r\n:1\r\n"]
MALFORMED += [b":-\r\n", b":1x\r\n", b"$\r\n\r\n", b"$-2\r\n", b"%-1\r\n", b"$1x\na\r\n", b"*00000000000\r\n"]


@pytest.mark.parametrize("data", MALFORMED)
def test_malformed_replies(data: bytes) -> None:
    assert not are_replies(data)


@given(st.lists(st.binary(max_size=20), max_size=4), st.integers(0, 10_000))
def test_an_array_of_strings_is_counted_only_in_its_exact_form(words: list[bytes], cut: int) -> None:
    data = bulks(words)
    assert count_of_bulks(data) == len(words)
    for other in (data[: cut % len(data)], data + bulk(b"x"), b"*0" + data[1:], encode([*words, 1], 2)):
        assert count_of_bulks(other) == -1
