"""A short command cannot take more than a certain amount of memory, on one node or on several.

`processes` tests the real limits.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from respkv.commands import internal
from respkv.datatypes.rdb import encoding
from respkv.datatypes.rdb.listpacks import listpack
from respkv.datatypes.types.entry_ids import pack_id
from respkv.engine.plans import script
from respkv.keyspace import limits
from respkv.leader import executor, runner
from respkv.node import turns
from respkv.node.clients import schedule, session
from respkv.scripting.interpreter import sha1_of
from tests.support.harness import Connection, World, count_replies
from tests.support.replies import decoded

LIMIT_BYTES = 1 << 20
VALUE = b"v" * 50_000
TIMES = 1000
"""So many values are fifty times the limit."""
PEAK_BYTES_MAX = 12 * LIMIT_BYTES


@pytest.fixture(autouse=True)
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BUDGET_BYTES_MIN", 0)
    monkeypatch.setattr(script, "WRITTEN_BYTES_MAX", LIMIT_BYTES)
    monkeypatch.setattr(internal, "WRITTEN_BYTES_MAX", LIMIT_BYTES)
    monkeypatch.setattr(executor, "RUN_BYTES_MAX", LIMIT_BYTES // 64)
    monkeypatch.setattr(runner, "RUN_BYTES_MAX", LIMIT_BYTES // 64)
    monkeypatch.setattr(schedule, "TURN_REPLY_BYTES_MAX", LIMIT_BYTES // 8)
    monkeypatch.setattr(schedule, "SOCKET_BYTES", 0)
    monkeypatch.setattr(session, "TRANSACTION_WINDOW", 16)


def filled(nodes: int) -> Connection:
    """Return a client of a node that has no copy of the keys with the tag `k`, if there are several nodes."""
    world = World(
        nodes, client_output_buffer_limit="normal 1mb 0 0 pubsub 1mb 0 0", replication_factor=str(max(nodes - 1, 1))
    )
    partition = world.nodes[0].store.partition(b"k")
    client = world.connect(min(range(nodes), key=lambda index: world.nodes[index].coordinator.table.holds[partition]))
    client("SET", "{k}s", VALUE)
    client("HSET", "{k}h", "f", VALUE)
    client("RPUSH", "{k}l", *["s"] * TIMES)
    client("RPUSH", "{k}long", VALUE)
    client("RPUSH", "{k}numbers", *range(200))
    client("ZADD", "{k}z", *[word for number in range(200) for word in (number, number)])
    client("XADD", "{k}x", "1-1", "f", VALUE)
    client.ask(
        *[f"XADD {{k}}many {number}-1 f v" for number in range(1, 201)], "XADD elsewhere 1-1 f v", "SET {k}d old"
    )
    client.ask(
        "XGROUP CREATE {k}x g 0", "XGROUP CREATE {k}many g 0", "XREADGROUP GROUP g c COUNT 100 STREAMS {k}x {k}many > >"
    )
    return client


def state(client: Connection) -> bytes:
    return client.ask("GET {k}d", "DBSIZE", "DUMP {k}x", "DUMP {k}many", "LLEN {k}l")


@contextmanager
def little_memory() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < PEAK_BYTES_MAX
    finally:
        tracemalloc.stop()


def stream_with_a_common_name() -> bytes:
    """Return the dump of a stream whose entries share the long name of their field."""
    entries: list[bytes | int] = [word for number in range(TIMES) for word in (2, 0, number, 0, 4)]
    node = encoding.string(pack_id(1, 0)) + encoding.string(listpack([TIMES, 0, 1, VALUE, 0, *entries]))
    return encoding.sealed(b"\x0f\x01" + node + b"".join(map(encoding.length, (TIMES, 1, TIMES, 0))))


IDS = [f"0-{number}" for number in range(TIMES)]
REFUSED: dict[str, list[str | bytes | int]] = {
    "MGET": ["MGET", *["{k}s"] * TIMES],
    "HMGET": ["HMGET", "{k}h", *["f"] * TIMES],
    "SORT with a repeated element": ["SORT", "{k}l", "ALPHA", "GET", "{k}*"],
    "SORT that stores": ["SORT", "{k}l", "ALPHA", "GET", "{k}*", "STORE", "{k}d"],
    "SORT with many patterns": ["SORT", "{k}l", "ALPHA", *["GET", "#"] * TIMES, "STORE", "{k}d"],
    "SORT with a long pattern": ["SORT_RO", "{k}numbers", "BY", VALUE + b"*"],
    "ZUNIONSTORE": ["ZUNIONSTORE", "{k}d", TIMES, *["{k}z"] * TIMES],
    "ZINTER": ["ZINTER", TIMES, *["{k}z"] * TIMES],
    "ZUNION of several partitions": ["ZUNION", TIMES + 1, "other", *["{k}z"] * TIMES],
    "XREAD": ["XREAD", "STREAMS", *["{k}x"] * TIMES, *IDS],
    "XREAD of several partitions": ["XREAD", "STREAMS", "elsewhere", *["{k}x"] * TIMES, "0", *IDS],
    "XREADGROUP": ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "{k}many", *["{k}x"] * TIMES, ">", *IDS],
    "XREADGROUP with a long name": ["XREADGROUP", "GROUP", "g", VALUE, "STREAMS", "{k}many", ">"],
    "XCLAIM": ["XCLAIM", "{k}x", "g", "other", 0, *["1-1"] * TIMES],
    "XCLAIM with a long name": ["XCLAIM", "{k}many", "g", VALUE, 0, *[f"{number}-1" for number in range(100)]],
    "XAUTOCLAIM with a long name": ["XAUTOCLAIM", "{k}many", "g", VALUE, 0, 0],
    "RESTORE": ["RESTORE", "{k}d", 0, stream_with_a_common_name(), "REPLACE"],
    "COMMAND INFO": ["COMMAND", "INFO", *["client"] * TIMES],
    "COMMAND DOCS": ["COMMAND", "DOCS", *["client"] * TIMES],
    "MGET in a script": ["EVAL", "return redis.call('MGET', unpack(KEYS))", TIMES, *["{k}s"] * TIMES],
}


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_command_that_multiplies_a_value_is_refused_and_changes_nothing(nodes: int) -> None:
    client = filled(nodes)
    before = state(client)
    for name, words in REFUSED.items():
        with little_memory():
            assert f"{limits.TOO_MUCH}; nothing was done" in str(client(*words)), name
        assert state(client) == before, name


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_repeated_keys_cost_nothing_if_the_result_is_short(nodes: int) -> None:
    client = filled(nodes)
    repeated = ["{k}s"] * TIMES
    with little_memory():
        assert client("EXISTS", *repeated) == TIMES
        assert client("MSETNX", "other", 1, *[word for key in repeated for word in (key, 1)]) == 0
        assert client("SORT", "{k}l", "BY", "{k}*", "ALPHA", "LIMIT", 0, 2) == [b"s", b"s"]
        assert client("ZINTER", TIMES + 1, "other", *["{k}z"] * TIMES) == []
        assert client("MGET", "{k}s", "none", "{k}s") == [VALUE, None, VALUE]
        for operation, keys, expected in (
            ("OR", repeated, VALUE),
            ("XOR", repeated, bytes(len(VALUE))),
            ("XOR", repeated[1:], VALUE),
        ):
            assert client("BITOP", operation, "{k}d", *keys) == len(VALUE)
            assert client("GET", "{k}d") == expected


@pytest.mark.slow
def test_values_of_other_nodes_are_gathered_up_to_the_limit() -> None:
    client = filled(3)
    keys = [f"key{number}" for number in range(30)]
    for key in keys:
        client("SET", key, VALUE)
    for words in (
        ["MGET", *keys],
        ["BITOP", "OR", "{k}d", *keys],
        ["SORT", "{k}numbers", "BY", "key*", "ALPHA", "STORE", "{k}d"],
    ):
        assert f"{limits.TOO_MUCH}; nothing was done" in str(client(*words))
    assert client("GET", "{k}d") == b"old"
    assert client("EXISTS", *keys) == len(keys)
    assert client("MGET", *keys[:20]) == [VALUE] * 20


WRITES = ["SETRANGE {k}new%d 50000 x", "COPY {k}s {k}new%d", "COPY {k}h {k}new%d", "SORT {k}long ALPHA STORE {k}new%d"]


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("write", WRITES)
def test_a_script_or_transaction_that_writes_too_much_is_undone(nodes: int, write: str) -> None:
    client = filled(nodes)
    before = state(client)
    words = ", ".join(f"('{word}'):format(number)" for word in write.split())
    undeclared = [b"EVAL", b"redis.call('SET', '{k}undeclared', 1)", b"1", b"{k}d"]
    with little_memory():
        reply = client(
            "EVAL", f"redis.call('DEL', KEYS[1]) for number = 1, {TIMES} do redis.call({words}) end", 1, "{k}d"
        )
        assert "it has written more than 1 MiB; nothing was done" in str(reply)
    with little_memory():
        commands = ["MULTI", "DEL {k}d", "LPOP {k}l", *[write % number for number in range(TIMES // 2)]]
        reply = decoded(client.ask(*commands[:3], undeclared, *commands[3:], "EXEC"))[-1]
        assert "the transaction would write more than 1 MiB beyond its own length; nothing was done" in str(reply)
    assert state(client) == before


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("other_key", ["{k}n", "other"])
@pytest.mark.parametrize("read", ["GET {k}s", "HGET {k}h f"])
def test_a_transaction_drops_replies_that_no_client_could_get(nodes: int, other_key: str, read: str) -> None:
    client = filled(nodes)
    client.ask("MULTI", *[read] * TIMES, f"INCR {other_key}")
    with little_memory():
        assert "the transaction was carried out, but its replies are longer" in str(client("EXEC"))
    assert client("GET", other_key) == b"1"


def test_a_pipeline_of_long_replies_waits_for_its_client() -> None:
    client = filled(1)
    client.post(*["MGET {k}s {k}s {k}s {k}s {k}s {k}s"] * 16)
    assert count_replies(client.take()) == 1
    client.world.arrive(0, turns.ClientHeld(client.client_id, is_held=True))
    client.world.run(1.0)
    assert client.take() == b""
    client.world.arrive(0, turns.ClientHeld(client.client_id, is_held=False))
    assert decoded(client.replies(15)) == [[VALUE] * 6] * 15


@pytest.mark.slow
def test_joined_calls_keep_no_more_replies_than_a_client_could_get() -> None:
    client = filled(3)
    client.ask(*["PING"] * 500)
    with little_memory():
        client.post(*["HMGET {k}h" + " f" * 10] * 60)
        client.world.run(1.0)
    assert client.is_closed or count_replies(client.take()) == 60


@pytest.mark.slow
def test_a_pipeline_of_long_writes_takes_several_turns() -> None:
    client = filled(1)
    client.ask(*["PING"] * 500)
    with little_memory():
        assert (
            decoded(client.ask(*[f"SETRANGE {{k}}{number % 2} 200000 {number % 7}" for number in range(500)]))
            == [200_001] * 500
        )


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_message_for_many_patterns_closes_only_their_subscriber(nodes: int) -> None:
    publisher = filled(nodes)
    greedy, modest = publisher.world.connect(), publisher.world.connect()
    greedy.post([b"PSUBSCRIBE", *[b"[n%d]ews" % number for number in range(TIMES)]])
    modest.ask("PSUBSCRIBE new*")
    greedy.replies(TIMES)
    with little_memory():
        assert publisher("PUBLISH", "news", VALUE) == TIMES + 1
        assert modest.receive() == [b"pmessage", b"new*", b"news", VALUE]
    publisher.world.settle()
    assert greedy.is_closed
    assert greedy.take() == b""
    assert any("client-output-buffer-limit" in text for _, text in publisher.world.events)


def test_a_script_that_invents_keys_without_end_is_ended() -> None:
    client = filled(1)
    with little_memory():
        reply = client(
            "EVAL",
            "for number = 1, 1e9 do redis.call('GET', ARGV[1] .. number) end",
            1,
            "{k}s",
            b"{k}" + VALUE[:10_000],
        )
    assert "the names of its keys take more than 1 MiB" in str(reply)


@pytest.mark.slow
def test_other_nodes_send_a_script_once_however_often_it_is_named() -> None:
    world = World(2)
    source = b"return 1 --" + VALUE
    world.connect(0)("EVAL", source, 0)
    with little_memory():
        assert world.connect(1)("SCRIPT", "EXISTS", *[sha1_of(source)] * TIMES) == [1] * TIMES
