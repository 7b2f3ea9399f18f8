"""Clients see the names that they have given to keys, never the stored ones."""

import pytest

from respkv import formats
from respkv.databases import PREFIX_START
from respkv.engine.syntax import arguments_of
from respkv.engine.table import all_entries
from tests.simulation.scene import Scene
from tests.support.database_clients import connect, messages, shortest
from tests.support.harness import World

ESCAPED = PREFIX_START + b"\x01"
"""Keys of database 0 that begin so look like stored names of database 1."""
PLACES = pytest.mark.parametrize(("database", "start"), [(1, b""), (0, ESCAPED)], ids=["single-leader", "escaped"])


@pytest.mark.slow
@PLACES
def test_keyspace_events_name_the_database_on_all_nodes(database, start):
    world, key = World(3, notify_keyspace_events="KEA"), start + b"k"
    listeners = [world.connect(index) for index in range(3)]
    for listener in listeners:
        listener("PSUBSCRIBE", "__key*")
    client = connect(world, database)
    client("SET", key, "v", "PX", 300)
    assert client("COPY", key, key, "DB", 3) == client("MOVE", key, 2) == client("SELECT", 3).count(b"OK") == 1
    client("DEL", key)
    world.run(2)
    events = [(database, b"set"), (database, b"expire"), (3, b"copy_to"), (database, b"move_from"), (2, b"move_to")]
    expected = [
        pair
        for number, event in [*events, (3, b"del"), (2, b"expired")]
        for pair in ([b"__keyspace@%d__:%b" % (number, key), event], [b"__keyevent@%d__:%b" % (number, event), key])
    ]
    for listener in listeners:
        assert sorted(message[2:] for message in messages(world, listener)) == sorted(expected)


@pytest.mark.slow
@PLACES
@pytest.mark.parametrize("is_broadcast", [False, True])
def test_tracking_ignores_the_database(database, start, is_broadcast):
    world, key = World(5), start + b"key"
    client = connect(world, database)
    client("HELLO", 3)
    client("CLIENT", "TRACKING", "ON", *(["BCAST", "PREFIX", start + b"k"] if is_broadcast else []))
    for written in (database, 5):
        client("GET", key)
        connect(world, written, 1)("SET", key, "v")
        found = messages(world, client)
        assert found
        assert all(list(message) == [b"invalidate", [key]] for message in found)


def test_monitor_shows_the_database():
    world = World(1)
    monitor, client = world.connect(), connect(world, 7)
    monitor("MONITOR")
    client("SET", "k", "v")
    client("EVAL", "return redis.call('get', KEYS[1])", 1, "k")
    world.run(0.1)
    assert [line.partition(b" ")[2] for line in monitor.take().splitlines()] == [
        b'[7 127.0.0.1:50000] "SET" "k" "v"',
        b'[7 127.0.0.1:50000] "EVAL" "return redis.call(\'get\', KEYS[1])" "1" "k"',
        b'[7 lua] "get" "k"',
    ]
    assert b" db=7 " in client("CLIENT", "INFO")


@PLACES
def test_the_slow_log_and_debug_use_the_names_of_clients(database, start):
    world = World(3, delay_s=(0.02, 0.02), slowlog_log_slower_than="1", enable_debug_command="yes")
    key = start + b"k"
    client = connect(world, database)
    lines = [[b"SET", key, b"1"], [b"GET", key], [b"INCR", key], [b"MGET", key, key], [b"EVAL", b"return 1", b"1", key]]
    for words in lines:
        client(*words)
    logged = [entry[3] for entry in client("SLOWLOG", "GET", 100)]
    assert [words for words in lines if words not in logged] == []
    assert b"encoding:int" in client("DEBUG", "OBJECT", key)
    assert str(connect(world, 1 - database)("DEBUG", "OBJECT", key)) == "ERR no such key"


def test_rights_concern_the_names_of_clients():
    world = World(3)
    admin, client = connect(world, 1), connect(world, 1)
    admin("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all")
    client("AUTH", "app", "secret")
    assert str(client("MOVE", "other", 2)).startswith("NOPERM")
    assert "No permissions" in str(client("EVAL", "return redis.call('get', 'other')", 0))
    assert "denied" in str(client("SORT", "app:list", "BY", "other*"))
    assert {entry[entry.index(b"object") + 1] for entry in admin("ACL", "LOG")} == {b"other"}
    client.begin("BLPOP", "app:list", 0)
    world.run(0.1)
    admin("ACL", "SETUSER", "app", "~more")
    admin("RPUSH", "app:list", "a")
    assert client.receive() == [b"app:list", b"a"]


@PLACES
def test_waits_for_several_keys_name_the_key(database, start):
    world, first, second = World(3), start + b"a", start + b"b"
    client, other = connect(world, database), connect(world, database, 1)
    for waiting, giving, expected in [
        (["BLPOP", first, second, 0], ["RPUSH", second, "x"], [second, b"x"]),
        (["BZMPOP", 0, 2, first, second, "MIN"], ["ZADD", second, 1, "x"], [second, [[b"x", b"1"]]]),
        (
            ["XREAD", "BLOCK", 0, "STREAMS", first, second, "$", "$"],
            ["XADD", second, "1-1", "f", "v"],
            [[second, [[b"1-1", [b"f", b"v"]]]]],
        ),
    ]:
        client.begin(*waiting)
        world.run(0.1)
        other(*giving)
        assert client.receive() == expected


@pytest.mark.slow
def test_move_and_copy_switch_an_upgraded_cluster():
    scene = Scene(first_format=2)
    assert scene.ask(0, "SET k v EX 100", "MOVE k 16")[1].args == ("ERR DB index is out of range",)
    assert scene.ask(0, "MOVE k 1", "EXISTS k") == [1, 0]
    assert b"respkv_format:%d" % formats.DATABASES.format in scene.ask(0, "INFO everything")[0]
    assert scene.ask(1, "SELECT 1", "GET k", "PERSIST k", "COPY k k DB 0") == [b"OK", b"v", 1, 1]


def test_move_and_copy_say_why_they_refuse():
    client = connect(World(3, databases="4"), 1)
    for words in (["MOVE", "k", 4], ["COPY", "k", "k", "DB", 4]):
        assert "`databases 4`" in str(client(*words))
        assert "a script cannot write to another" in str(client("EVAL", "return redis.call(unpack(ARGV))", 0, *words))
    assert "its own replicas" in str(client("SWAPDB", 1, 2))


FILLED = [
    ["DEL", "k"],
    ["SET", "k", 1],
    ["RPUSH", "k", 1, 2],
    ["SADD", "k", 1, 2],
    ["HSET", "k", 1, 2],
    ["ZADD", "k", 1, 1],
    ["XADD", "k", "1-1", 1, 1],
    ["XGROUP", "CREATE", "k", 1, 0, "MKSTREAM"],
]
"""The states of the key. Each other argument of a command is 1."""


@pytest.mark.slow
@pytest.mark.parametrize("filling", FILLED, ids=[words[0] for words in FILLED])
def test_no_command_shows_the_mark(filling):
    world = World(1, slowlog_log_slower_than="0", slowlog_max_len="10000", notify_keyspace_events="KEAn")
    client, monitor, listener = connect(world, 1), world.connect(), world.connect()
    monitor("MONITOR")
    listener("PSUBSCRIBE", "*")
    entries = [each for each in all_entries() if (each.keys or each.lists_keys) and not each.subscribes]
    assert len(entries) > 180
    seen = []
    for entry in entries:
        words = [*entry.name.split("|"), *shortest(arguments_of(entry.syntax))]
        for line in (words, ["EVAL", "return redis.call(unpack(ARGV))", 0, *words]):
            client("DEL", "k")
            client(*filling)
            seen.append((line, client(*line)))
    seen += [(words, client(*words)) for words in (["SLOWLOG", "GET", -1], ["CLIENT", "LIST"], ["INFO", "everything"])]
    seen += [("monitor", monitor.take()), ("events", listener.take()), ("log", world.events)]
    # Errors and MONITOR change bytes that are not text, but every form keeps this control character or its escape.
    assert PREFIX_START[2] == 0x1E
    assert [line for line, reply in seen if "x1e" in repr(reply) and "DUMP" not in line] == []
    assert not world.nodes[0].context.statistics.internal_errors_total
