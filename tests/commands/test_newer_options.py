"""INCREX, and the options that Redis 8 and Valkey 9 have added to commands on bitmaps, hashes and sorted sets."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.cluster import published
from tests.support.beside_redis import Command, Words, compare, forms, mostly, options, sequences
from tests.support.harness import World
from tests.support.script import play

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


numbers = [b"0", b"1", b"-1", b"3", b"-7", b"10", b"9223372036854775807", b"-9223372036854775808"]
number = mostly([*numbers, b"0.1", b"-2.5"], b"x", b"inf", b"-inf", b"1e4932", b"-1e4932", b"1e-30")
increx_option = st.one_of(
    *forms("BYINT number", "byfloat number", "LBOUND number", "UBOUND number", "saturate", number=number),
    options(
        "PXAT 4102444800000", "EXAT 4102444900 ENX", "PERSIST", "EXAT 1", odd=("ENX", "EX 0", "PX x", "UBOUND", "NX")
    ),
)
counting = vocabulary | {
    "number": number,
    "options": st.lists(increx_option, max_size=4).map(lambda drawn: [word for each in drawn for word in each]),
}


@pytest.mark.stock("redis-8")
@given(
    commands=sequences(
        *forms(*["INCREX key options"] * 5, "SET key number", "GET key", "PEXPIRETIME key", "DEL key", **counting)
    ),
    resp=st.sampled_from([2, 3]),
)
@settings(max_examples=40)
def test_increx_is_that_of_redis_8(stock_8: Path, commands: list[Command], resp: int) -> None:
    compare(stock_8, [*lines("RPUSH list x"), *commands], resp=resp)


@pytest.mark.stock("redis-8")
def test_aggregate_count_adds_the_weights(stock_8: Path) -> None:
    commands = lines("ZADD a 5 x inf y", "ZADD b 0 y 2 z", "SADD c y x")
    for name in "ZUNION", "ZINTER":
        for rest in "3 a b c", "2 a a", "1 a", "2 a b WEIGHTS 2 -0.5", "2 a b WEIGHTS inf -inf", "2 a c AGGREGATE MIN":
            commands += lines(f"{name} {rest} aggregate count WITHSCORES", f"{name}STORE d {rest} AGGREGATE COUNT")
            commands += lines("ZRANGE d 0 -1 WITHSCORES", f"{name} {rest} AGGREGATE COUNT AGGREGATE SUM WITHSCORES")
    compare(stock_8, commands, resp=3)


def test_hscan_without_values(stock_newer: Path) -> None:
    scans = lines("HSCAN h 0 NOVALUES", "HSCAN h 0 novalues MATCH b", "HSCAN h 0 MATCH novalues", "HSCAN no 0 NOVALUES")
    wrong = lines("SSCAN s 0 NOVALUES", "ZSCAN z 0 NOVALUES", "HSCAN h 0 NOVALUES x")
    compare(stock_newer, [*lines("HSET h a 1 b 2 novalues 3", "SADD s 1", "ZADD z 1 a"), *scans, *wrong], resp=2)


@pytest.mark.stock("valkey-9")
def test_zscan_without_scores(stock_valkey_9: Path) -> None:
    compare(stock_valkey_9, lines("ZADD z 1 a 2 b", "ZSCAN z 0 NOSCORES", "HSET h a 1", "HSCAN h 0 NOSCORES"), resp=3)


def test_increx_has_the_events_of_what_it_has_done() -> None:
    world = World(3, notify_keyspace_events="KA")
    client, listener = world.connect(), world.connect(1)
    listener("SUBSCRIBE", "__keyspace@0__:n")
    for rest in "EX 9", "EX 9 ENX", "UBOUND 1 EX 9", "BYFLOAT 1 PERSIST", "PERSIST", "EXAT 1":
        client("INCREX", "n", *rest.split())
    events = b" ".join(listener.receive()[2] for _ in range(7))
    assert events == b"incrby expire incrby incrbyfloat persist incrby del"


@pytest.mark.slow
def test_what_an_earlier_leader_lacks_is_refused_until_all_nodes_are_upgraded() -> None:
    world = World(3)
    world.nodes[2].membership.publish(published.RELEASE, "0.10.0")
    world.run(3)
    refused = "...works once these nodes are upgraded...0.10.0..."
    play(
        world,
        f"""
        0 INCREX n -> {refused}
        0 ZUNIONSTORE d 1 z AGGREGATE count -> {refused}
        0 MULTI | INCR n | INCREX n | EXEC | GET n -> OK QUEUED ... ...EXECABORT... nil
        0 ZUNION 2 AGGREGATE COUNT -> []
        """,
    )
    world.nodes[2].membership.publish(published.RELEASE, "0.11.1")
    world.run(3)
    play(world, "0 INCREX n -> [1 1]")
