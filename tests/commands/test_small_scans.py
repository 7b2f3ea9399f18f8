"""HSCAN, SSCAN and ZSCAN return small collections in one page, and in Redis's order."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.beside_redis import Command, compare, decoded
from tests.support.keyspace_alone import Leader
from tests.support.stock import StockConnection

WRITES = {b"HSCAN": b"HSET", b"SSCAN": b"SADD", b"ZSCAN": b"ZADD"}


def filling(scan: bytes, names: list[bytes], *, value: bytes = b"value") -> Command:
    """Scores are in another order than the names, and some are equal."""
    if scan == b"HSCAN":
        names = [word for name in names for word in (name, value)]
    elif scan == b"ZSCAN":
        names = [word for place, name in enumerate(names) for word in (b"%d" % (place * 7 % 11 - 5), name)]
    return [WRITES[scan], b"k", *names]


def texts(count: int, *, length: int = 8) -> list[bytes]:
    return [(b"%d:" % number).ljust(length, b"x") for number in reversed(range(count))]


def integers(count: int) -> list[bytes]:
    return [b"%d" % (number * 37 % 1009 - 500) for number in range(count)]


LIMITS = {
    "512 fields": (b"HSCAN", texts(512), b"v", True),
    "513 fields": (b"HSCAN", texts(513), b"v", False),
    "fields and values of 64 bytes": (b"HSCAN", texts(72, length=64), b"v" * 64, True),
    "one field of 65 bytes": (b"HSCAN", [*texts(72), b"x" * 65], b"v", False),
    "values of 65 bytes": (b"HSCAN", texts(72), b"v" * 65, False),
    "128 members": (b"SSCAN", texts(128, length=64), b"", True),
    "129 members": (b"SSCAN", texts(129), b"", False),
    "one member of 65 bytes": (b"SSCAN", [*texts(72), b"x" * 65], b"", False),
    "512 integers": (b"SSCAN", integers(512), b"", True),
    "513 integers": (b"SSCAN", integers(513), b"", False),
    "200 integers and one with a leading zero": (b"SSCAN", [*integers(200), b"01"], b"", False),
    "128 scores": (b"ZSCAN", texts(128, length=64), b"", True),
    "129 scores": (b"ZSCAN", texts(129), b"", False),
    "one scored member of 65 bytes": (b"ZSCAN", [*texts(72), b"x" * 65], b"", False),
}


@pytest.mark.stock("redis-8")
@pytest.mark.parametrize("case", LIMITS)
def test_a_collection_has_one_page_if_it_has_in_redis(stock_8: Path, case: str) -> None:
    scan, names, value, is_whole = LIMITS[case]
    leader, write = Leader(), filling(scan, names, value=value)
    leader(*write)
    with StockConnection(stock_8) as theirs:
        theirs.ask("FLUSHALL", write)
        for options in ([], [b"MATCH", b"1*"], *([[b"NOVALUES"]] if scan == b"HSCAN" else [])):
            words = [scan, b"k", b"0", b"COUNT", b"5", *options]
            (cursor, page), (their_cursor, their_page) = decoded(leader(*words)), decoded(theirs.ask(words))
            assert (cursor == b"0") == (their_cursor == b"0") == is_whole
            assert not is_whole or sorted(page) == sorted(their_page)
    found, cursor = [], b""
    while cursor != b"0":
        cursor, page = decoded(leader(scan, "k", cursor or b"0", "COUNT", 5))
        found += page if scan == b"SSCAN" else page[::2]
    assert sorted(found) == sorted(names)


@pytest.mark.stock("redis-8")
@pytest.mark.parametrize(
    ("scan", "names"),
    [
        (b"HSCAN", texts(256)),
        (b"SSCAN", texts(128)),
        (b"SSCAN", integers(512)),
        (b"SSCAN", [b"text", *integers(100)]),
        (b"ZSCAN", texts(128)),
    ],
    ids=["hash", "set", "integers", "integers after a text", "sorted set"],
)
def test_the_order_is_that_of_redis(stock_8: Path, scan: bytes, names: list[bytes]) -> None:
    scans = [[scan, b"k", *rest.split()] for rest in (b"0", b"0 MATCH 1* COUNT 1", b"0 NOVALUES", b"7")]
    compare(stock_8, [filling(scan, names), *scans], resp=2)


@pytest.mark.stock("valkey-9")
def test_members_without_scores_are_in_the_order_of_their_scores(stock_valkey_9: Path) -> None:
    compare(stock_valkey_9, [filling(b"ZSCAN", texts(20)), b"ZSCAN k 0 NOSCORES".split()], resp=2)


def test_a_hash_that_becomes_small_during_a_scan_repeats_no_field() -> None:
    leader, names = Leader(), texts(100)
    leader(*filling(b"HSCAN", names), "long", "x" * 65)
    cursor, first = decoded(leader("HSCAN", "k", 0, "COUNT", 30, "MATCH", "*:*", "NOVALUES"))
    leader("HDEL", "k", "long")
    cursor, last = decoded(leader("HSCAN", "k", cursor, "COUNT", 30, "NOVALUES"))
    assert (cursor, sorted(first + last)) == (b"0", sorted(names))
