"""No refusal of the server's own comes between two writes of a script or of an isolated transaction."""

from __future__ import annotations

import pytest

from respkv import formats
from tests.support.harness import World
from tests.support.slow_scripts import with_slow_scripts

RUN_ALL = b"""
    local function run_all(keys, args)
        for _ = 1, args[1] do redis.call('PING') end
        for index = 3, #args do
            local words = {}
            for word in args[index]:gmatch('%S+') do words[#words + 1] = word end
            redis[args[2]](unpack(words))
        end
        return 'done'
    end
"""
EVAL = ["EVAL", RUN_ALL + b"return run_all(KEYS, ARGV)"]
KEYS = [3, "{k}jobs", "{k}large", "{k}other"]
WAYS = ["script", "pcall", "function", "long script", "transaction", "script in a transaction"]


def run(client, way: str, lines: list[str]) -> str:
    """Run commands as one step, and return the reply as text."""
    if way == "transaction":
        client("MULTI")
        for line in lines:
            client(*line.split())
        return str(client("EXEC"))
    if way == "script in a transaction":
        first, *middle, last = lines
        for words in (["MULTI"], first.split(), [*EVAL, *KEYS, 0, "pcall", *middle], last.split()):
            client(*words)
        return str(client("EXEC"))
    if way == "function":
        client("FUNCTION", "LOAD", "REPLACE", b"#!lua name=all\n%b redis.register_function('all', run_all)" % RUN_ALL)
        return str(client("FCALL", "all", *KEYS, 0, "call", *lines))
    return str(client(*EVAL, *KEYS, 600 if way == "long script" else 0, "call" if way == "script" else "pcall", *lines))


def with_jobs(world: World):
    client = world.connect()
    client("RPUSH", "{k}jobs", "a", "b")
    client("RPUSH", "{k}large", *range(300))
    return client


def fill_memory(world: World) -> None:
    for node in world.nodes:
        node.store.elements.limit_large = lambda _: None
        node.store.elements.is_full = True


def state(client) -> list[object]:
    return [client("LRANGE", "{k}jobs", 0, -1), client("LLEN", "{k}large"), client("GET", "{k}other")]


UNTOUCHED = [[b"a", b"b"], 300, None]


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.sources
def test_full_memory_refuses_all_or_nothing_and_lets_clients_free_it(way):
    world = with_slow_scripts(1)
    client = with_jobs(world)
    fill_memory(world)
    assert run(client, way, ["RPOP {k}jobs", "RPUSH {k}large b", "INCR {k}other"]).startswith("OOM")
    assert state(client) == UNTOUCHED
    assert "OOM" not in run(client, way, ["LLEN {k}large", "RPOP {k}large", "INCR {k}other"])
    assert state(client) == [[b"a", b"b"], 299, b"1"]


@pytest.mark.parametrize("pings_count", [0, 600], ids=["short", "long"])
@pytest.mark.sources
def test_a_worker_with_the_flag_allow_oom_goes_on_while_memory_is_full(pings_count):
    world = with_slow_scripts(1)
    client = with_jobs(world)
    fill_memory(world)
    arguments = [*KEYS, pings_count, "call", "RPOP {k}jobs", "RPUSH {k}large b"]
    assert client("EVAL", b"#!lua flags=allow-oom\n" + EVAL[1], *arguments) == b"done"
    assert "OOM" in str(client(*EVAL, *arguments))
    assert state(client) == [[b"a"], 301, None]


@pytest.mark.sources
def test_full_memory_refuses_all_plain_writes_of_a_transaction():
    world = World(1)
    client = with_jobs(world)
    fill_memory(world)
    assert run(client, "transaction", ["SET {k}other 1", "SET {k}large 2"]).startswith("OOM")
    assert state(client) == UNTOUCHED


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("SETRANGE {k}other 1048576 x", "proto-max-bulk-len"),
        ("SETBIT {k}other 8388608 1", "bit offset"),
        ("SRANDMEMBER {k}set -100000000", "may be repeated"),
    ],
)
def test_a_limit_undoes_what_was_written_before(way, line, reason):
    client = with_jobs(with_slow_scripts(1, proto_max_bulk_len="1mb"))
    client("SADD", "{k}set", "a")
    reply = run(client, way, ["RPOP {k}jobs", line, "RPUSH {k}large b"])
    assert reason in reply
    assert reply.startswith("EXECABORT") or reply.endswith("; nothing was done")
    assert state(client) == UNTOUCHED


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", WAYS)
def test_a_format_that_is_not_in_use_undoes_what_was_written_before(way, monkeypatch):
    world = with_slow_scripts(1)
    client, upgrades = world.connect(), type(world.nodes[0].upgrades)
    client("RPUSH", "{k}jobs", "a", "b")
    monkeypatch.setattr(upgrades, "in_use", formats.REGIONS.format)
    monkeypatch.setattr(upgrades, "obstacle", lambda *_: "a node is behind")
    reply = run(client, way, ["RPOP {k}jobs", "HSETEX {k}large EX 100 FIELDS 1 b 1", "INCR {k}other"])
    assert "needs format" in reply
    assert state(client) == [[b"a", b"b"], 0, None]


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("line", ["INCR {k}large", "SETRANGE {k}other 536870912 x"])
def test_an_error_that_redis_has_too_leaves_the_other_writes(way, line):
    client = with_jobs(with_slow_scripts(1))
    run(client, way, ["RPOP {k}jobs", line, "INCR {k}other"])
    assert state(client) == [[b"a"], 300, None if way in {"script", "function"} else b"1"]


@pytest.mark.sources
def test_a_script_catches_a_refusal_until_it_has_written():
    world = World(1)
    client = with_jobs(world)
    fill_memory(world)
    assert run(client, "pcall", ["RPUSH {k}large b", "RPOP {k}jobs"]) == "b'done'"
    assert state(client) == [[b"a"], 300, None]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("step", "reason"),
    [
        ("redis.call('GET', 'elsewhere')", "CROSSSLOT"),
        ("redis.pcall('DBSIZE')", "not allowed from script"),
        ("redis.call('SELECT', 2)", "cannot select another database"),
        ("redis.pcall('LOLWUT')", "Unknown Redis command"),
        ("redis.call('pfselftest')", "Unknown Redis command"),
        ("redis.call('CLUSTER', 'SYNCSLOTS')", "Unknown Redis command"),
        ("redis.call('TS.ADD', KEYS[1], '*', 1)", "Unknown Redis command called from script: respkv has no time"),
        ("string.rep('x', 200 * 2^20)", "not enough memory"),
    ],
)
def test_a_script_that_needs_what_only_redis_can_give_is_undone(step, reason):
    client = with_jobs(World(1))
    assert reason in str(client("EVAL", f"redis.call('RPOP', KEYS[1]) {step}", 1, "{k}jobs"))
    assert state(client) == UNTOUCHED


@pytest.mark.parametrize("step", ["redis.call('LOLWAT')", "redis.call('MEMORY', 'GET')"])
def test_a_command_that_redis_lacks_too_leaves_the_writes_of_a_script(step):
    client = with_jobs(World(1))
    assert "Unknown Redis command" in str(client("EVAL", f"redis.call('RPOP', KEYS[1]) {step}", 1, "{k}jobs"))
    assert state(client) == [[b"a"], 300, None]


def test_a_script_does_not_escape_the_limit_of_its_database_by_taking_long():
    world = with_slow_scripts(1, db0_maxmemory="1kb")
    client = with_jobs(world)
    assert world.run_until(lambda: "OOM" in str(client("SET", "probe", 1)))
    assert "OOM" in str(client(*EVAL, *KEYS, 600, "call", "INCR {k}other"))
    assert client(*EVAL, *KEYS, 600, "call", "RPOP {k}jobs", "RPUSH {k}large b") == b"done"
    assert state(client) == [[b"a"], 301, None]


@pytest.mark.slow
@pytest.mark.sources
def test_a_long_script_trims_a_large_stream_while_memory_is_full():
    world = with_slow_scripts(1)
    client = world.connect()
    for number in range(1, 301):
        client("XADD", "{k}large", number, "f", "v")
    fill_memory(world)
    assert run(client, "long script", ["XDEL {k}large 7", "XTRIM {k}large MAXLEN 280"]) == "b'done'"
    assert client("XLEN", "{k}large") == 280
