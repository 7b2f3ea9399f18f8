from __future__ import annotations

from pathlib import Path

import pytest

from respkv.engine.slowlog import shown
from respkv.engine.table import COMMANDS
from respkv.node import turns
from tests.support.beside_redis import decoded
from tests.support.harness import EPOCH_MS, World
from tests.support.stock import StockConnection


def test_time_and_lastsave() -> None:
    world = World(1)
    client = world.connect()
    seconds, microseconds = client("TIME")
    assert int(seconds) * 1000 + int(microseconds) // 1000 == world.wall_ms
    assert client("LASTSAVE") == EPOCH_MS // 1000


@pytest.mark.parametrize("line", ["", "NOSAVE", "save now force"])
def test_shutdown_stops_the_node_without_a_reply(line: str) -> None:
    world = World(1)
    client = world.connect()
    client.begin("SHUTDOWN", *line.split())
    world.settle()
    assert client.output == b""
    assert world.processes[0].stopped == 0


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("words", "reply"), [(("SET", "k", "v"), b"+OK\r\n"), (("INCR", "k"), b":1\r\n"), (("GET", "cold"), b"$1\r\nv\r\n")]
)
def test_a_node_that_stops_answers_first(words: tuple[str, ...], reply: bytes) -> None:
    """It did not wait for the leaders of keys, nor for the disk."""
    world = World(3, read_quorum="1")
    process = next(process for process in world.processes if process.node.executor.leader_of(b"k") != process.node.me)
    client = world.connect(world.processes.index(process))
    assert client("SET", "cold", "v") == b"OK"
    process.flush_to_tables()
    client.begin(*words)
    process.arrivals.append(turns.Signalled("TERM"))
    world.run_until(lambda: process.stopped is not None)
    assert client.output == reply


@pytest.mark.slow
def test_a_node_that_stops_does_not_wait_for_the_disk_for_others() -> None:
    """With `maxmemory`, other nodes always ask for keys that have to be loaded.

    So it stopped only after `shutdown-timeout`.
    """
    world = World(3)
    client, process = world.connect(), world.processes[1]
    keys = [b"k%d" % number for number in range(20)]
    client("MSET", *(word for key in keys for word in (key, b"v")))
    process.flush_to_tables()
    for key in keys:
        process.node.load_queue.when_loaded([key], lambda: None)
        process.node.load_queue.requests.clear()
    process.arrivals.append(turns.Signalled("TERM"))
    world.run(0.1)
    assert process.stopped == 0


def test_slowlog_shortens_arguments_and_hides_secrets() -> None:
    world = World(1, slowlog_log_slower_than="0", slowlog_max_len="3")
    client = world.connect()
    client("CLIENT", "SETNAME", "me")
    client("CONFIG", "SET", "requirepass", "")
    client("MSET", *(word for number in range(20) for word in (f"k{number}", "x" * 200)))
    newest, older, _ = client("SLOWLOG", "GET", "-1")
    number, unix_s, microseconds, words, address, name = newest
    assert (number, unix_s, microseconds, address, name) == (2, world.wall_ms // 1000, 1, b"127.0.0.1:50000", b"me")
    assert len(words) == 32
    assert words[2] == b"x" * 128 + b"... (72 more bytes)"
    assert words[-1] == b"... (10 more arguments)"
    assert older[3] == [b"CONFIG", b"SET", b"requirepass", b"(redacted)"]
    assert len(client("SLOWLOG", "GET", "1")) == 1
    assert client("SLOWLOG", "GET", "0") == []
    for _ in range(5):
        client("STRLEN", "k1")
    assert client("SLOWLOG", "LEN") == 3
    assert client("SLOWLOG", "RESET") == b"OK"
    assert [entry[3] for entry in client("SLOWLOG", "GET")] == [[b"SLOWLOG", b"RESET"]]
    assert str(client("SLOWLOG", "GET", "-2")) == "ERR count should be greater than or equal to -1"


def test_slowlog_lists_only_some_of_the_commands_that_end_together() -> None:
    client = World(3, delay_s=(0.001, 0.001), slowlog_log_slower_than="100").connect()
    for number in range(20):
        client.begin("MSET", f"{{k}}{number}", "x", "k", "x")
    assert [client.receive() for _ in range(20)] == [b"OK"] * 20
    assert client("SLOWLOG", "LEN") == 8


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_slowlog_with_a_threshold_of_0_has_the_commands_that_redis_has(stock_newer: Path, nodes: int) -> None:
    lines = [
        *("CONFIG SET slowlog-log-slower-than 0", "FLUSHALL", "SLOWLOG RESET", "get a", "SET a 1", "INCR a", "PING"),
        *("MULTI", "INCR a", "GET a", "EXEC", "MULTI", "GET a", "ECHO b", "GET b", "EXEC", "NOSUCH", "GET"),
        *("LPUSH a 1", "AUTH secret", "SELECT 1", "GET a", "SELECT 99", *["INCR n"] * 20),
    ]
    found = []
    with StockConnection(stock_newer) as theirs:
        for client in (World(nodes).connect(), theirs):
            for line in lines:
                client.ask(line)
            found.append([entry[3] for entry in decoded(client.ask("SLOWLOG GET -1"))])
    ours, expected = found
    # The commands of a transaction with several leaders are listed when each ends.
    assert sorted(ours) == sorted(expected)
    assert ours[-8:] == expected[-8:]


def test_slowlog_keeps_short_lines_and_hides_passwords() -> None:
    assert shown([b"x"] * 32) == [b"x"] * 32
    assert shown([b"x"] * 33)[-1] == b"... (2 more arguments)"
    assert shown([b"config", b"set", b"timeout", b"1", b"nosuch", b"secret?"])[3:] == [b"1", b"nosuch", b"(redacted)"]
    # Without quotes, a password may have become several words.
    assert shown([b"AUTH", b"default", b"my", b"secret"]) == [b"AUTH", *[b"(redacted)"] * 3]
    assert shown([b"CONFIG", b"SET", b"port", b"1", b"requirepass", b"my", b"secret"])[4:] == [
        b"requirepass",
        *[b"(redacted)"] * 2,
    ]


def test_each_container_has_help() -> None:
    client = World(1).connect()
    for entry in COMMANDS.values():
        if entry.subcommands:
            lines = client(entry.name, "HELP")
            assert lines[0] == f"{entry.name} takes one of these subcommands:".encode()
            assert str(client(entry.name, "NOSUCH")) == f"ERR unknown subcommand 'NOSUCH'. Try {entry.name} HELP."


def test_commands_about_commands_and_memory() -> None:
    client = World(3).connect()
    assert len(client("COMMAND", "LIST")) > client("COMMAND", "COUNT") > 200
    assert set(client("COMMAND", "LIST", "FILTERBY", "PATTERN", "x*d")) == {
        b"xread",
        b"xadd",
        b"xgroup|setid",
        b"xsetid",
    }
    assert b"script|kill" in client("COMMAND", "LIST", "FILTERBY", "ACLCAT", "scripting")
    assert client("COMMAND", "LIST", "FILTERBY", "MODULE", "json") == []
    assert str(client("COMMAND", "LIST", "FILTERBY", "x")) == "ERR syntax error"
    assert client("COMMAND", "GETKEYSANDFLAGS", "LMOVE", "a", "b", "LEFT", "LEFT") == [
        [b"a", [b"RW", b"access", b"delete"]],
        [b"b", [b"RW", b"insert"]],
    ]
    client("SET", "a", "b")
    stats = client("MEMORY", "STATS")
    assert dict(zip(stats[::2], stats[1::2], strict=True))[b"keys.count"] == 1
    assert [client("MEMORY", "PURGE"), client("CLUSTER", "MYSHARDID")] == [b"OK", client("CLUSTER", "MYID")]
    assert {link[3] for link in client("CLUSTER", "LINKS")} < {
        process.node.me.encode() for process in client.world.processes
    }
