"""COPY, RENAME, SORT and OBJECT give the replies of redis-server for keys of every type."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.engine.table import find
from respkv.versions.records import EXPIRED_BYTES
from tests.support.beside_redis import Command, compare, forms, options, sequences
from tests.support.harness import World
from tests.support.keyspace_alone import Leader

KEYS = [b"list", b"set", b"zset", b"hash", b"stream", b"string", b"none"]
key = st.sampled_from(KEYS)
commands_on_keys = forms(
    "SET string value", "SADD set value value", "RPUSH list value value", "ZADD zset 1.5 value",
    "HSET hash value value", "DEL key",
    "XADD stream 5-* value value", "XRANGE key - +",
    "XGROUP CREATE stream g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
    "RENAME key key", "RENAMENX key key", "COPY key key", "COPY key key copying", "COPY key key REPLACE",
    "OBJECT REFCOUNT key", "OBJECT FREQ key", "LRANGE key 0 -1", "ZRANGE key 0 -1 WITHSCORES", "HGETALL key",
    "SMEMBERS key",
    key=key, value=st.sampled_from([b"a", b"b", b"c"]),
    copying=options("DB 0", "DB 0 replace", odd=("DB 99", "DB 99 x", "DB x", "DB", "x")),
)  # fmt: skip
SORTED = [
    [b"RPUSH", b"list", b"2", b"10", b"1", b"2", b"-1.5", b"3"],
    [b"ZADD", b"zset", b"1", b"3", b"2", b"10", b"3", b"1"],
    [b"SADD", b"set", b"10", b"2", b"1", b"-3"],
    [b"RPUSH", b"words", b"b", b"a", b"", b"aa"],
    [b"SET", b"w1", b"5"],
    [b"SET", b"w2", b"40"],
    [b"SET", b"w10", b"-1"],
    [b"HSET", b"h1", b"f", b"7"],
    [b"HSET", b"h10", b"f", b"x"],
    [b"HSET", b"h2", b"g", b"1"],
]
SORT_OPTIONS = [
    ["", "BY w*", "BY h*->f", "BY h*->g", "BY nosort", "BY *", "BY"],
    ["", "DESC", "ALPHA", "ALPHA desc asc", "x"],
    ["", "LIMIT 0 2", "LIMIT 1 1", "LIMIT 1 -1", "LIMIT -1 2", "LIMIT 9 1", "LIMIT x 1"],
    ["", "GET #", "GET w* GET #", "GET h*->f", "GET h*->", "GET w", "GET h*"],
]


@pytest.mark.stock("redis-server")
@given(commands=sequences(*commands_on_keys), resp=st.sampled_from([2, 3]))
@settings(max_examples=60)
def test_keys_are_copied_and_renamed_as_in_redis(stock: Path, commands: list[Command], resp: int) -> None:
    compare(stock, commands, resp=resp, unordered=frozenset((b"SMEMBERS", b"HGETALL")))


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@pytest.mark.parametrize("resp", [2, 3])
def test_sort_with_all_options_is_that_of_redis(stock: Path, resp: int) -> None:
    commands = [*SORTED]
    for name in (b"list", b"zset", b"set", b"words", b"none", b"h1"):
        for groups in itertools.product(*SORT_OPTIONS):
            words = " ".join(groups).encode().split()
            if b"ALPHA" in words and b"BY" in words and b"nosort" not in words:
                continue  # The order of elements with equal weights is undefined.
            if name != b"set" or groups[0] not in {"BY nosort", "BY"}:
                commands.append([b"SORT_RO", name, *words])
            if len(words) < 4:
                commands += [[b"SORT", name, b"STORE", b"result", *words], [b"LRANGE", b"result", b"0", b"-1"]]
    compare(stock, [*commands, [b"SORT_RO", b"list", b"STORE", b"result"]], resp=resp)


def test_sort_finds_elements_without_a_weight_first() -> None:
    leader = Leader()
    leader("RPUSH", "list", "b", "none", "a")
    leader.db.set_string(b"w_a", b"x")
    leader.db.set_string(b"w_b", b"")
    leader.db.end()
    assert leader("SORT", "list", "BY", "w_*", "ALPHA") == b"*3\r\n$4\r\nnone\r\n$1\r\nb\r\n$1\r\na\r\n"


def test_the_destination_of_sort_is_one_of_its_keys() -> None:
    command = find(b"SORT")
    assert command is not None
    assert command.keys.of(b"SORT a BY store GET STORE LIMIT 0 1 STORE b STORE c".split()) == [b"a", b"c"]


def test_the_expiry_goes_with_the_value() -> None:
    leader = Leader()
    at_ms = leader.db.now_ms + 1000
    leader.db.set_string(b"string", b"v", at_ms)
    leader("RPUSH", "list", "a", "b")
    leader.db.set_expiry(b"list", at_ms)
    leader.db.end()
    for source in (b"string", b"list"):
        assert leader("COPY", source, "copy", "REPLACE") == b":1\r\n"
        assert leader("RENAME", source, "renamed") == b"+OK\r\n"
        assert [leader.db.expire_at_ms(key) for key in (b"copy", b"renamed", source)] == [at_ms, at_ms, None]
        leader.end_turn()
    leader("SADD", "forever", "a")
    leader("RENAME", "forever", "copy")
    assert leader.db.expire_at_ms(b"copy") is None
    leader.end_turn()


def test_a_key_can_be_written_after_its_value_has_expired() -> None:
    leader = Leader()
    leader.db.set_string(b"k", b"v", leader.db.now_ms + 1000)
    leader.at(leader.db.now_ms + 2000)
    # Housekeeping has removed the value, and has kept its expiry.
    partition = leader.store.partition(b"k")
    leader.store.replace(partition, b"k", leader.store.get(b"k")[:EXPIRED_BYTES])
    assert leader("SADD", "k", "a") == b":1\r\n"
    assert leader("SCARD", "k") == b":1\r\n"
    leader.end_turn()


ENCODINGS = [
    ("SET", ["12"], "int"),
    ("SET", ["-9223372036854775808"], "int"),
    ("SET", ["9223372036854775808"], "embstr"),
    ("SET", ["012"], "embstr"),
    ("SET", ["x" * 44], "embstr"),
    ("SET", ["x" * 45], "raw"),
    ("SADD", range(512), "intset"),
    ("SADD", range(513), "hashtable"),
    ("SADD", ["a", 1], "listpack"),
    ("SADD", ["a" * 65], "hashtable"),
    ("SADD", [f"a{number}" for number in range(129)], "hashtable"),
    ("HSET", range(1024), "listpack"),
    ("HSET", range(1026), "hashtable"),
    ("HSET", ["f", "a" * 65], "hashtable"),
    ("ZADD", range(256), "listpack"),
    ("ZADD", range(258), "skiplist"),
    ("RPUSH", ["a" * 8000], "listpack"),
    ("RPUSH", ["a" * 8000, "a" * 400], "quicklist"),
]


@pytest.mark.parametrize(("name", "words", "encoding"), ENCODINGS)
def test_encodings_are_those_of_redis(name: str, words: list[str], encoding: str) -> None:
    leader = Leader()
    leader(name, "k", *words)
    assert leader("OBJECT", "ENCODING", "k") == b"$%d\r\n%b\r\n" % (len(encoding), encoding.encode())


def test_idletime_counts_from_the_last_write() -> None:
    leader = Leader()
    leader("SADD", "k", "a")
    leader.at(leader.db.now_ms + 7500)
    assert leader("OBJECT", "IDLETIME", "k") == b":7\r\n"
    assert leader("OBJECT", "IDLETIME", "none", resp=3) == b"_\r\n"


@pytest.mark.parametrize("name", ["SORT", "SORT_RO"])
def test_a_script_gets_an_unsorted_set_in_order(name: str) -> None:
    client, script = World().connect(), "return redis.call(ARGV[1], KEYS[1], 'BY', 'nosort', unpack(ARGV, 2))"
    client("SADD", "set", "b", "c", "10", "a", "9")
    client("RPUSH", "list", "b", "c", "a")
    assert client("EVAL", script, "1", "set", name) == [b"10", b"9", b"a", b"b", b"c"]
    assert client("EVAL", script, "1", "set", name, "DESC", "LIMIT", "0", "2") == [b"c", b"b"]
    assert client("EVAL", script, "1", "list", name) == [b"b", b"c", b"a"]
