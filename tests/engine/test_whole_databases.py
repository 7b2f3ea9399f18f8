"""Scripts, transactions and SORT on any keys of a single-leader database."""

import pytest

from respkv.databases import PREFIX_START, prefix_for
from respkv.engine.plans import script_thread
from respkv.leader import key_names
from tests.support.harness import World
from tests.support.slow_scripts import with_slow_scripts

PREFIX = prefix_for(1, is_distributed=True)
DELETE_LISTED = (
    "local n = 0 for _, key in ipairs(redis.call('keys', ARGV[1])) do n = n + redis.call('del', key) end return n"
)
DELETE_SCANNED = """
local n, cursor = 0, '0'
repeat
    local found = redis.call('scan', cursor, 'match', ARGV[1], 'type', 'string')
    cursor = found[1]
    for _, key in ipairs(found[2]) do n = n + redis.call('del', key) end
until cursor == '0'
return n
"""


def connect(world, database=1, index=0):
    client = world.connect(index)
    assert client("SELECT", database) == b"OK"
    return client


def fill(client, count=150):
    assert client("MSET", "other", 1, *[word for number in range(count) for word in (f"c:{number}", number)]) == b"OK"


def execute(client, *lines):
    for words in (["MULTI"], *lines):
        client(*words)
    return client("EXEC")


def call(client, *words):
    return client("EVAL", "return redis.call(unpack(ARGV))", 0, *words)


def on_disk():
    world = World(3, maxmemory="1gb")
    for database in (1, 2):
        fill(connect(world, database))
    for process in world.processes:
        process.flush_to_tables()
    assert not any(node.store.residency.resident for node in world.nodes)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("declared", [[], ["other"]])
@pytest.mark.parametrize("script", [DELETE_LISTED, DELETE_SCANNED], ids=["keys", "scan"])
@pytest.mark.parametrize("state", ["usual", "slow", "large", "on disk"])
def test_a_script_deletes_keys_by_pattern(monkeypatch, state, script, declared):
    world = on_disk() if state == "on disk" else with_slow_scripts(3) if state == "slow" else World(3)
    if state == "large":
        monkeypatch.setattr(key_names, "LISTED_MAX", 10)
    client, neighbour = connect(world), connect(world, 2)
    if state != "on disk":
        fill(client)
        fill(neighbour)
    assert client("EVAL", script, len(declared), *declared, "c:*") == 150
    assert (client("KEYS", "*"), neighbour("DBSIZE")) == ([b"other"], 151)


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_cold", [False, True])
def test_a_script_lists_its_own_changes_and_flushes_only_its_database(is_cold):
    world = on_disk() if is_cold else World(3)
    client, neighbour = connect(world), connect(world, 2)
    if not is_cold:
        fill(client)
        fill(neighbour)
    script = """
    local before = redis.call('dbsize')
    redis.call('flushdb')
    local none = redis.call('randomkey')
    redis.call('sadd', 'new', 'a')
    return {before, none, redis.call('dbsize'), redis.call('keys', '*'), redis.call('randomkey')}
    """
    assert client("EVAL", script, 0) == [151, None, 1, [b"new"], b"new"]
    assert (client("KEYS", "*"), neighbour("DBSIZE")) == ([b"new"], 151)


@pytest.mark.slow
def test_scripts_and_clients_can_continue_the_scans_of_each_other():
    client = connect(World(3))
    fill(client, 1000)
    cursor, found, turns = b"0", [], 0
    while cursor != b"0" or not turns:
        cursor, keys = call(client, "SCAN", cursor) if turns % 2 else client("SCAN", cursor, "COUNT", 2)
        found, turns = found + keys, turns + 1
    assert sorted(found) == sorted(client("KEYS", "*"))


def test_a_leader_that_is_behind_does_not_list_its_own_copy(monkeypatch):
    world = World(3)
    client, leader = connect(world), world.nodes[world.leader_of(PREFIX)]
    fill(client, 3)
    world.run(0.1)
    leader.store.forget(leader.store.partition(PREFIX + b"c:1"), PREFIX + b"c:1", by_all=True)
    monkeypatch.setattr(leader.context.live, "behind", lambda: frozenset([leader.context.me]))
    assert call(client, "KEYS", "c:1") == [b"c:1"]


@pytest.mark.slow
def test_the_distributed_database_names_the_remedy():
    client = World(3).connect()
    for words in (["KEYS", "*"], ["SCAN", 0], ["DBSIZE"], ["RANDOMKEY"], ["FLUSHDB"], ["SORT", "a", "BY", "w*"]):
        assert "database from 1 on" in str(call(client, *words))
    error = str(client("EVAL", "return 1", 2, "a", "b"))
    assert error.startswith("CROSSSLOT Keys in request don't hash to the same slot.")
    assert "{hash tag}" in error
    assert "database from 1 on" in error


def test_scripts_with_the_flag_no_cluster_run_only_in_a_single_leader_database():
    world, script = World(3), "#!lua flags=no-cluster\nreturn 7"
    for keys in ([0], [1, "k"]):
        assert connect(world)("EVAL", script, *keys) == 7
        assert "no-cluster" in str(world.connect()("EVAL", script, *keys))


@pytest.mark.slow
def test_a_transaction_lists_keys_in_memory_and_on_disk():
    lines = [["SET", "new", 1], ["KEYS", "n*"], ["DBSIZE"]]
    assert execute(connect(World(3)), *lines) == [b"OK", [b"new"], 1]
    client = connect(on_disk())
    assert execute(client, *lines) == [b"OK", [b"new"], 152]
    error = execute(client, ["EVAL", DELETE_LISTED, 0, "*"])
    assert "not in memory (maxmemory); nothing was done" in str(error)


@pytest.mark.slow
def test_a_transaction_starts_again_for_the_undeclared_keys_of_its_scripts():
    client = connect(on_disk())
    scripts = [["EVAL", "return redis.call('incr', ARGV[1])", 0, f"c:{number}"] for number in range(50)]
    assert execute(client, ["INCR", "other"], ["RPUSH", "list", "a"], *scripts) == [2, 1, *range(1, 51)]
    assert client("MGET", "other", "c:49") == [b"2", b"50"]


SUM_OF_KEYS = """
local sum = 0
for i = 0, 119 do sum = sum + redis.call('get', 'c:' .. i) end
return redis.call('incrby', 'other', sum)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_cold", [False, True], ids=["slow", "on disk"])
def test_a_script_in_a_thread_finds_its_undeclared_keys_one_by_one(is_cold):
    """Each run fails at the first key that has no copy yet, because it adds nil."""
    client = connect(on_disk() if is_cold else with_slow_scripts(3))
    if not is_cold:
        fill(client)
    assert client("EVAL", SUM_OF_KEYS, 0) == 7141
    assert client("GET", "other") == b"7141"


@pytest.mark.slow
def test_the_search_for_undeclared_keys_has_a_limit(monkeypatch):
    monkeypatch.setattr(script_thread, "SEARCHES_MAX", 20)
    client = connect(on_disk())
    assert "it used further keys" in str(client("EVAL", SUM_OF_KEYS, 0))
    assert client("GET", "other") == b"1"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["alone", "script", "transaction"])
def test_sort_reads_further_keys_of_its_database_from_disk(way):
    client = connect(on_disk())
    client("RPUSH", "list", 30, 4, 100)
    words = ["SORT", "list", "BY", "c:*", "GET", "c:*", "DESC"]
    reply = client(*words) if way == "alone" else call(client, *words) if way == "script" else execute(client, words)[0]
    assert reply == [b"100", b"30", b"4"]


@pytest.mark.slow
def test_patterns_and_shard_channels_lead_to_no_other_database():
    world = World(3)
    connect(world)("SET", "secret", "one")
    client = world.connect()
    client("RPUSH", "list", "secret")
    assert client("SORT", "list", "BY", "nosort", "GET", PREFIX + b"*") == [None]
    script = "redis.call('spublish', ARGV[1], 'm') return redis.pcall('get', 'secret')"
    assert client("EVAL", script, 0, PREFIX_START + b"\x01channel") != b"one"


@pytest.mark.slow
def test_a_function_in_a_thread_keeps_its_database_and_shows_the_names_of_its_keys():
    world = with_slow_scripts(3)
    world.thread_s = 2.0
    client, other, neighbour = connect(world), connect(world, 1, 1), connect(world, 2)
    body = "for i = 1, 200 do redis.call('incr', keys[1]) end redis.call('set', 'undeclared', keys[1]) return keys"
    client("FUNCTION", "LOAD", f"#!lua name=slow\nredis.register_function('slow', function(keys) {body} end)")
    client.begin("FCALL", "slow", 1, "k")
    world.run(1.0)
    assert str(other("INCR", "k")).startswith("BUSY")
    assert neighbour("INCR", "k") == 1
    assert "[b'FCALL', b'slow', b'1', b'k']" in str(other("FUNCTION", "STATS"))
    assert client.receive() == [b"k"]
    assert (other("MGET", "k", "undeclared"), neighbour("KEYS", "*")) == ([b"200", b"k"], [b"k"])
