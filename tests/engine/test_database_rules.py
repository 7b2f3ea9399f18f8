"""Users with `db=`: rules and replies as in Valkey, and no way into another database."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from respkv import formats
from respkv.config.shared_config import limited_to_databases
from respkv.engine.users import User, read_user
from tests.simulation.scene import Scene
from tests.support.harness import Connection, World
from tests.support.script import ask, play, show
from tests.support.slow_scripts import with_slow_scripts
from tests.support.stock import StockConnection, stock_server

DENIED = "-NOPERM No permissions to access database"
IN_SCRIPT = "-ERR ACL failure in script: No permissions to access database..."
TEAM = "ACL SETUSER team on nopass ~* &* +@all db=1,2"
RULES = (
    *("db=2,1", "db=1 db=3", "DB=1,1", "db=16", "db=01", "db=+1", "db=-0", "db=2147483647", "resetdbs", "alldbs db=1"),
    *("db=", "db=1,", "db=,1", "db=1,,2", "db=a", "db=-1", "db=2147483648", "db=" + "9" * 40, "db+=1"),
    *("db=1 (+get ~* db=2) (+set) (resetdbs)", "~a &b +get (db=3)", "db=1 reset db=2"),
)
USERS = (
    "~* &* +@all db=1,2",
    "~* &* +@all resetdbs",
    "~a +@all -get db=1",
    "~* +@all db=2 (+get ~a db=1) (+select db=1)",
    "~* +@all db=" + ",".join(map(str, range(16))),
)
COMMANDS = (
    *("PING", "GET a", "get b", "SET a 1", "MGET a b", "INCR a", "DEL a", "DBSIZE", "KEYS x", "RANDOMKEY", "WATCH a"),
    *("UNWATCH", "FLUSHDB", "FLUSHALL", "SORT a", "MEMORY USAGE a", "EVAL return(1) 0", "FUNCTION FLUSH"),
    *("SCRIPT FLUSH", "SELECT 3", "SELECT 16", "SELECT x", "MOVE a 3", "COPY a b DB 3", "SWAPDB 1 3", "SWAPDB 3 1"),
)
"""Valkey lets MOVE and COPY take a key from a selected database that is not allowed. `CONVERSATIONS` has that case."""


def connect(world: World, index: int, *lines: str) -> Connection:
    client = world.connect(index)
    assert b"-NOPERM" not in client.ask(*lines)
    return client


@pytest.mark.slow
@pytest.mark.stock("valkey-9")
def test_rules_and_refusals_are_those_of_valkey(tmp_path: Path) -> None:
    world = World()

    def conversation(admin: Connection | StockConnection, user: Connection | StockConnection) -> list[str]:
        said = []
        for rules in RULES:
            _, answer, listed, described = ask(
                admin, "ACL DELUSER u", f"ACL SETUSER u {rules}", "ACL LIST", "ACL GETUSER u"
            )
            said.append(f"{rules}: {show([answer, listed[1:], described])}")
        for rules in USERS:
            for database in (0, 1):
                ask(admin, "ACL SETUSER u reset on nopass +@all", f"SELECT {database}")
                ask(user, "AUTH u x", f"SELECT {database}")
                ask(admin, f"ACL SETUSER u reset on nopass {rules}")
                for line in COMMANDS:
                    _, dry = ask(admin, "ACL LOG RESET", f"ACL DRYRUN u {line}")
                    said.append(f"{rules}: {database}: {line}: {show(dry)}")
                    if b"access database" in dry:
                        reply, log = ask(user, line), ask(admin, "ACL LOG")[0][0][:10]
                        said.append(show([reply, log]))
        return said

    with stock_server(tmp_path, program="valkey-9") as path, StockConnection(path) as one, StockConnection(path) as two:
        expected = conversation(one, two)
    assert conversation(world.connect(), world.connect()) == expected


@pytest.mark.parametrize("rules", [b"db=1,2 +get ~*", b"resetdbs", b"+@all -@json (db=3 -@json +get)", b"(resetdbs)"])
def test_stored_rules_can_be_read_back_and_are_known_to_need_their_format(rules: bytes) -> None:
    user = User(b"u").with_rules(rules.split())
    assert read_user(b"u", user.rules()) == user == User(b"u").with_rules(user.shown().split())
    others = User(b"v").with_rules([b"db=1", b"alldbs", b"~db=1", b"&resetdbs", b"(~a(db=1)"])
    assert limited_to_databases({"u": user.rules(), "v": others.rules()}) == ["u"]
    assert b"alldbs" not in others.shown()


def test_a_key_is_readable_only_by_a_selector_that_has_its_database() -> None:
    user = User(b"u").with_rules(b"db=1 ~a* (db=2 %R~b*) (db=3 %W~*)".split())
    found = [(key, number) for key in (b"a", b"b") for number in range(4) if user.may_read(key, number)]
    assert found == [(b"a", 1), (b"b", 2)]


CONVERSATIONS = {
    "the database of a new connection": f"""
        1 GET k | SET k v | SET k v EX 9 | MGET k k2 | INCR n -> {" ".join([DENIED] * 5)}
        1 MOVE k 1 | COPY k c DB 1 | COPY k c | SCAN 0 | FLUSHDB -> {" ".join([DENIED] * 5)}
        1 CLUSTER GETKEYSINSLOT 7629 1 | CLUSTER COUNTKEYSINSLOT 1 | DEBUG OBJECT k -> {" ".join([DENIED] * 3)}
        1 RESPKV KEY k | RESPKV SIBLINGS k | FT._LIST | FT.CURSOR READ i 1 -> {" ".join([DENIED] * 4)}
        1 SELECT 1 | SET k one | GET k | INCR n | MGET k -> OK OK one 1 [one]
        1 RESET | HELLO 2 AUTH team x | GET k -> RESET ... {DENIED}
        0 GET k -> secret""",
    "other databases by number": f"""
        1 SELECT 1 | SET k v | SELECT 0 | MOVE k 0 | FLUSHALL -> OK OK {DENIED} {DENIED} {DENIED}
        1 COPY k c REPLACE DB 0 | COPY k c DB 2 DB 0 | COPY k c DB 2 | MOVE k 2 -> {DENIED} {DENIED} 1 1
        1 FLUSHDB | SELECT 2 | DBSIZE -> OK OK 2
        1 RESPKV MOMENT BEGIN | REPLCONF rdb-only 1 | SYNC -> -NOPERM ... alldbs... OK -NOPERM ... alldbs...
        1 INFO stats -> ...acl_access_denied_db:5...
        0 KEYS * -> [k]""",
    "snapshots": f"""
        1 SELECT 1 | SAVE | BGSAVE | BGSAVE CANCEL | SHUTDOWN SAVE | PING -> OK {" ".join([DENIED] * 4)} PONG
        1 INFO stats -> ...acl_access_denied_db:4...""",
    "rules change": f"""
        1 SELECT 1 | SET k v | GET k -> OK OK v
        2 AUTH team x | SELECT 1 | MULTI | GET k -> OK OK OK QUEUED
        0 ACL SETUSER team db=2 -> OK
        1 GET k -> {DENIED}
        2 EXEC -> -EXECABORT...
        0 ACL SETUSER team alldbs -> OK
        1 GET k -> v""",
    "transactions": f"""
        1 MULTI | SELECT 1 | SET k v | SELECT 2 | GET k | EXEC -> ... [OK OK OK nil]
        1 MULTI | SELECT 0 | GET k | EXEC -> OK {DENIED} QUEUED -EXECABORT...
        2 AUTH team x | MULTI | SELECT 16 | GET k | EXEC -> OK OK QUEUED {DENIED} -EXECABORT...
        0 MULTI | AUTH team x | GET k | EXEC -> ... [OK {DENIED}]""",
    "scripts": f"""
        1 EVAL "return redis.call('get', 'k')" 0 -> {DENIED}
        1 SELECT 1 | EVAL "return redis.call('incr', 'n')" 0 -> OK 1
        1 EVAL "return redis.call('select', 0)" 0 -> {IN_SCRIPT}
        1 EVAL "return redis.call('publish', '__keyspace@0__:k', 'del')" 0 -> {IN_SCRIPT}
        1 EVAL "return {{redis.acl_check_cmd('get', 'k'), redis.acl_check_cmd('move', 'k', 0)}}" 0 -> [1 nil]""",
    "selectors": f"""
        0 ACL SETUSER team db=1 (db=0 %R~k +@read +select +eval_ro) -> OK
        1 GET k | SET k v | GET other | MOVE k 1 -> secret -NOPERM ... -NOPERM ... {DENIED}
        1 SORT_RO k GET * -> -ERR GET option of SORT denied...
        1 EVAL_RO "return redis.call('get', 'other')" 0 -> -ERR ACL failure in script...
        0 FT.CREATE i SCHEMA t TAG -> OK
        1 FT.SEARCH i * -> -NOPERM User does not have the required permissions to query the index""",
    "search": f"""
        0 FT.CREATE i SCHEMA t TAG | FT.ALIASADD a i | HSET h t x -> OK OK 1
        1 FT.SEARCH a * | FT.DROPINDEX i | FT.ALIASDEL a -> {DENIED} {DENIED} {DENIED}
        1 SELECT 1 | FT._LIST | FT.SEARCH a * -> OK [] -...
        1 FT.CREATE i SCHEMA t TAG | FT.SEARCH i * -> OK [0]""",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CONVERSATIONS)
def test_conversation(name: str) -> None:
    play(World(3), f"0 {TEAM} | SET k secret -> OK OK\n1 AUTH team x -> OK\n{CONVERSATIONS[name]}")


def test_reports_name_no_index_and_no_key_of_another_database() -> None:
    world = World(1)
    admin, team, other = world.connect(), world.connect(), world.connect()
    admin.ask(TEAM, "ACL SETUSER other on nopass +@all")
    team("AUTH", "team", "x")
    other("AUTH", "other", "x")
    for number in (1, 3):
        admin.ask(f"SELECT {number}", f"FT.CREATE index{number} SCHEMA t TAG")
        other.ask(f"SELECT {number}", f"GET key{number}")

    def names(client: Connection) -> list[bytes]:
        return re.findall(rb"(?:index|key)[13]", client.ask("RESPKV STATUS", "ACL LOG"))

    assert names(admin) == [b"index1", b"index3", b"key3", b"key1"]
    assert names(team) == [b"index1", b"key1"]
    team("ACL", "LOG", "RESET")
    assert names(admin) == [b"index1", b"index3", b"key3"]


@pytest.mark.slow
def test_a_long_script_has_the_rights_of_its_database() -> None:
    world = with_slow_scripts(3)
    connect(world, 0, "ACL SETUSER team on nopass ~* +@all db=2 (db=1 ~a +@all)")
    script = '"for i = 1, 300 do redis.call(ARGV[1], KEYS[1]) end return redis.pcall(ARGV[1], ARGV[2])"'
    for index in range(3):
        client = connect(world, index, "AUTH team x", "SELECT 1")
        assert show(ask(client, f"EVAL {script} 1 a incr b")).startswith("[-ERR ACL failure in script")
        assert int(client("GET", "a")) == 300 * (index + 1)


def test_a_waiting_client_gets_nothing_after_it_has_lost_the_database() -> None:
    world = World()
    admin = connect(world, 0, TEAM, "SELECT 1")
    client = connect(world, 0, "AUTH team x", "SELECT 1")
    client.post("BLPOP q 0")
    world.run(0.1)
    assert ask(admin, "ACL SETUSER team db=2", "RPUSH q 1", "LLEN q") == [b"OK", 1, 1]
    assert client.take() == f"{DENIED}\r\n".encode()


@pytest.mark.slow
def test_keyspace_events_are_those_of_the_databases_of_the_user() -> None:
    world = World(3, notify_keyspace_events="KEA")
    admin = connect(world, 0, TEAM)
    limited, free = connect(world, 1, "AUTH team x", "PSUBSCRIBE *"), connect(world, 1, "PSUBSCRIBE *")
    named = connect(world, 2, "AUTH team x", "SUBSCRIBE __keyspace@2__:k")
    connect(world, 2, "SUBSCRIBE __keyspace@0__:secret")
    admin.ask("SET secret 1", "SELECT 1", "SET ours 1", "SELECT 10", "SET secret 1", "PUBLISH news hello")
    world.run(0.1)
    heard = limited.take()
    assert (heard.count(b"ours"), b"hello" in heard, b"secret" in heard) == (2, True, False)
    assert free.take().count(b"secret") == 4
    lines = ("SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE __keyspace@0__:*", "PUBLISH __keyspace@0__:k del")
    client = connect(world, 1, "AUTH team x")
    assert list(map(show, ask(client, *lines, "PUBSUB CHANNELS"))) == [*[DENIED] * 3, "[__keyspace@2__:k]"]
    admin.ask("ACL SETUSER team db=1")
    world.run(1.0)
    assert (limited.is_closed, named.is_closed) == (False, True)


@pytest.mark.slow
def test_tracking_reports_only_the_databases_of_the_user() -> None:
    world = World(3)
    admin = connect(world, 0, TEAM)
    start = ("HELLO 3 AUTH team x", "SELECT 1")
    broadcast = connect(world, 1, *start, "CLIENT TRACKING ON BCAST")
    reader = connect(world, 1, *start, "CLIENT TRACKING ON", "GET k")
    free = connect(world, 1, "HELLO 3", "CLIENT TRACKING ON", "GET k")
    target = connect(world, 1, *start)
    connect(world, 1, f"CLIENT TRACKING ON BCAST REDIRECT {target('CLIENT', 'ID')}")
    forget, changed = b">2\r\n$10\r\ninvalidate\r\n_\r\n", b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"

    def told_after(*lines: str) -> list[set[bytes]]:
        admin.ask(*lines)
        world.run(0.2)
        return [set(re.findall(rb">[^>]*", client.take())) for client in (broadcast, reader, free, target)]

    assert told_after("SET k 1") == [set(), set(), {changed}, {forget}]
    assert told_after("SELECT 1", "SET k 1") == [{changed}, {changed}, set(), {changed}]
    assert told_after("ACL SETUSER team db=2") == [{forget}, {forget}, set(), set()]


def test_a_full_tracking_table_tells_no_names_to_other_users() -> None:
    world = World(tracking_table_max_keys="1")
    reader = connect(world, 0, TEAM, "HELLO 3", "CLIENT TRACKING ON")
    broadcast = connect(world, 0, "HELLO 3 AUTH team x", "CLIENT TRACKING ON BCAST")
    reader.post("GET secret", "GET other")
    world.run(0.1)
    assert (b"secret" in reader.take(), broadcast.take()) == (True, b"")


@pytest.mark.slow
def test_monitor_and_slowlog_show_only_the_databases_of_the_user() -> None:
    world = World(3, slowlog_log_slower_than="0")
    admin = connect(world, 0, f"{TEAM} (+ping)")
    monitor = connect(world, 0, "AUTH team x", "MONITOR")
    for database, key in ((0, "secret"), (1, "ours"), (10, "secret")):
        admin.ask(f"SELECT {database}", f"SET {key} 1", f"KEYS {key}", f"EVAL return(redis.call('get','{key}')) 0")
    world.run(0.1)
    seen, client = monitor.take(), connect(world, 0, "AUTH team x")
    assert (seen.count(b"ours"), b"[1 lua]" in seen, b"secret" in seen) == (4, True, False)
    log = client.ask("SLOWLOG GET -1")
    assert (log.count(b"ours"), b"secret" in log) == (3, False)
    assert ask(client, "SLOWLOG RESET", "SLOWLOG LEN") == [b"OK", 0]
    assert admin.ask("SLOWLOG GET -1").count(b"secret") == 6


@pytest.mark.slow
def test_such_a_user_switches_the_format_or_names_the_node_that_is_behind() -> None:
    earlier = formats.DATABASE_RULES.format - 1
    scene = Scene(first_format=earlier)
    old = scene.process(2)
    for newest_format in (earlier, formats.NEWEST):
        old.kill()
        old.newest_format = newest_format
        old.start()
        scene.run(3.0)
        assert scene.ask(0, "ACL SETUSER free alldbs") == [b"OK"]
        assert not scene.node(0).context.upgrades.has(formats.DATABASE_RULES)
        reply, users = scene.ask(0, TEAM, "ACL USERS")
        is_behind = newest_format == earlier
        assert ("behind and must be upgraded" in str(reply), "team" in str(users)) == (is_behind, not is_behind)
    assert "access database" in str(scene.ask(2, "AUTH team x", "GET k"))
