"""SET with a comparison, DELEX, DELIFEQ, DIGEST and MSETEX."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh3_64_hexdigest

from tests.simulation.scene import Scene, both_ways
from tests.support.beside_redis import END_TURN, Command, Words, compare, forms, mostly, options, sequences
from tests.support.database_clients import connect, messages
from tests.support.harness import World
from tests.support.replies import code_of
from tests.support.script import ask, play
from tests.support.stock import StockConnection

VALUES = [b"1", b"2", b"", b"GET", b"ex"]
DIGESTS = [xxh3_64_hexdigest(value).encode() for value in VALUES]
key = mostly([b"a", b"a", b"b", b"{a}c"], b"list")
value = st.sampled_from(VALUES)
vocabulary: dict[str, Words] = {
    "key": key,
    "value": value,
    "digest": mostly([*DIGESTS, DIGESTS[0].upper()], b"x", b"z" * 16),
    "whole": st.sampled_from([*DIGESTS, DIGESTS[0].upper()]),
    "byvalue": mostly([b"IFEQ", b"ifeq", b"IFNE"], b"x"),
    "bydigest": st.sampled_from([b"IFDEQ", b"ifdne"]),
    "expiry": options("", "", "EXAT 4102444800", "pxat 4102444800123", "KEEPTTL", odd=("EX 0", "EX x", "PXAT 1", "EX")),
    "exists": options("", "NX", "xx", odd=("NX XX", "GET", "KEEPTTL EX 1", "IFEQ 1")),
    "count": st.sampled_from([b"0", b"-1", b"x", b"1", b"3", b"2147483648", b"999999999"]),
}
shared = forms(
    "SET key value", "SET key value IFEQ value expiry", "SET key value expiry GET IFEQ value", "SET key x XX IFEQ x",
    "GET key", "PEXPIRETIME key", "INCR key", "DEL key", "RPUSH list x", "MSETEX 1 key value exists expiry",
    "MSETEX 2 key value key value expiry exists", **vocabulary,
)  # fmt: skip
# With GET, Redis sends two replies for a digest of the wrong length.
of_redis = forms(
    "SET key value byvalue value expiry", "SET key value expiry bydigest digest", "SET key value bydigest whole GET",
    "SET key value IFNE value GET", "SET key x IFEQ x IFNE x", "SET key x IFEQ", "DELEX key", "DELEX key byvalue value",
    "DELEX key bydigest digest", "DELEX key byvalue", "DIGEST key", "MSETEX count key value expiry", **vocabulary,
)  # fmt: skip
of_valkey = forms("DELIFEQ key value", "DELIFEQ key value", **vocabulary)


@pytest.mark.slow
@pytest.mark.stock("redis-8")
@pytest.mark.parametrize("directives", [{}, {"cluster_enabled": "no", "db0_consistency": "linearizable"}])
@given(commands=sequences(*shared, *of_redis), resp=st.sampled_from([2, 3]))
@settings(max_examples=12)
def test_replies_are_those_of_redis_8(
    stock_8: Path, directives: dict[str, str], commands: list[Command], resp: int
) -> None:
    ours = World(3, epoch_ms=time.time_ns() // 1_000_000, **directives).connect()
    with StockConnection(stock_8) as theirs:
        theirs.ask("FLUSHALL", f"HELLO {resp}")
        ours.ask(f"HELLO {resp}")
        for words in commands:
            assert words == END_TURN or ours.ask(words) == theirs.ask(words), words


@pytest.mark.stock("valkey-9")
@given(commands=sequences(*shared, *of_valkey), resp=st.sampled_from([2, 3]))
@settings(max_examples=15)
@pytest.mark.sources
def test_replies_are_those_of_valkey_9(stock_valkey_9: Path, commands: list[Command], resp: int) -> None:
    compare(stock_valkey_9, commands, resp=resp)


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_of_several_clients_that_have_read_a_value_one_replaces_it(database: int) -> None:
    world = World(5, delay_s=(0.001, 0.01))
    clients = [connect(world, database, index) for index in range(5)]
    clients[0]("SET", "k", 0)
    for number in range(5):
        for client in clients:
            client.begin("SET", "k", number + 1, "IFEQ", number)
        assert [client.receive() for client in clients].count(b"OK") == 1
    for client in clients:
        client.begin("DELEX", "k", "IFEQ", 5)
    assert sum(client.receive() for client in clients) == 1


@pytest.mark.slow
def test_both_sides_of_a_cut_succeed_unless_the_database_is_linearizable() -> None:
    scene = Scene(
        nodes=5,
        directives={
            "replication-factor": "5",
            "read-quorum": "2",
            "write-quorum": "2",
            "db2-consistency": "linearizable",
        },
    )
    for database in (0, 2):
        assert scene.ask(0, f"SELECT {database}", "SET k old") == [b"OK", b"OK"]
    scene.run(1)
    cut = [*both_ways(0, 2, 3, 4), *both_ways(1, 2, 3, 4)]
    scene.cut(*cut)
    scene.run(10)
    replies = [
        [code_of(scene.ask(index, f"SELECT {database}", f"SET k {index} IFEQ old")[1]) for index in (0, 4)]
        for database in (0, 2)
    ]
    assert replies == [[b"OK", b"OK"], ["NOQUORUM", b"OK"]]
    scene.mend(*cut)
    scene.wait_for_rest()
    assert scene.ask(0, "GET k", "SELECT 2", "GET k") == [b"4", b"OK", b"4"]


@pytest.mark.slow
def test_scripts_transactions_and_rights() -> None:
    play(
        World(3),
        """
        0 EVAL "return redis.call('msetex', 2, KEYS[1], 1, KEYS[2], 2, 'ex', 100)" 2 {t}a {t}b | TTL {t}b -> 1 100
        0 EVAL "return redis.call('delex', KEYS[1], 'ifdeq', redis.call('digest', KEYS[1]))" 1 {t}a -> 1
        0 MULTI | MSETEX 2 a 1 b 2 NX | SET a 3 IFEQ 1 | DELIFEQ b 2 | MGET a b | EXEC -> ... [1 OK 1 [3 nil]]
        0 ACL SETUSER writer on nopass %W~w* +@all -delifeq -> OK
        1 AUTH writer x | MSETEX 2 w1 get w2 a | SET w1 1 IFEQ get | DELEX w2 IFEQ a -> OK 1 OK 1
        1 MSETEX 2 w1 1 a 1 | SET w1 1 IFEQ 1 GET | DIGEST w1 | DELIFEQ w1 1 -> -NOPERM...-NOPERM...-NOPERM...-NOPERM...
        """,
    )


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_events(database: int) -> None:
    world = World(3, notify_keyspace_events="EA")
    client, listener = connect(world, database), world.connect(1)
    listener("PSUBSCRIBE", "__key*")
    for line, expected in [
        ("MSETEX 2 a ex b 1", ["set a", "set b"]),
        ("SET a 1 IFEQ ex", ["set a"]),
        ("SET a 1 IFNE 1", []),
        ("MSETEX 2 a 1 b 1 NX EX 9", []),
        ("MSETEX 2 a 1 b 1 XX EX 9", ["expire a", "expire b", "set a", "set b"]),
        ("DELEX a IFNE 1", []),
        ("DELEX a IFEQ 1", ["del a"]),
        ("DELIFEQ b 1", ["del b"]),
    ]:
        ask(client, line)
        found = [b"%b %b" % (each[2].partition(b":")[2], each[3]) for each in messages(world, listener)]
        assert sorted(map(bytes.decode, found)) == expected, line


@pytest.mark.slow
def test_of_two_msetex_nx_with_several_leaders_one_succeeds() -> None:
    world = World(5, delay_s=(0.001, 0.01))
    clients = [world.connect(index) for index in range(5)]
    for number, client in enumerate(clients):
        client.begin("MSETEX", 3, "a", number, "b", number, "c", number, "NX", "EX", 100)
    replies = [client.receive() for client in clients]
    assert sorted(replies) == [0, 0, 0, 0, 1]
    assert clients[0]("MGET", "a", "b", "c") == [b"%d" % replies.index(1)] * 3
    assert len({clients[0]("PEXPIRETIME", name) for name in "abc"}) == 1


@pytest.mark.slow
def test_msetex_writes_nothing_if_one_key_has_no_quorum() -> None:
    scene = Scene(nodes=3, directives={"replication-factor": "1", "sloppy-quorum": "no"})
    near, far = scene.key_of(primary=0), scene.key_of(primary=2)
    scene.process(2).kill()
    scene.run(10)
    assert list(map(code_of, scene.ask(0, f"MSETEX 2 {near} 1 {far} 1 EX 100", f"GET {near}"))) == ["NOQUORUM", None]
