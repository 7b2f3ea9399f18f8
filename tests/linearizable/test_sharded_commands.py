"""What commands, scripts and transactions do in a linearizable database 0, which has shards."""

import pytest

from respkv.databases import PREFIX_START, SHARDED
from respkv.engine.syntax import arguments_of
from respkv.engine.table import all_entries
from respkv.errors import NoQuorumError
from respkv.leader.executor import Executor
from tests.support.database_clients import connect, messages, shortest
from tests.support.harness import World
from tests.support.replies import code_of, decoded

pytestmark = pytest.mark.slow
DIVISIBLE = {"MGET", "EXISTS", "TOUCH", "DEL", "UNLINK"}
CALL = "return(redis.call(unpack(ARGV)))"


def cluster(nodes=3, **directives):
    """Return a cluster with four shards. Its database 2 is a linearizable single-leader database."""
    world = World(nodes, db2_consistency="linearizable", **directives)
    assert world.connect()("CONFIG", "SET", "db0-shards", 4, "db0-consistency", "linearizable") == b"OK"
    world.run(0.5)
    return world


def in_shard(world, number):
    """Return a key of a shard."""
    ring, partition = world.nodes[0].cluster.ring, world.nodes[0].store.partition
    keys = (b"k%d" % each for each in range(1000))
    return next(key for key in keys if partition(SHARDED + key) // ring.shard_width == number)


def executed(client, lines):
    """Return the reply to EXEC. Semicolons separate the commands."""
    return decoded(client.ask("MULTI", *lines.split(";"), "EXEC"))[-1]


def slow_down_scripts(world):
    """Let each command of a script take a millisecond."""
    ticks = iter(range(10**9))
    for node in world.nodes:
        node.scripts.clock = lambda: next(ticks) / 1000


# --- Every command.

SEVERAL_KEYS = """
    BITOP OR k o; BLMOVE k o LEFT LEFT 0.01; BLMPOP 0.01 2 k o LEFT; BLPOP k o 0.01; BRPOP k o 0.01;
    BRPOPLPUSH k o 0.01; BZMPOP 0.01 2 k o MIN; BZPOPMAX k o 0.01; BZPOPMIN k o 0.01;
    COPY k o; DEL k o; UNLINK k o; EXISTS k o; TOUCH k o;
    MGET k o; EVAL return(1) 2 k o; EVAL_RO return(1) 2 k o; EVALSHA 1 2 k o; EVALSHA_RO 1 2 k o; FCALL f 2 k o;
    FCALL_RO f 2 k o; GEORADIUS k 0 0 1 m STORE o; GEORADIUSBYMEMBER k 1 1 m STORE o;
    GEOSEARCHSTORE o k FROMLONLAT 0 0 BYRADIUS 1 m; JSON.MGET k o $; JSON.MSET k $ 1 o $ 2; LCS k o;
    LMOVE k o LEFT LEFT; LMPOP 2 k o LEFT; MSET k 1 o 2;
    MSETEX 2 k 1 o 2 EX 1000; MSETNX k 1 o 2; PFCOUNT k o; PFMERGE o k; RENAME k o;
    RENAMENX k o; RPOPLPUSH k o; SDIFF k o; SDIFFSTORE o k; SINTER k o; SINTERCARD 2 k o; SINTERSTORE o k; SMOVE k o 1;
    SORT k STORE o; SUNION k o; SUNIONSTORE o k; WATCH k o; XREAD STREAMS k o 0 0; XREAD BLOCK 1 STREAMS k o $ $;
    XREADGROUP GROUP 1 c BLOCK 1 STREAMS k o > >; ZDIFF 2 k o; ZDIFFSTORE o 1 k; ZINTER 2 k o; ZINTERCARD 2 k o;
    ZINTERSTORE o 1 k; ZMPOP 2 k o MIN; ZRANGESTORE o k 0 -1; ZUNION 2 k o; ZUNIONSTORE o 1 k; SORT k BY w*;
    SORT_RO k GET w*; SORT k BY w* STORE k
"""
LINES = [line.split() for line in SEVERAL_KEYS.split(";")]
FILLINGS = {
    "list": "RPUSH k 1 2",
    "set": "SADD k 1 2",
    "hash": "HSET k 1 2",
    "sorted-set": "ZADD k 1 1",
    "geo": "ZADD k 1 1",
    "stream": "XGROUP CREATE k 1 0 MKSTREAM",
    "json": "JSON.SET k $ [1]",
}
"""What the key holds before a command of each group. Otherwise it is a string."""
ENTRIES = {each.name: each for each in all_entries() if each.keys and each.group != "pubsub"}
ABOUT_COPIES = {"RESPKV|KEY", "RESPKV|PREFLIST", "RESPKV|SIBLINGS", "RESPKV|VERSION"}
"""They show the replicas of a key, and what these hold."""
VARYING = {"SPOP", "SRANDMEMBER", "XADD"}
"""Their replies depend on chance or on the time."""


def tagged(words):
    return ["{t}" + word if word in {"k", "o", "w*"} else word for word in words]


def filling_for(name):
    return ("RPUSH k 1 2" if name.startswith("SORT") else FILLINGS.get(ENTRIES[name].group, "SET k 1")).split()


def test_every_command_on_one_slot_is_decided_and_replies_as_in_a_single_leader_database(monkeypatch):
    world, rehearsed, rehearse = cluster(2), set(), Executor.rehearse

    def noting(executor, batch, **named):
        rehearsed.update(batch.keys)
        return rehearse(executor, batch, **named)

    def outcome(client, name, words):
        client.ask("UNWATCH", "DEL {t}k {t}o", " ".join(tagged(filling_for(name))))
        rehearsed.clear()
        reply = client(*words)
        is_decided = any(key.endswith(b"{t}k") for key in rehearsed)
        shown = "" if name in VARYING else repr(reply)
        return is_decided, shown, client.ask("TYPE {t}k", "TYPE {t}o")

    monkeypatch.setattr(Executor, "rehearse", noting)
    index = (world.leader_of(SHARDED + b"{t}") + 1) % 2
    sharded, single_leader = connect(world, 0, index), connect(world, 2, index)
    names = sorted(ENTRIES.keys() - ABOUT_COPIES - {"MOVE"})
    lines = [(name, [*name.split("|"), *shortest(arguments_of(ENTRIES[name].syntax))]) for name in names]
    lines = [(name, words) for name, words in lines if "k" in words and not ENTRIES[name].blocks]
    lines += [(words[0], words) for words in LINES]
    assert {name for name, _ in lines} == set(names)
    differences = []
    for name, words in lines:
        found, expected = (outcome(client, name, tagged(words)) for client in (sharded, single_leader))
        if found != expected or not found[0]:
            differences.append((words, found, expected))
    assert differences == []


def can_name_several_keys(entry):
    keys = entry.keys
    return bool(keys.first != keys.last or keys.count_at or keys.find_places or entry.further_keys)


def test_only_five_commands_take_keys_of_several_slots():
    assert {name for name, entry in ENTRIES.items() if can_name_several_keys(entry)} == {words[0] for words in LINES}
    world = cluster()
    client = world.connect(1)
    for words in LINES:
        client.ask("DEL k o", " ".join(filling_for(words[0])))
        before = client.ask("DUMP k", "DUMP o")
        is_refused = code_of(client(*words)) == "CROSSSLOT"
        assert is_refused == (words[0] not in DIVISIBLE), words
        assert not is_refused or client.ask("DUMP k", "DUMP o") == before, words


def test_divided_commands_join_their_replies():
    client = cluster().connect()
    client.ask("SET a 1", "RPUSH list x", "INCR b")
    assert client("MGET", "a", "list", "none", "b", "a") == [b"1", None, None, b"1", b"1"]
    assert decoded(client.ask("EXISTS a a list none", "TOUCH a b none", "UNLINK a a list none")) == [3, 2, 2]
    assert decoded(client.ask("SET a 2", "MGET a b", "DEL a b", "INCR a")) == [b"OK", [b"2", b"1"], 2, 1]
    client("HELLO", 3)
    assert client.ask("MGET a b") == b"*2\r\n$1\r\n1\r\n_\r\n"


@pytest.mark.parametrize("key", [b"", PREFIX_START, SHARDED, PREFIX_START + b"\x12k", PREFIX_START + b"\x30promise"])
def test_any_name_is_a_key_of_its_own(key):
    world = cluster(1)
    client = world.connect()
    assert [client("INCR", key), client("EVAL", CALL, 0, "INCR", key), client("EVAL", CALL, 1, key, "INCR", key)] == [
        1,
        2,
        3,
    ]
    assert [client("KEYS", "*"), client("MGET", key, "k"), connect(world, 2)("DBSIZE")] == [[key], [b"3", None], 0]
    assert [client("FLUSHDB"), client("DBSIZE")] == [b"OK", 0]


def test_keys_are_copied_only_within_their_slot():
    world = cluster()
    client, other = world.connect(), connect(world, 1)
    client("SET", "{t}a", 1)
    other("SET", "b", 2)
    refused = [*decoded(client.ask("MOVE {t}a 1", "COPY {t}a {t}a DB 2", "COPY {t}a b DB 0")), other("MOVE", "b", 0)]
    assert list(map(code_of, refused)) == ["CROSSSLOT"] * 4
    assert decoded(client.ask("COPY {t}a {t}b DB 0", "DBSIZE")) == [1, 2]
    assert other("KEYS", "*") == [b"b"]


@pytest.mark.parametrize("way", ["command", "script", "transaction"])
def test_sort_reads_other_keys_of_its_slot_also_from_the_disk(way):
    world = cluster()
    client = world.connect()
    client.ask("RPUSH {t}l a b", "MSET {t}w:a 2 {t}w:b 1", "PEXPIRE {t}w:b 100000")
    world.run(0.5)
    for process in world.processes:
        process.flush_to_tables()

    def run(line):
        if way == "transaction":
            reply = executed(client, f"INCR {{t}}count; {line}")
            return reply[1] if isinstance(reply, list) else reply
        return client(*(["EVAL", CALL, 0] if way == "script" else []), *line.split())

    assert run("SORT {t}l BY {t}w:* GET # GET {t}w:*") == [b"b", b"1", b"a", b"2"]
    for pattern in ("w:*", "{u}w:*", "{t*}", "*{t}"):
        assert code_of(run(f"SORT {{t}}l BY {pattern} STORE {{t}}l")) == "CROSSSLOT"
    assert client("LRANGE", "{t}l", 0, -1) == [b"a", b"b"]
    assert client("GET", "{t}count") == (b"1" if way == "transaction" else None)


# --- Scripts.

TWO = "redis.call('INCR',ARGV[1]);return(redis.call('INCR',ARGV[2]))"
LONG = "for _ = 1, 300 do redis.call('incr', ARGV[1]) end return redis.call('incr', ARGV[2])"


@pytest.mark.parametrize("declared", [[0], [1, "{t}a"]], ids=["without keys", "with a key"])
@pytest.mark.parametrize("script", [TWO, LONG], ids=["short", "long"])
def test_a_script_uses_the_slot_of_its_first_key(script, declared):
    world = cluster()
    slow_down_scripts(world)
    for index in range(3):
        client = world.connect(index)
        assert client("EVAL", script, *declared, "{t}a", "{t}b") == index + 1
        before = client("GET", "{t}a")
        refusal = str(client("EVAL", script, *declared, "{t}a", "other"))
        assert refusal.startswith("CROSSSLOT")
        assert "from 1 on" not in refusal
        assert client("MGET", "{t}a", "other") == [before, None]


def test_functions_and_pipelined_scripts_keep_their_order_in_each_slot():
    client = cluster().connect()
    library = f"#!lua name=l\nredis.register_function('f', function(_, ARGV) {CALL} end)"
    assert client("FUNCTION", "LOAD", library) == b"l"
    ways = [f"EVAL {CALL} 1 KEY INCR KEY", "FCALL f 1 KEY INCR KEY", "INCR KEY", "FCALL f 0 INCR KEY"] * 2
    replies = decoded(client.ask(*[way.replace("KEY", key) for way in ways for key in "aabc"]))
    assert replies == [each for turn in range(8) for each in (2 * turn + 1, 2 * turn + 2, turn + 1, turn + 1)]


def test_scripts_cannot_list_keys():
    client = cluster(1).connect()
    client("SET", "a", 1)
    for line in ("KEYS *", "SCAN 0", "DBSIZE", "RANDOMKEY", "FLUSHDB"):
        for declared in ([0], [1, "a"]):
            assert "needs all shards" in str(client("EVAL", CALL, *declared, *line.split()))
    assert client("GET", "a") == b"1"


@pytest.mark.parametrize("declares", [True, False])
def test_a_long_script_holds_only_its_shard(declares):
    world = cluster(lua_time_limit="100")
    slow_down_scripts(world)
    held = in_shard(world, 0)
    client, other = world.connect(1), world.connect(2)
    client.begin("EVAL", LONG, *([1, held] if declares else [0]), held, held)
    world.thread_s = 2
    world.run(1 if declares else 3)
    began = world.now
    assert [other("INCR", in_shard(world, number)) for number in (1, 2, 3)] == [1, 1, 1]
    assert world.now - began < 0.1
    assert code_of(other("GET", held)) == "BUSY"
    assert client.receive() == 301
    assert client("GET", held) == b"301"


# --- Transactions.

TRANSACTIONS = [
    ("INCR {t}a; INCR {t}b", [1, 1]),
    (f"INCR {{t}}a; EVAL {CALL} 0 INCR {{t}}b", [1, 1]),
    ("INCR {t}a; PUBLISH c m; SPUBLISH {t}c m; SELECT 0; PING", [1, 0, 0, b"OK", b"PONG"]),
    ("PING; PUBLISH c m; SPUBLISH c m; SPUBLISH d m; DBSIZE", [b"PONG", 0, 0, 0, 0]),
    ("SELECT 1; INCR a; INCR b; SELECT 0", [b"OK", 1, 1, b"OK"]),
    ("INCR {t}a; INCR b", "EXECABORT"),
    ("MGET a b", "EXECABORT"),
    ("INCR {t}a; SPUBLISH c m", "EXECABORT"),
    ("INCR {t}a; DBSIZE", "EXECABORT"),
    ("INCR {t}a; SELECT 1; INCR {t}a", "EXECABORT"),
    (f"EVAL {CALL} 0 INCR a", "EXECABORT"),
    (f"INCR {{t}}a; EVAL {CALL} 0 INCR b", "CROSSSLOT"),
]


def test_a_transaction_is_one_step_on_one_slot_or_does_nothing():
    world = cluster()
    client, other = world.connect(), connect(world, 1)
    for lines, expected in TRANSACTIONS:
        assert code_of(executed(client, lines)) == expected, lines
        assert isinstance(expected, list) or client("DBSIZE") == other("DBSIZE") == 0, lines
        client("FLUSHALL")
    for lines in ("SELECT 0; INCR a", f"SELECT 0; EVAL {CALL} 0 INCR a; EVAL {CALL} 0 INCR b"):
        assert "one slot" in str(executed(other, lines))
    assert client("DBSIZE") == 0


def test_watched_keys_are_in_the_slot_of_the_transaction():
    world = cluster()
    client, other = world.connect(0), world.connect(1)
    client.ask("WATCH {t}a", "WATCH {t}b {t}c")
    other("SET", "{t}c", 1)
    assert executed(client, "INCR {t}a") is None
    client("WATCH", "{t}c")
    assert executed(client, f"EVAL {CALL} 0 INCR {{t}}a") == [1]
    for watching in (["WATCH {t}a", "WATCH b"], ["WATCH b"], ["WATCH {t}a", "SELECT 1"]):
        client.ask(*watching)
        assert code_of(executed(client, "INCR {t}a")) == "EXECABORT"
    assert other("GET", "{t}a") == b"1"


# --- Faults.


def test_waits_go_on_when_the_leader_of_one_shard_dies():
    world = cluster()
    keys = [in_shard(world, number) for number in range(4)]
    dead = world.leader_of(SHARDED + keys[0])
    clients = [world.connect((dead + 1) % 3) for _ in keys]
    for client, key in zip(clients, keys, strict=True):
        client.begin("BLPOP", b"{%b}empty" % key, key, 0)
    has_lost_leader = [world.leader_of(SHARDED + key) == dead for key in keys]
    assert not all(has_lost_leader)
    world.run(0.5)
    world.crash(dead)
    world.run(5)
    for client, key in zip(clients, keys, strict=True):
        assert world.connect((dead + 2) % 3)("RPUSH", key, "x") == 1
        assert client.receive() == [key, b"x"]


def silence_one_shard(world):
    """Delay what two replicas of the last shard send. Returns its leader, and a key of a shard that still works."""
    table = world.nodes[0].coordinator.table
    sets = [[world.processes.index(world.by_node[node]) for node in table.primaries(16 * each)] for each in range(4)]
    leader, *silent = sets[3]
    number = next(each for each in range(3) if sets[each][0] not in silent and len({*sets[each]} & {*silent}) < 2)
    world.slow_s |= {(index, other): 60.0 for index in silent for other in range(len(world.processes))}
    return leader, in_shard(world, number)


@pytest.mark.parametrize("name", ["DEL", "UNLINK"])
def test_a_deletion_that_fails_in_one_shard_says_that_a_part_is_done(name):
    world = cluster(6, request_timeout="200")
    stuck, client = in_shard(world, 3), world.connect()
    client.ask(*[[b"SET", in_shard(world, number), b"1"] for number in range(4)])
    leader, working = silence_one_shard(world)
    client = world.connect(leader)
    reply = str(client(name, stuck, working))
    assert reply.startswith("TIMEOUT a part of the command may have taken effect")
    assert "none of it" not in reply
    assert "nothing was done" not in reply
    assert client("GET", working) is None


def test_a_flush_that_fails_after_some_shards_says_so(monkeypatch):
    world = cluster()
    keys, submit = [in_shard(world, number) for number in range(4)], Executor.submit

    def refusing(executor, job):
        if job.words == [b"DEL", SHARDED + keys[0]]:
            raise NoQuorumError("a replica has gone; nothing was done")
        submit(executor, job)

    client = world.connect()
    client.ask(*[[b"SET", key, b"1"] for key in keys])
    monkeypatch.setattr(Executor, "submit", refusing)
    assert str(client("FLUSHDB")).startswith("TIMEOUT a part of the command may have taken effect")
    assert client("KEYS", "*") == keys[:1]
    assert code_of(client("FLUSHDB")) == "NOQUORUM"


def test_a_page_of_scan_needs_only_the_shards_that_it_reads():
    world = cluster(6)
    world.connect().ask(*[f"SET k{number} 1" for number in range(100)])
    table = world.nodes[0].coordinator.table
    first, last = table.primaries(0), table.primaries(63)
    dead = [world.processes.index(world.by_node[node]) for node in sorted(last, key=first.__contains__)[:2]]
    for index in dead:
        world.crash(index)
    world.run(5)
    client = world.connect(min({*range(6)} - {*dead}))
    cursor, names = client("SCAN", 0, "COUNT", 5)
    assert (cursor != b"0", len(names) >= 5) == (True, True)
    refused = decoded(client.ask("SCAN 0 COUNT 1000", "DBSIZE", "KEYS *", "FLUSHDB"))
    assert list(map(code_of, refused)) == ["NOQUORUM"] * 4
    assert client("CLUSTER", "COUNTKEYSINSLOT", client("CLUSTER", "KEYSLOT", names[0])) == 1
    assert client("CLUSTER", "GETKEYSINSLOT", client("CLUSTER", "KEYSLOT", names[0]), 9) == names[:1]


# --- Other features.


def test_users_monitors_trackers_and_subscribers_see_the_names_of_clients():
    world = cluster(notify_keyspace_events="KA", slowlog_log_slower_than="0", enable_debug_command="yes")
    admin, client, monitor, listener, tracker = (world.connect(index % 3) for index in (0, 1, 1, 2, 3))
    admin("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all", "db=0")
    world.run(0.5)
    listener("PSUBSCRIBE", "__keyspace@0__:*")
    tracker.ask("HELLO 3", "CLIENT TRACKING ON", "MGET app:1 app:2")
    monitor("MONITOR")
    client("AUTH", "app", "secret")
    assert decoded(client.ask("SET app:1 v", f"EVAL {CALL} 0 INCR app:2", "MGET app:1 app:2")) == [
        b"OK",
        1,
        [b"v", b"1"],
    ]
    assert [code_of(client(*line.split())) for line in ("MGET app:1 k", "DEL app:1 k", "SELECT 2")] == ["NOPERM"] * 3
    assert "No permissions" in str(client("EVAL", CALL, 0, "GET", "k"))
    events = [message[2:] for message in messages(world, listener)]
    assert sorted(events) == [[b"__keyspace@0__:app:1", b"set"], [b"__keyspace@0__:app:2", b"incrby"]]
    assert {key for _, keys in messages(world, tracker) for key in keys} == {b"app:1", b"app:2"}
    assert b'[0 lua] "INCR" "app:2"' in monitor.take()
    assert [b"MGET", b"app:1", b"app:2"] in [entry[3] for entry in client("SLOWLOG", "GET", 100)]
    assert b"encoding:int" in admin("DEBUG", "OBJECT", "app:2")


def test_each_master_on_a_shard_port_reports_the_events_of_its_shards():
    world = cluster(notify_keyspace_events="E$", of_node=lambda index: {"shard-port": str(7300 + index)})
    listeners = [world.connect(index, port=7300 + index) for index in range(3)]
    for listener in listeners:
        listener("SUBSCRIBE", "__keyevent@0__:set")
    world.run(0.5)
    keys = [in_shard(world, number) for number in range(4)]
    world.connect().ask(*[[b"SET", key, b"1"] for key in keys])
    for index, listener in enumerate(listeners):
        heard = sorted(message[2] for message in messages(world, listener))
        assert heard == sorted(key for key in keys if world.leader_of(SHARDED + key) == index)


def test_no_setting_of_a_connection_weakens_a_read():
    world = cluster()
    client = world.connect()
    assert decoded(client.ask("SET k v", "WAIT 1 1000", "READONLY")) in ([b"OK", 1, b"OK"], [b"OK", 2, b"OK"])
    client.ask("SELECT 1", "RESPKV QUORUM R 1 W 1", "SELECT 0")
    world.crash(1)
    world.crash(2)
    world.run(5)
    replies = decoded(client.ask("GET k", "MGET k o", "EXISTS k o", "SET k w", "DEL k o", f"EVAL_RO {CALL} 0 GET k"))
    assert list(map(code_of, replies)) == ["NOQUORUM"] * 6


# --- The switch.


def test_open_connections_follow_each_switch():
    world = World(3)
    admin, blocked, reading, watching, queued, piping = (world.connect(index % 3) for index in range(6))
    for change in ("db0-consistency linearizable", "db0-shards 2", "db0-consistency available"):
        blocked.begin("BLPOP", "q", 0)
        reading.begin("XREAD", "BLOCK", 0, "STREAMS", "s", "0")
        watching("WATCH", "k")
        queued.ask("MULTI", "SET m 1")
        assert piping("GET", "k") is None
        world.run(0.1)
        assert admin("CONFIG", "SET", *change.split()) == b"OK"
        assert "consistency" in str(blocked.receive())
        admin.ask("SET k changed", "XADD s 1-1 f v")
        read = reading.receive()
        assert "consistency" in str(read) or read == [[b"s", [[b"1-1", [b"f", b"v"]]]]]
        assert executed(watching, "SET k mine") is None
        assert queued("EXEC") == [b"OK"]
        assert decoded(piping.ask("GET k", "SET p 1", "INCR p", "MGET m p")) == [b"changed", b"OK", 2, [b"1", b"2"]]
        assert admin("FLUSHDB") == b"OK"
        world.run(0.5)


@pytest.mark.parametrize("seed", range(2))
def test_a_cluster_client_can_send_the_switch_to_all_nodes_at_once(seed):
    world = World(5, seed=seed)
    clients = [world.connect(index) for index in range(5)]
    for change in ("db0-consistency linearizable", "db0-shards 2", "db0-consistency available"):
        for client in clients:
            client.begin("CONFIG", "SET", *change.split())
        assert [client.receive() for client in clients] == [b"OK"] * 5
        assert [client("INCR", "k") for client in clients] == [1, 2, 3, 4, 5]
        assert clients[0]("DEL", "k") == 1
