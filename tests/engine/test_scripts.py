"""Scripts on several nodes: they are isolated and atomic, and every node knows them."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from respkv.commands.scripting.scripts import eval_
from respkv.engine.plans import script
from respkv.engine.plans.script_thread import THREADS_MAX
from respkv.resp.writer import NULL_2
from respkv.scripting.interpreter import sha1_of
from tests.support.harness import World, split_replies
from tests.support.replies import decoded
from tests.support.script import ask, play
from tests.support.slow_scripts import ENDLESS, with_slow_scripts
from tests.support.stock import StockConnection, stock_server

COUNT = b"local n = tonumber(redis.call('GET', KEYS[1]) or 0) redis.call('SET', KEYS[1], n + 1) return n + 1"
"""An increment that would lose others if anything ran between its two commands."""
MOVE = (
    b"redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) "
    b"return redis.call('MGET', KEYS[1], KEYS[2])"
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_no_increment_is_lost(seed: int) -> None:
    world = World(5, seed=seed)
    clients = [world.connect(index % 5) for index in range(10)]
    for number in range(20):
        for client in clients:
            client.post([b"EVAL", COUNT, b"1", b"n"] if number % 2 else [b"EVALSHA", sha1_of(COUNT), b"1", b"n"])
            world.run(world.rng.choice((0, 0.0003)))
        if not number:
            # Nobody knows the script yet.
            world.run(0.1)
            assert {client.take()[:9] for client in clients} == {b"-NOSCRIPT"}
            clients[0].ask([b"SCRIPT", b"LOAD", COUNT])
    world.run(1.0)
    replies = [number for client in clients for number in decoded(client.take())]
    assert sorted(replies) == list(range(1, 191))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_others_never_see_half_of_a_script_or_transaction(nodes: int) -> None:
    world = World(nodes)
    clients = [world.connect(index % nodes) for index in range(6)]
    clients[0].ask("MSET {t}1 100 {t}2 0")
    for _ in range(30):
        for number, client in enumerate(clients):
            if number % 2:
                client.post([b"EVAL", MOVE, b"2", b"{t}1", b"{t}2", b"3"])
            else:
                client.post("MULTI", "DECR {t}2", "INCR {t}1", "MGET {t}1 {t}2", "EXEC")
            world.run(world.rng.choice((0, 0.0003)))
    world.run(1.0)
    amounts = [
        reply[-1] if len(reply) == 3 else reply
        for client in clients
        for reply in decoded(client.take())
        if isinstance(reply, list)
    ]
    assert len(amounts) == 180
    assert {sum(map(int, pair)) for pair in amounts} == {100}


def leader_of(world: World, key: bytes) -> int:
    me = world.nodes[0].executor.leader_of(key)
    return next(index for index, node in enumerate(world.nodes) if node.me == me)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_script_takes_effect_as_a_whole_or_not_at_all_if_its_leader_dies(seed: int) -> None:
    world = World(5, seed=seed)
    leader = leader_of(world, b"{t}1")
    clients = [world.connect(index) for index in range(5) if index != leader]
    for _ in range(10):
        for client in clients:
            client.post([b"EVAL", MOVE, b"2", b"{t}1", b"{t}2", b"1"])
        world.run(0.0005 * seed)
    world.crash(leader)
    world.run(6.0)
    done = sum(reply.startswith(b"*") for client in clients for reply in split_replies(client.take()))
    ((first, second),) = ask(clients[0], "MGET {t}1 {t}2")
    assert int(first or 0) == -int(second or 0)
    assert done <= int(second or 0) <= 40


@pytest.mark.slow
def test_a_leader_gets_scripts_from_nodes_that_know_them() -> None:
    world = World(5)
    source = b"return {KEYS[1], redis.call('INCR', KEYS[1])}"
    # Only the node of the client and the leader know it after EVAL.
    first, others = world.connect(0), [world.connect(index) for index in range(1, 5)]
    first.ask([b"EVAL", source, b"1", b"a"])
    for client in others:
        for key in (b"b", b"c", b"d"):
            assert client.ask([b"EVALSHA", sha1_of(source), b"1", key]).startswith(b"*2\r\n$1\r\n%b" % key)


SCRIPTS = {
    "keys have the same hash tag": """
        0 EVAL "return 1" 2 a b -> -CROSSSLOT Keys in request don't hash to the same slot. ...{hash tag}...
        0 EVAL "return redis.call('get', 'b')" 1 a -> -CROSSSLOT ...{hash tag}...
        0 EVAL "redis.call('set', KEYS[1], 1) return redis.pcall('get', 'b').err" 1 a -> CROSSSLOT ...{hash tag}...
        0 GET a -> 1
    """,
    "commands on all keys are refused": """
        0 EVAL "return redis.call('keys', '*')" 0 \
            -> -ERR KEYS is not allowed from script, because it asks all nodes. Use SCAN first...
        0 EVAL "return redis.call('dbsize')" 0 -> -ERR DBSIZE is not allowed from script, because it asks all nodes...
        0 RPUSH {t}l 1 2 | EVAL "return redis.call('sort', KEYS[1], 'BY', 'w*')" 1 {t}l -> 2 -ERR BY and GET patterns...
        0 SCRIPT DEBUG YES | SCRIPT DEBUG NO | SCRIPT KILL | FUNCTION KILL \
            -> -ERR there is no debugger... OK -NOTBUSY... -NOTBUSY...
    """,
    "a script publishes once, even if it starts again": """
        0 SUBSCRIBE news -> ...
        1 EVAL "redis.call('get', '{a}b') redis.call('publish', 'news', 'x') return redis.call('incr', KEYS[1])" 1 a \
            -> 1
        1 EVAL "return redis.call('publish', 'news', 'y')" 0 -> 1
        1 MULTI | INCR a | PUBLISH news z | EXEC -> OK QUEUED QUEUED [2 1]
        1 EVAL "redis.call('publish', 'news', 'x') return redis.call('incr', 'a')" 0 -> 3
        1 EVAL_RO "return redis.call('publish', 'news', 'x')" 0 \
            -> -ERR Write commands are not allowed from read-only scripts...
    """,
    "a script that uses an undeclared key after a write writes once": """
        0 EVAL "redis.call('incr', KEYS[1]) redis.call('incr', '{a}b') return redis.call('mget', KEYS[1], '{a}b')" 1 a \
            -> [1 1]
        1 EVAL "redis.call('incr', KEYS[1]) redis.call('incr', '{a}b') return redis.call('mget', KEYS[1], '{a}b')" 1 a \
            -> [2 2]
    """,
    "a script may invent a new key each time it starts again": """
        0 EVAL "local n = redis.call('time') \
            return {redis.call('incr', KEYS[1]), redis.call('incr', '{a}' .. n[1] .. n[2])}" 1 a -> [1 1]
    """,
    "a script gives waiting clients what it has pushed": """
        0 EVAL "return redis.call('rpush', '{q}2', 'x')" 1 {q}1 -> 1
        1 BLPOP {q}2 1 -> [{q}2 x]
    """,
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("name", SCRIPTS)
def test_conversation(name: str, nodes: int) -> None:
    play(World(nodes), SCRIPTS[name])


LONG = b"""
    local sum = 0
    for _ = 1, 200 do sum = sum + redis.call('INCR', KEYS[1]) end
    redis.call('PUBLISH', 'news', sum)
    redis.call('DEL', KEYS[2])
    redis.call('RPUSH', KEYS[3], sum, unpack(ARGV))
    return sum
"""


class CountedKey(bytes):
    """A key that counts how often it is compared or looked up."""

    uses_count = 0

    def __eq__(self, other: object) -> bool:
        CountedKey.uses_count += 1
        return super().__eq__(other)

    def __hash__(self) -> int:
        CountedKey.uses_count += 1
        return super().__hash__()


@pytest.mark.slow
def test_scripts_do_not_look_at_all_keys_again_and_again() -> None:
    """A script with 8,000 keys took seconds, and so did a transaction with 6,000 scripts."""
    executor = World().nodes[0].executor
    keyspace = executor.keyspace
    keys: list[bytes] = [CountedKey(b"{k}%d" % number) for number in range(1000)]
    keyspace.asked = keys
    source = b"for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end"
    assert eval_(keyspace, [b"EVAL", source, b"1000", *keys]) == NULL_2
    executor.host.scripts.may_restart = False
    for key in keys[:]:
        assert eval_(keyspace, [b"EVAL", source, b"1", key]) == NULL_2
        assert eval_(keyspace, [b"EVAL", b"redis.call('GET', KEYS[1] .. 'x')", b"1", key]) == NULL_2
    assert CountedKey.uses_count < 30_000


INCREMENTS = b"for n = 1, 50 do redis.call('INCR', KEYS[1] .. n) end"
"""Uses 50 keys that it has not declared."""


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_script_finds_many_undeclared_keys_in_the_tables(nodes: int) -> None:
    """It started again for each of them. After ten times it ended with an error, and what it had written stayed."""
    world = World(nodes)
    client = world.connect()
    client.ask(*[f"SET {{k}}{number} {number}" for number in range(0, 51, 2)])
    for process in world.processes:
        process.flush_to_tables()
    assert client.ask([b"EVAL", INCREMENTS, b"1", b"{k}"]) == NULL_2
    values = decoded(client.ask(*[f"GET {{k}}{number}" for number in range(1, 51)]))
    assert values == [b"%d" % (1 if number % 2 else number + 1) for number in range(1, 51)]


def test_a_script_that_lacks_undeclared_keys_in_a_transaction_does_nothing() -> None:
    world = World()
    client = world.connect()
    client.ask("SET {k}50 5")
    world.processes[0].flush_to_tables()
    client.ask("SET {k}1 0")
    reply = client.ask("MULTI", [b"EVAL", INCREMENTS, b"1", b"{k}"], "EXEC", "GET {k}1")
    assert (
        b"ended because it uses the key '{k}2', which it has not declared and which is not in memory; nothing was done"
        in reply
    )
    assert reply.endswith(b"$1\r\n0\r\n")


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_long_script_runs_in_a_thread(nodes: int) -> None:
    world = with_slow_scripts(nodes)
    client, other, listener = world.connect(), world.connect(nodes - 1), world.connect()
    listener.ask("SUBSCRIBE news")
    client.ask("SET a 5", "SET {a}old 1", "RPUSH {a}list 0")
    world.thread_s = 0.3
    client.post([b"EVAL", LONG, b"3", b"a", b"{a}old", b"{a}list", b"x"], "GET {a}old")
    world.run(0.05)
    # Others see nothing of it until it has ended. What would change its keys waits.
    assert decoded(other.ask("GET a", "LRANGE b 0 -1")) == [b"5", []]
    other.post("INCR a")
    world.run(2.0)
    sum_ = sum(range(6, 206))
    assert decoded(client.take()) == [sum_, None]
    assert decoded(other.take()) == [206]
    assert decoded(other.ask("LRANGE {a}list 0 -1", "EXISTS {a}old")) == [[b"0", b"%d" % sum_, b"x"], 0]
    assert listener.take().count(b"%d" % sum_) == 1


def test_a_script_that_writes_without_end_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script, "WRITTEN_BYTES_MAX", 1 << 20)
    world = with_slow_scripts(1)
    client = world.connect()
    reply = client.ask(
        [b"EVAL", b"while true do redis.call('SET', KEYS[1], ARGV[1]) end", b"1", b"k", b"x" * 10000], "EXISTS k"
    )
    assert b"ended because it has written more than 1 MiB; nothing was done" in reply
    assert reply.endswith(b":0\r\n")


@pytest.mark.slow
def test_a_long_script_whose_key_expires_meanwhile_runs_again() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client = world.connect()
    client.ask("SET {a}lock x PX 500")
    client.post(
        [
            b"EVAL",
            b"for _ = 1, 200 do redis.call('GET', KEYS[1]) end return redis.call('INCR', KEYS[2])",
            b"2",
            b"{a}lock",
            b"{a}n",
        ]
    )
    world.run(20.0)
    assert decoded(client.take()) == [1]
    assert decoded(client.ask("GET {a}n", "EXISTS {a}lock")) == [b"1", 0]


@pytest.mark.slow_cases
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("kind", "other_kind"), [("SCRIPT", "FUNCTION"), ("FUNCTION", "SCRIPT")])
def test_others_get_busy_until_a_long_script_is_killed(nodes: int, kind: str, other_kind: str) -> None:
    world = with_slow_scripts(nodes)
    world.thread_s = 10.0
    client, other = world.connect(), world.connect(nodes - 1)
    client.ask("SET a 1")
    client.ask([b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', %b)" % ENDLESS])
    client.post([b"EVAL", b"(%b)(KEYS)" % ENDLESS, b"1", b"a"] if kind == "SCRIPT" else "FCALL f 1 a")
    world.run(0.2)
    other.post("INCR a")
    world.run(0.2)
    assert other.take() == b""
    world.run(0.2)
    busy = f"-BUSY Redis is busy running a script. You can only call {kind} KILL or SHUTDOWN NOSAVE.\r\n".encode()
    assert other.take() == busy
    assert other.ask("INCR a", "GET a", "INCR b") == busy + b"$1\r\n1\r\n:1\r\n"
    world.run(3.0)
    assert other.ask("INCR a") == busy
    expected = [b"FCALL", b"f", b"1", b"a"] if kind == "FUNCTION" else None
    assert all((world.connect(node)("FUNCTION", "STATS")[1] or [None] * 4)[3] == expected for node in range(nodes))
    killed = b"+OK\r\n-NOTBUSY No scripts in execution right now.\r\n"
    assert other.ask(f"{other_kind} KILL", f"{kind} KILL", f"{kind} KILL") == busy + killed
    assert client.replies(1) == b"-ERR Script killed by user with SCRIPT KILL...\r\n"
    assert other.ask("INCR a") == b":2\r\n"
    world.run(10.0)
    assert not any(node.scripts.running for node in world.nodes)


@pytest.mark.slow
def test_a_node_that_stops_names_that_as_the_cause_of_a_scripts_end() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 10.0
    client = world.connect()
    client.post([b"EVAL", b"(%b)(KEYS)" % ENDLESS, b"1", b"a"])
    world.run(1.0)
    world.connect().post("SHUTDOWN")
    world.run(1.0)
    assert client.take() == b"-ERR the script was ended because its node is stopping; nothing was done\r\n"


@pytest.mark.slow
def test_long_scripts_with_the_same_first_key_run_one_after_the_other() -> None:
    """They shared one reservation, and undid each other until some of them gave up."""
    world = with_slow_scripts(3)
    world.thread_s = 0.02
    clients = [world.connect(number % 3) for number in range(24)]
    source = b"""
        for _ = 1, 200 do redis.call('GET', KEYS[1]) end
        for n = 1, 3 do redis.call('INCR', KEYS[1] .. n) end
        return redis.call('INCR', KEYS[1])
    """
    for client in clients:
        client.post([b"EVAL", source, b"1", b"{k}"])
    assert {reply for client in clients for reply in decoded(client.replies(1))} == {*range(1, 25)}


@pytest.mark.slow
def test_a_long_script_without_keys_disturbs_nobody() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 5.0
    client = world.connect()
    client.post([b"EVAL", b"for _ = 1, 200 do redis.call('PING') end return redis.call('INCR', 'n')", b"0"])
    world.run(1.0)
    assert world.connect().ask("INCR n") == b":1\r\n"
    world.run(20.0)
    assert client.take() == b":2\r\n"


@pytest.mark.slow
def test_a_long_script_starts_again_if_a_plain_write_has_changed_its_key() -> None:
    world = with_slow_scripts(3)
    world.thread_s = 1.0
    client = world.connect()
    client.post(
        [b"EVAL", b"for _ = 1, 200 do redis.call('INCR', KEYS[1]) end return redis.call('GET', KEYS[1])", b"1", b"n"]
    )
    world.run(0.5)
    assert world.connect(1).ask("SET n 1000") == b"+OK\r\n"
    assert decoded(client.replies(1)) == [b"1200"]


def test_a_long_script_may_invent_a_new_key_each_time_it_runs() -> None:
    """It ran ten times, and ended with an error."""
    client = with_slow_scripts(3).connect()
    source = (
        b"for _ = 1, 200 do redis.call('GET', KEYS[1]) end return redis.call('INCR', "
        b"KEYS[1] .. table.concat(redis.call('TIME')))"
    )
    assert client.ask([b"EVAL", source, b"1", b"{k}"]) == b":1\r\n"


def test_a_long_script_ends_its_transaction() -> None:
    client = with_slow_scripts(1).connect()
    source = b"redis.call('SET', KEYS[1], 1) while true do pcall(redis.call, 'GET', KEYS[1]) end"
    reply = client.ask("SET a 0", "MULTI", "INCR a", [b"EVAL", source, b"1", b"a"], "INCR a", "EXEC")
    assert b"-EXECABORT Transaction discarded because of: the script was ended because it took longer than 500" in reply
    assert client("GET", "a") == b"0"


def test_no_command_overtakes_a_long_script() -> None:
    """It was sent to the leader at once, which the script had left."""
    client = with_slow_scripts(3).connect()
    source = (
        b"redis.call('GET', '{o}other') for _ = 1, 200 do redis.call('GET', KEYS[1]) "
        b"end redis.call('SET', KEYS[1], 100)"
    )
    client.post([b"EVAL", source, b"1", b"{o}k"], "INCR {o}k")
    assert decoded(client.replies(2)) == [None, 101]


@pytest.mark.slow
def test_a_script_on_a_large_collection_has_more_time_at_its_leader() -> None:
    """Copying the collection may take longer than the script."""
    world = with_slow_scripts(3)
    world.thread_s = 100.0
    client = world.connect()
    client.ask([b"RPUSH", b"l", *[b"x"] * 3000])
    source = b"for _ = 1, 200 do redis.call('RPUSH', KEYS[1], 'y') end return redis.call('LLEN', KEYS[1])"
    client.post([b"EVAL", source, b"1", b"l"])
    world.run(1.0)
    assert client.take() == b":3200\r\n"


@pytest.mark.slow
def test_a_long_script_may_fill_a_collection() -> None:
    """It was ended, because the collection had become large."""
    client = with_slow_scripts(3).connect()
    source = (
        b"local t = {} for i = 1, 100 do t[i] = i end for _ = 1, 200 do redis.call('RPUSH', KEYS[1], unpack(t)) end"
    )
    client.post([b"EVAL", source, b"1", b"l"], "LLEN l")
    assert decoded(client.replies(2)) == [None, 20000]


def test_a_refused_long_script_without_declared_keys_leaves_its_key_free() -> None:
    world = with_slow_scripts(1)
    world.thread_s = 100.0
    for number in range(THREADS_MAX):
        world.connect().post([b"EVAL", b"while true do redis.call('GET', KEYS[1]) end", b"1", b"k%d" % number])
    world.run(1.0)
    assert (
        world.connect()
        .ask([b"EVAL", b"redis.call('GET', 'k') while true do redis.call('PING') end", b"0"])
        .startswith(b"-BUSY")
    )
    assert world.connect().ask("INCR k") == b":1\r\n"


def test_scripts_that_run_at_once_publish_at_once() -> None:
    world = World(1)
    listener = world.connect()
    listener.ask("SUBSCRIBE news")
    assert world.connect().ask([b"EVAL", b"return redis.call('PUBLISH', 'news', 'hello')", b"1", b"k"]) == b":1\r\n"
    assert b"hello" in listener.take()


@pytest.mark.slow
def test_long_scripts_share_no_turn() -> None:
    """Otherwise many of them would silence a node for seconds."""
    world = World(1)
    ticks = iter(range(10**9))
    node = world.nodes[0]
    node.scripts.clock = lambda: next(ticks) / 1000
    client = world.connect()
    source = b"for _ = 1, 40 do redis.call('INCR', KEYS[1]) end return redis.call('GET', KEYS[1])"
    before = node.context.turn.number
    client.post(*[[b"EVAL", source, b"1", b"a"]] * 10, *[[b"EVAL", b"return 0", b"0"]] * 2, "GET a")
    world.settle()
    assert decoded(client.take()) == [*[b"%d" % (40 * number) for number in range(1, 11)], 0, 0, b"400"]
    assert node.context.turn.number - before >= 5


def test_a_library_that_is_loaded_again_outlasts_other_scripts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its text was still among the older ones, and was forgotten with them."""
    monkeypatch.setattr("respkv.leader.script_cache.TEXTS_MAX", 4)
    client = World(1).connect()
    load = [b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', function() return 7 end)"]
    others = [[b"EVAL", b"return %d" % number, b"0"] for number in range(8)]
    for command in (load, [b"FUNCTION", b"DELETE", b"lib"], *others[:4], load, *others[4:]):
        assert not client.ask(command).startswith(b"-")
    assert client.ask("FCALL f 0") == b":7\r\n"


@pytest.mark.slow
def test_clients_can_change_a_library_on_each_node_once() -> None:
    """Clients for Redis Cluster do so."""
    world = World(3)
    clients = [world.connect(index) for index in range(3)]
    load = [b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', function() end)"]
    assert {client.ask(load) for client in clients} == {b"$3\r\nlib\r\n"}
    assert {client.ask(load) for client in clients} == {b"-ERR Library 'lib' already exists\r\n"}
    assert {client.ask("FUNCTION DELETE lib") for client in clients} == {b"+OK\r\n"}
    assert {client.ask("FUNCTION DELETE lib") for client in clients} == {b"-ERR Library not found\r\n"}


@pytest.mark.stock("redis-server")
def test_a_transaction_gets_the_text_of_its_functions_first() -> None:
    world = World(3)
    leader = leader_of(world, b"a")
    client = world.connect((leader + 1) % 3)
    client.ask(
        [
            b"FUNCTION",
            b"LOAD",
            b"#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)",
        ]
    )
    # As if the text had not arrived there yet.
    scripts = world.processes[leader].node.scripts
    scripts.texts._recent.clear()
    scripts.texts._older.clear()
    scripts._loaded = None
    assert decoded(client.ask("MULTI", "INCR a", "FCALL f 1 a", "EXEC"))[-1] == [1, 2]


@pytest.mark.slow
def test_functions_can_be_copied_from_and_to_redis(tmp_path: Path) -> None:
    texts = [
        b"#!lua name=%b\nredis.register_function('%b', function() return '%b' end)" % (name, name, name * 100)
        for name in (b"a", b"b")
    ]
    ours = World(3).connect()
    with stock_server(tmp_path) as path, StockConnection(path) as theirs:
        theirs.ask([b"FUNCTION", b"LOAD", texts[0]])
        ours.ask([b"FUNCTION", b"LOAD", texts[1]])
        for source, target in ((theirs, ours), (ours, theirs)):
            (payload,) = decoded(source.ask("FUNCTION DUMP"))
            assert target.ask([b"FUNCTION", b"RESTORE", payload, b"REPLACE"]) == b"+OK\r\n"
            assert decoded(target.ask("FCALL a 0", "FCALL b 0")) == [b"a" * 100, b"b" * 100]


def test_remembered_sha1s_are_bounded_and_do_not_outlast_a_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("respkv.leader.script_cache.HASHED_MAX", 3)
    client = World(1).connect()
    for number in (0, 1, 0, 2, 3, 4, 0, 4):
        assert client.ask([b"EVAL", b"return %d" % number, b"0"]) == b":%d\r\n" % number
        assert len(client.process.node.scripts._sha1s) <= 3
    exists = "SCRIPT EXISTS " + hashlib.sha1(b"return 4").hexdigest()
    assert client.ask("SCRIPT FLUSH", exists) == b"+OK\r\n*1\r\n:0\r\n"
    assert client.ask([b"EVAL", b"return 4", b"0"], exists) == b":4\r\n*1\r\n:1\r\n"
