"""Random commands on hashes whose fields expire give the replies and the events of Redis 8."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from respkv.datatypes.types.deadlines import DEADLINE_MS_MAX
from tests.support.beside_redis import END_TURN, Command, compare, decoded
from tests.support.database_clients import messages
from tests.support.harness import World
from tests.support.keyspace_alone import Leader
from tests.support.stock import StockConnection, stock_server

REDIS_8 = pytest.mark.stock("redis-8")
# Times are absolute, and either past or far away, so that both servers agree on them.
WORDS = {
    "key": ("a,b", "string"),
    "name": ("x,y,z,FIELDS", "x"),
    "value": ("1,7,text", "1.5"),
    "seconds": ("4102444800,4102444801,4102444802,1", "-1,x,70368744178"),
    "millis": ("4102444800000,4102444800001,0", f"{DEADLINE_MS_MAX},{DEADLINE_MS_MAX + 1}"),
    "past": ("0", "9223372036854775807"),
    "condition": (",,NX,xx,GT,LT", "NX GT,LT LT,FNX,NX GT x"),
    "getting": (",PERSIST,EXAT 4102444800,pxat 4102444801500,EX 0", "PX,PX -1,KEEPTTL,PERSIST EX 1,PERSIST PERSIST"),
    "setting": (",KEEPTTL,EXAT 4102444801,PXAT 4102444800500,PX 0", "PERSIST,EX 1 KEEPTTL,EX,EX x"),
    "existing": (",,FNX,fxx", "FNX FXX,NX"),
    "names": (
        "FIELDS 1 name,fields 2 name name,FIELDS 3 name name name",
        "FIELDS 0 x,FIELDS 2 x,FIELDS 1 x y z,FIELDS x y,x 1 y,FIELDS 1 x FIELDS 1 x,NX NX NX,FIELDS 9999999999 x,",
    ),
    "pairs": ("FIELDS 1 name value,fields 2 name value name value", "FIELDS 2 x 1,FIELDS 1 x 1 y,FIELDS 0 x 1,FIELDS,"),
}
"""The usual replacements for each word, and the odd ones."""
WRITES = (
    "HSET key name value name value", "HSETNX key name value", "HDEL key name", "HINCRBY key name value",
    "HINCRBYFLOAT key name value", "HGETDEL key names", "HEXPIREAT key seconds condition names",
    "HPEXPIREAT key millis names condition", "HEXPIRE key past condition names", "HPERSIST key names",
    "HGETEX key getting names", "HGETEX key names getting", *["HSETEX key existing setting pairs"] * 2,
    "HSETEX key pairs setting existing",
)  # fmt: skip
OTHERS = (
    *["HPEXPIRETIME key names"] * 2, "HEXPIRETIME key names", "HGETALL key", "HLEN key", "EXPIRETIME key",
    "EXPIREAT a 4102444800", "RENAME a b", "COPY b a REPLACE", "",
)  # fmt: skip


def filled(rng: random.Random, line: str) -> Command:
    words: Command = []
    for word in line.split():
        words += (
            filled(rng, rng.choice(WORDS[word][rng.random() < 0.1].split(","))) if word in WORDS else [word.encode()]
        )
    return words


@pytest.mark.slow
@REDIS_8
@pytest.mark.parametrize("resp", [2, 3])
def test_replies_are_those_of_redis(stock_8: Path, resp: int) -> None:
    rng = random.Random(resp)
    commands = [filled(rng, line) or END_TURN for line in ["SET string v", *rng.choices(WRITES + OTHERS, k=3000)]]
    compare(stock_8, commands, resp=resp, unordered=frozenset((b"HGETALL",)))


@pytest.mark.slow
@REDIS_8
def test_events_are_those_of_redis(tmp_path: Path) -> None:
    rng, world = random.Random(1), World(1, epoch_ms=time.time_ns() // 1_000_000)
    ours, our_listener = world.connect(), world.connect()
    with (
        stock_server(tmp_path, program="redis-8") as path,
        StockConnection(path) as theirs,
        StockConnection(path) as their_listener,
    ):
        for client, listener in ((ours, our_listener), (theirs, their_listener)):
            client.ask("CONFIG SET notify-keyspace-events Eghn")
            listener.ask("PSUBSCRIBE __keyevent*")
        for line in rng.choices(WRITES, k=500):
            words = filled(rng, line)
            for sent in (words, "PUBLISH __keyevent end"):
                assert ours.ask(sent) == theirs.ask(sent), words
            expected = b""
            while not expected.endswith(b"end\r\n"):
                expected += their_listener.socket.recv(1 << 16)
            world.run(0.001)
            assert our_listener.take() == expected, words


FOR_SETS = {b"FIELDS": b"MEMBERS", b"Fields": b"Members", b"field": b"member", b"FNX": b"MNX", b"fxx": b"mxx"}


def for_sets(text: bytes) -> bytes:
    for old, new in FOR_SETS.items():
        text = text.replace(old, new)
    return text.replace(b"'h", b"'s")


@pytest.mark.slow
def test_the_commands_for_members_have_the_same_replies_and_errors() -> None:
    """No packaged Redis has them yet, so they are compared with those for fields."""
    rng, hashes, sets = random.Random(1), Leader(), Leader()
    lines = [line for line in WRITES if "EXPIRE" in line or "PERSIST" in line]
    lines += [f"{name} key names" for name in ("HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME")]
    for leader in (hashes, sets):
        leader("SET", "string", "v")
    for line in rng.choices(lines, k=1000):
        key, name = rng.choice("ab"), rng.choice("xyz")
        assert hashes("HSETNX", key, name, 1) == sets("SADD", key, name)
        command, *words = filled(rng, line)
        words = [word.replace(b"fields", b"FIELDS") for word in words]
        if len(words) >= (5 if "EXPIRE" in line and "TIME" not in line else 4):
            assert sets(b"S" + command[1:], *map(for_sets, words)) == for_sets(hashes(command, *words)), words


@pytest.mark.parametrize("count", [3, 600], ids=["small", "large"])
def test_values_with_expiries_go_to_and_from_other_servers(stock_newer: Path, count: int) -> None:
    leader, names = Leader(), [b"f%d" % number for number in range(count)]
    asking = [b"HPEXPIRETIME", b"k", b"FIELDS", b"%d" % count, *names]
    with StockConnection(stock_newer) as theirs:
        theirs.ask("FLUSHALL", [b"HSET", b"k", *(word for name in names for word in (name, name))])
        theirs.ask("HPEXPIREAT k 4102444800000 FIELDS 1 f1", "HPEXPIREAT k 4102444899999 FIELDS 1 f2")
        expected = theirs.ask(asking)
        assert leader("RESTORE", "k", 0, decoded(theirs.ask("DUMP k"))) == b"+OK\r\n"
        assert (leader(*asking), decoded(leader("HMGET", "k", *names))) == (expected, names)
        back = theirs.ask([b"RESTORE", b"k", b"0", decoded(leader("DUMP", "k")), b"REPLACE"])
        assert back == (b"-ERR Bad data format\r\n" if b"valkey" in theirs.ask("INFO server") else b"+OK\r\n")
        assert theirs.ask(asking) == expected
    leader.end_turn()


def test_restore_leaves_out_fields_that_have_expired() -> None:
    leader = Leader()
    leader("HSETEX", "k", "PX", 100, "FIELDS", 1, "short", 1)
    leader("HSETEX", "k", "PX", 300, "FIELDS", 1, "long", 1)
    payload = decoded(leader("DUMP", "k"))
    leader.at(leader.turn.wall_ms + 100)
    leader("RESTORE", "copy", 5000, payload)
    assert [decoded(leader(*line.split())) for line in ("HPTTL copy FIELDS 2 short long", "PTTL copy")] == [
        [-2, 200],
        5000,
    ]
    leader.at(leader.turn.wall_ms + 200)
    leader("SET", "string", "v")
    assert (leader("RESTORE", "string", 0, payload, "REPLACE"), leader("EXISTS", "string")) == (b"+OK\r\n", b":0\r\n")
    leader.end_turn()


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [4, 2000], ids=["small", "large"])
def test_no_command_shows_a_field_that_has_expired_and_is_still_stored(count: int) -> None:
    leader = Leader()

    def ask(line: str) -> object:
        return decoded(leader(*line.split()))

    leader("HSETEX", "k", "PX", 1500, "FIELDS", count, *(word for number in range(count) for word in (number, 5)))
    ask("HSETEX k PX 2500 FIELDS 1 late 1")
    assert ask("HTTL k FIELDS 2 0 late") + ask("HPTTL k FIELDS 1 0") == [2, 3, 1500]
    leader.at(leader.turn.wall_ms + 1500)
    expected = {
        "HGETALL k": [b"late", b"1"],
        "HLEN k": 1,
        "HMGET k 0 late": [None, b"1"],
        "HEXISTS k 0": 0,
        "HSCAN k 0": [b"0", [b"late", b"1"]],
        "HRANDFIELD k": b"late",
        "HRANDFIELD k -3": [b"late"] * 3,
        "HDEL k 0": 0,
        "HPERSIST k FIELDS 1 0": [-2],
        "HEXPIRE k 100 FIELDS 1 0": [-2],
        "HSETEX k FXX FIELDS 1 0 1": 0,
        "COPY k copy": 1,
        "HKEYS copy": [b"late"],
        "HINCRBY k 0 1": 1,
        "HSET k 1 new": 1,
        "HSETNX k 2 new": 1,
        "HSETEX k KEEPTTL FIELDS 1 3 new": 1,
        "HPTTL k FIELDS 5 0 1 2 3 late": [-1, -1, -1, -1, 1000],
    }
    assert {line: ask(line) for line in expected} == expected
    leader.end_turn()


def test_a_hash_ends_with_its_last_field_and_loses_its_expiry() -> None:
    leader = Leader()
    for key in ("hash", "set"):
        leader("HSETEX", key, "PX", 100, "FIELDS", 1, "f", 1)
        leader("EXPIRE", key, 1000)
    leader.at(leader.turn.wall_ms + 100)
    lines = ["EXISTS hash", "TYPE hash", "TTL hash", "HSET hash g 1", "TTL hash", "HKEYS hash", "SADD set m", "TTL set"]
    assert [decoded(leader(*line.split())) for line in lines] == [0, b"none", -2, 1, -1, [b"g"], 1, -1]
    leader.end_turn()


@pytest.mark.slow
def test_expired_fields_are_removed_unread_and_clients_are_told() -> None:
    world = World(3, notify_keyspace_events="Egh")
    client, listener, cache, watcher = (world.connect(index % 3) for index in range(4))
    client.ask("HSETEX k PX 300 FIELDS 2 a 1 b 2", "HSETEX k PX 1300 FIELDS 1 c 3", "SET other v EX 100")
    listener("PSUBSCRIBE", "__keyevent*")
    cache.ask("HELLO 3", "CLIENT TRACKING ON", "HGET k a")
    watcher("WATCH", "k")
    assert b"keys=2,expires=1," in client("INFO", "keyspace")
    assert b",subexpiry=1\r\n" in client("INFO", "keyspace")
    world.run(0.8)
    assert [message[2] for message in messages(world, listener)] == [b"__keyevent@0__:hexpired"]
    assert [list(message) for message in messages(world, cache)] == [[b"invalidate", [b"k"]]]
    assert watcher.ask("MULTI", "EXEC").endswith(b"*-1\r\n")
    world.run(1)
    assert [message[2].partition(b":")[2] for message in messages(world, listener)] == [b"hexpired", b"del"]
    assert (client("EXISTS", "k"), client("DBSIZE"), client("KEYS", "*")) == (0, 1, [b"other"])
    told = b"".join(world.connect(index)("INFO", "stats", "keyspace") for index in range(3))
    assert (told.count(b"expired_subkeys:3\r\n"), told.count(b"subexpiry=0"), told.count(b"expired_keys:0")) == (
        1,
        3,
        3,
    )
