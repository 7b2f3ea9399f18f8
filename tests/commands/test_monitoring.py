"""MONITOR shows what redis-server would show, and pauses hold back what they should."""

from __future__ import annotations

from pathlib import Path

import pytest

from respkv import formats
from tests.support.harness import Connection, World
from tests.support.stock import Command, StockConnection, stock_server

COMMANDS: list[Command] = [
    [b"SET", b"a b", b'x\n\r\t\x07\x08\x00\x01"\\\xc3\xa9~\x7f'],
    [b"get", b"a b"],
    [b"INCR", b"a b"],
    [b"NOSUCH", b"x"],
    [b"GET"],
    [b"MULTI"],
    [b"SET", b"q", b""],
    [b"GET", b"q"],
    [b"EXEC"],
    [b"CONFIG", b"GET", b"port"],
    [b"AUTH", b"secret"],
    [b"AUTH", b"default", b"secret"],
    [b"HELLO", b"3", b"AUTH", b"default", b"secret", b"SETNAME", b"me"],
    [b"HELLO", b"2"],
    [b"OBJECT", b"ENCODING", b"q"],
    [b"CLIENT", b"GETNAME"],
    [b"PING"],
    # The first call is shown once, although the script starts again because it has not declared the key.
    [b"EVAL", b"redis.call('GET', '{a}b') redis.pcall('nosuch') return redis.call('get', KEYS[1])", b"1", b"a"],
]


def without_time(shown: bytes) -> list[bytes]:
    """Return the commands that MONITOR has shown."""
    return [line.partition(b"] ")[2] for line in shown.split(b"\r\n") if line != b"+OK"]


@pytest.mark.stock("redis-server")
def test_monitor_shows_the_commands_of_others_as_redis_does(tmp_path: Path) -> None:
    world = World(1)
    monitor, ours = world.connect(), world.connect()
    assert monitor("MONITOR") == b"OK"
    ours("SET", "first", "1")
    line = monitor.receive()
    seconds, milliseconds = divmod(world.wall_ms, 1000)
    assert line == b'%d.%03d000 [0 127.0.0.1:50000] "SET" "first" "1"' % (seconds, milliseconds)
    with stock_server(tmp_path) as path, StockConnection(path) as their_monitor, StockConnection(path) as theirs:
        their_monitor.ask("MONITOR")
        for words in COMMANDS:
            theirs.ask(words)
            ours(*words)
        # Two commands are refused, CONFIG is for administrators, and the script calls two commands.
        expected = their_monitor.replies(len(COMMANDS) - 3 + 2)
    assert without_time(monitor.take()) == without_time(expected)


SCRIPTS: list[str | Command] = [
    *([b"EVAL", b"return redis.call('GET', '%b')" % key, b"0"] for key in (b"a", b"b", b"c")),
    [b"EVAL_RO", b"return {redis.call('GET', KEYS[1]), {}}", b"1", b"a"],
    [b"EVAL", b"redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', 'x') return 1", b"1", b"a"],
    [b"EVAL", b"redis.call('SET', 'b', 1) return redis.pcall('LPUSH', 'b', 1)", b"0"],
    [b"EVAL", b"return redis.call('PING')", b"0"],
    [b"EVAL", b"return 1", b"1", b"a"],
    "GET a",
]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("database", "user"), [(0, "default"), (1, "limited"), (2, "default")])
def test_the_calls_of_a_script_are_shown_on_the_node_of_its_client(stock_newer: Path, database: int, user: str) -> None:
    world = World(3, db2_consistency="linearizable")
    monitors = [world.connect(index) for index in range(3)]
    opening = ["ACL SETUSER limited on nopass ~* &* +@all -keys", f"AUTH {user} x", f"SELECT {database}", "FLUSHDB"]
    for index, monitor in enumerate(monitors):
        ours = world.connect(index)
        with StockConnection(stock_newer) as their_monitor, StockConnection(stock_newer) as theirs:
            for line in opening:
                assert ours.ask(line) == theirs.ask(line) == b"+OK\r\n"
            assert monitor.ask("MONITOR") == their_monitor.ask("MONITOR")
            for each in monitors:
                each.take()
            for words in SCRIPTS:
                assert ours.ask(words) == theirs.ask(words)
            expected = their_monitor.replies(len(SCRIPTS) + 9)
        assert without_time(monitor.take()) == without_time(expected)
        assert [each.take() for each in monitors] == [b""] * 3


def test_the_calls_of_a_script_that_fails_or_is_part_of_a_transaction_are_shown() -> None:
    world = World(3)
    index = (world.leader_of(b"k") + 1) % 3
    monitor, client = world.connect(index), world.connect(index)
    monitor("MONITOR")
    assert "broken" in str(client("EVAL", "redis.call('INCR', KEYS[1]) error('broken')", 1, "k"))
    client.ask("MULTI", [b"EVAL", b"return redis.call('DECR', KEYS[1])", b"1", b"k"], "GET k")
    assert client("EXEC") == [0, b"0"]
    calls = [line.partition(b"] ")[2] for line in monitor.take().split(b"\r\n") if b" lua] " in line]
    assert calls == [b'"INCR" "k"', b'"DECR" "k"']


@pytest.mark.parametrize("is_old_format", [False, True])
def test_otherwise_the_calls_of_a_script_are_shown_on_its_leader(monkeypatch, *, is_old_format: bool) -> None:
    """The client's node has no monitor, or the leader may be of a release that cannot return them."""
    monkeypatch.setattr(formats, "MONITORED", formats.Feature(formats.NEWEST + is_old_format, "", ""))
    world = World(3)
    leader = world.leader_of(b"k")
    monitor, client = world.connect(leader), world.connect((leader + 1) % 3)
    monitor("MONITOR")
    if is_old_format:
        world.connect(client.index)("MONITOR")
    assert client("EVAL", "return redis.call('INCR', KEYS[1])", 1, "k") == 1
    assert without_time(monitor.take()) == [b'"INCR" "k"', b""]


def test_monitoring_ends_with_reset_or_the_connection() -> None:
    world = World(1)
    monitor, gone, other = world.connect(), world.connect(), world.connect()
    assert [monitor("MONITOR"), gone("MONITOR")] == [b"OK", b"OK"]
    node = world.processes[0].node
    assert len(node.context.monitors) == 2
    other("CLIENT", "KILL", "ID", gone.client_id)
    assert len(node.context.monitors) == 1
    assert monitor("RESET") == b"RESET"
    other("SET", "k", "v")
    assert monitor.take() == b""
    assert node.context.monitors == []


def test_a_script_with_many_calls_is_not_shown_completely() -> None:
    """Its lines wait until it has ended. They once took 25 MB for each second of a script that ran in a thread."""
    world = World(1)
    monitor, other = world.connect(), world.connect()
    monitor("MONITOR")
    other("EVAL", "local word = string.rep('x', 10000) for n = 1, 1000 do redis.call('ECHO', word .. n) end", "0")
    shown = without_time(monitor.take())
    assert shown[1].endswith(b'x1"')
    assert shown[-2:] == [b'"... (further calls are not shown)"', b""]
    assert 900_000 < sum(map(len, shown)) < 1_100_000


def is_answered(world: World, client: Connection) -> bool:
    world.settle()
    return bool(client.output)


def test_a_pause_of_writes_holds_them_back_until_it_ends() -> None:
    world = World(1)
    one, two, three = world.connect(), world.connect(), world.connect()
    three("MULTI")
    three("SET", "k", "by three")
    assert one("CLIENT", "PAUSE", "5000", "write") == b"OK"
    publisher = world.connect()
    for client, words in (
        (one, ["SET", "k", "by one"]),
        (two, ["RPUSH", "l", "a"]),
        (three, ["EXEC"]),
        (publisher, ["PUBLISH", "news", "x"]),
    ):
        client.begin(*words)
        assert not is_answered(world, client)
    assert world.connect()("GET", "k") is None
    started = world.now
    assert [one.receive(), two.receive(), three.receive()] == [b"OK", 1, [b"OK"]]
    assert 4.9 < world.now - started < 5.1
    assert one("CLIENT", "PAUSE", "5000", "WRITE") == b"OK"
    one.begin("SET", "k", "again")
    assert not is_answered(world, one)
    assert two("CLIENT", "UNPAUSE") == b"OK"
    assert is_answered(world, one)


@pytest.mark.slow
def test_debug_sleep_lets_the_clients_of_one_node_wait() -> None:
    world = World(3, enable_debug_command="local")
    sleeper, waiting, elsewhere = world.connect(0), world.connect(0), world.connect(1)
    sleeper.begin("DEBUG", "SLEEP", "4")
    world.settle()
    started = world.now
    waiting.begin("PING")
    for number in range(20):
        # The node still leads and stores keys.
        assert elsewhere("INCR", f"k{number}") == 1
    assert world.now - started < 1
    assert not is_answered(world, waiting)
    assert [sleeper.receive(), waiting.receive()] == [b"OK", b"PONG"]
    assert world.now - started > 3.9


def test_debug_is_off_unless_it_is_allowed() -> None:
    assert str(World(1).connect()("DEBUG", "SLEEP", "0")).startswith("ERR DEBUG command not allowed.")
    client = World(1, enable_debug_command="yes").connect()
    client("SET", "k", "12")
    assert (
        client("DEBUG", "OBJECT", "k")
        == b"Value at:0x0 refcount:1 encoding:int serializedlength:3 lru:0 lru_seconds_idle:0"
    )
    assert str(client("DEBUG", "OBJECT", "none")) == "ERR no such key"
    assert client("DEBUG", "SET-ACTIVE-EXPIRE", "0") == b"OK"
    assert (
        str(client("DEBUG", "SEGFAULT"))
        == "ERR unknown subcommand or wrong number of arguments for 'SEGFAULT'. Try DEBUG HELP."
    )


def test_waitaof_counts_copies_on_disks() -> None:
    world = World(3)
    client = world.connect()
    client("SET", "k", "v")
    assert client("WAITAOF", "1", "2", "0") == [1, 2]
    assert client("EVAL", "return redis.call('WAITAOF', 0, 1, 0)", "0") == [0, 0]
    assert "timeout is negative" in str(client("EVAL", "return redis.call('WAITAOF', 0, 1, -1)", "0"))
    world.crash(2)
    client("SET", "k", "w")
    assert client("WAITAOF", "1", "2", "500") == [1, 1]
    assert str(client("WAITAOF", "2", "0", "0")) == "ERR value is out of range, value must between 0 and 1"
