"""HyperLogLogs count like those of redis-server, and each server can read what the other one has written."""

from __future__ import annotations

import random
from collections import OrderedDict
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.commands.strings import hyperloglogs
from tests.support.beside_redis import Command, compare, decoded, forms, mostly, sequences
from tests.support.keyspace_alone import Leader
from tests.support.stock import StockConnection

key = mostly([b"a", b"a", b"b", b"c", b"none"], b"list", b"text")
elements = st.lists(st.binary(max_size=20) | st.integers(0, 99).map(lambda number: b"%d" % number), max_size=6)
many = st.integers(1, 400).map(lambda count: [b"%d" % number for number in range(count)])
HEADERS = [
    b"HYLL",
    b"HYLL".ljust(16, b"\0"),
    b"HYLL\2".ljust(16, b"\0"),
    b"HYLL\1".ljust(16, b"\0"),
    b"HYLL\1".ljust(15, b"\0") + b"\x80",
]
RUNS = [b"", b"\x7f\xff" * 2, b"\x7f", b"\x7f\xfe", b"\x7f\xfe\x80", b"\x7f\xfe\x81"]
commands_on_counts = forms(
    *["PFADD key elements", "PFADD key many"] * 3, "PFMERGE key keys", "PFMERGE key", "PFCOUNT key", "PFCOUNT keys",
    "DEL key",
    "SETRANGE key 0 nothing",  # It returns the length.
    key=key, keys=st.lists(key, min_size=1, max_size=3), elements=elements, many=many, nothing=st.just(b""),
)  # fmt: skip
OTHERS = [[b"RPUSH", b"list", b"x"], [b"SET", b"text", b"some text of more than 16 bytes"]]


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(commands=sequences(*commands_on_counts))
@settings(max_examples=40)
def test_counts_are_those_of_redis(stock: Path, commands: list[Command]) -> None:
    compare(stock, [*OTHERS, *commands], resp=2)


@pytest.mark.stock("redis-server")
def test_damaged_values_are_refused_as_in_redis(stock: Path) -> None:
    commands: list[Command] = [*OTHERS]
    for value in [header + runs for header in HEADERS for runs in RUNS]:
        commands += [
            [b"SET", b"a", value],
            [b"PFADD", b"a"],
            [b"PFCOUNT", b"a"],
            [b"PFCOUNT", b"a", b"b"],
            [b"PFCOUNT", b"a", b"list"],
            [b"PFCOUNT", b"list", b"a"],
            [b"PFMERGE", b"b", b"a"],
            [b"DEL", b"b"],
        ]
    compare(stock, commands, resp=2)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
def test_cached_estimates_follow_writes_and_are_limited(stock: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    estimates: OrderedDict[bytes, int] = OrderedDict()
    monkeypatch.setattr(hyperloglogs, "_ESTIMATES", estimates)
    monkeypatch.setattr(hyperloglogs, "ESTIMATES_MAX", 8)
    rng, keys = random.Random(3), [b"a", b"b", b"c"]
    commands: list[Command] = []
    for _ in range(40):
        commands.append([b"PFADD", rng.choice(keys), *[rng.randbytes(4) for _ in range(rng.choice([1, 3, 700]))]])
        commands += [[b"PFCOUNT", *rng.choices([*keys, b"none"], k=rng.randint(1, 3))] for _ in range(4)] * 2
        commands.append(rng.choice([[b"DEL", b"c"], [b"PFMERGE", b"c", b"a"]]))
    compare(stock, commands, resp=2)
    assert len(estimates) == 8


@pytest.mark.slow
@pytest.mark.stock("redis-server")
def test_values_move_between_both_servers(stock: Path) -> None:
    """Equal elements give the same bytes, from the first one up to counts for which the dense form is needed."""
    rng, leader = random.Random(1), Leader()
    with StockConnection(stock) as theirs:
        theirs.ask("FLUSHALL")
        for count in [1, 1, 10, 100, 500, 500, 500, 1000, 10_000, 100_000]:
            words = [b"PFADD", b"a", *[rng.randbytes(rng.randrange(30)) for _ in range(count)]]
            assert leader(*words) == theirs.ask(words)
            ours, expected = decoded(leader("GET", "a")), decoded(theirs.ask([b"GET", b"a"]))
            assert ours == expected
            theirs.ask([b"SET", b"copy", ours])
            assert theirs.ask([b"PFCOUNT", b"copy"]) == leader("PFCOUNT", "a") == leader("PFCOUNT", "a", "none")
