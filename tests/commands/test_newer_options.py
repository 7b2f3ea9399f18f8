"""Options that Redis 8 and Valkey 9 have added to commands on bitmaps, hashes and sorted sets."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.beside_redis import Command, Words, compare, forms, mostly, sequences

key = mostly([b"a", b"b", b"c", b"none"], b"list")
vocabulary: dict[str, Words] = {
    "key": key,
    "keys": st.lists(key, min_size=1, max_size=5),
    "value": st.binary(max_size=5),
    "operation": st.sampled_from([b"DIFF", b"diff1", b"ANDOR", b"one", b"XOR"]),
}


def lines(*texts: str) -> list[Command]:
    return [text.encode().split() for text in texts]


@pytest.mark.stock("redis-8")
@given(commands=sequences(*forms("SET key value", "BITOP operation key keys", "GET key", **vocabulary)))
@settings(max_examples=20)
def test_bitop_is_that_of_redis_8(stock_8: Path, commands: list[Command]) -> None:
    compare(stock_8, [*lines("RPUSH list x"), *commands, *lines("GET a", "GET b", "GET c")], resp=2)


def test_hscan_without_values(stock_newer: Path) -> None:
    scans = lines("HSCAN h 0 NOVALUES", "HSCAN h 0 novalues MATCH b", "HSCAN h 0 MATCH novalues", "HSCAN no 0 NOVALUES")
    wrong = lines("SSCAN s 0 NOVALUES", "ZSCAN z 0 NOVALUES", "HSCAN h 0 NOVALUES x")
    compare(stock_newer, [*lines("HSET h a 1 b 2 novalues 3", "SADD s 1", "ZADD z 1 a"), *scans, *wrong], resp=2)


@pytest.mark.stock("valkey-9")
def test_zscan_without_scores(stock_valkey_9: Path) -> None:
    compare(stock_valkey_9, lines("ZADD z 1 a 2 b", "ZSCAN z 0 NOSCORES", "HSET h a 1", "HSCAN h 0 NOSCORES"), resp=3)
