"""What commands, scripts, events and limits do in a linearizable database, mostly without faults."""

import pytest

from respkv.databases import linearizable_prefix
from respkv.datatypes.collection import open_record
from respkv.engine.syntax import arguments_of
from respkv.engine.table import all_entries
from respkv.leader.executor import Executor
from respkv.node import turns
from tests.simulation.scene import Scene
from tests.support.database_clients import connect, messages, shortest
from tests.support.harness import World
from tests.support.replies import code_of, decoded

PREFIX = linearizable_prefix(2)
MB = 1 << 20


def cluster(nodes=3, **directives):
    """Return a cluster, and the indexes of its nodes with the leader of database 2 first."""
    world = World(nodes, db2_consistency="linearizable", **directives)
    world.run(0.5)
    leader = world.leader_of(PREFIX)
    return world, [leader, *(index for index in range(nodes) if index != leader)]


def slow_down_scripts(world):
    """Let each command of a script take a millisecond."""
    ticks = iter(range(10**9))
    for node in world.nodes:
        node.scripts.clock = lambda: next(ticks) / 1000


def stored(node):
    store = node.store
    keys = [key for partition in store.layout.partitions_behind(PREFIX) for key in store.records(partition)]
    return {key: store.get_whole(key) for key in keys}


# --- Every command.

NOT_LED = {"MOVE", "RESPKV|KEY", "RESPKV|PREFLIST", "RESPKV|SIBLINGS", "RESPKV|VERSION"}
"""MOVE crosses the border. The others show the copies of a key."""
WORDS = """
    BLMPOP 0.01 1 k LEFT; BZMPOP 0.01 1 k MIN; COPY k o; COPY k o DB 2; SORT k BY w* GET o*; SORT k BY w* STORE o;
    SORT_RO k GET w*; SET k v NX GET; MSET k 1 o 2; DEL k o; EXISTS k o; MGET k o;
    EVAL return(1) 1 k; EVAL_RO return(1) 1 k;
    XREAD BLOCK 1 STREAMS k $; XREADGROUP GROUP g c BLOCK 1 STREAMS k >; BLPOP k o 0.01; RENAME k o; SMOVE k o 1
"""


def lines_of_all_commands():
    entries = [each for each in all_entries() if each.keys and each.group != "pubsub" and each.name not in NOT_LED]
    assert len(entries) > 175
    lines = [[*entry.name.split("|"), *shortest(arguments_of(entry.syntax))] for entry in entries]
    lines = [words for words in lines if "k" in words]  # The keys of scripts are optional.
    return lines + [line.split() for line in WORDS.split(";")]


@pytest.mark.slow
def test_every_command_with_keys_is_rehearsed_by_the_leader(monkeypatch):
    world, (_, other, _) = cluster()
    client, rehearsed, rehearse = connect(world, 2, other), set(), Executor.rehearse

    def noting(executor, batch, **named):
        rehearsed.update(batch.keys)
        return rehearse(executor, batch, **named)

    monkeypatch.setattr(Executor, "rehearse", noting)
    missed = []
    for words in lines_of_all_commands():
        client("UNWATCH")
        client("DEL", "k")
        rehearsed.clear()
        reply = client(*words)
        if PREFIX + b"k" not in rehearsed:
            missed.append((words, reply))
    assert missed == []


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False], ids=["former leader", "replica"])
def test_a_minority_refuses_every_command_with_keys(is_leader):
    world, indexes = cluster(request_timeout="100")
    alone = indexes[0 if is_leader else 1]
    client = connect(world, 2, alone)
    client("RPUSH", "k", 1, 2)
    world.run(0.5)
    before = stored(world.nodes[alone])
    for index in set(indexes) - {alone}:
        world.crash(index)
    world.run(5)
    replies = [(words, client(*words)) for words in lines_of_all_commands()]
    assert [each for each in replies if code_of(each[1]) != "NOQUORUM"] == []
    assert code_of(decoded(client.ask("MULTI", "DEL k", "EXEC"))[-1]) == "NOQUORUM"
    assert stored(world.nodes[alone]) == before


# --- The order of a pipeline.

LONG = b"for _ = 1, 300 do redis.call('incr', KEYS[1]) end return redis.call('incr', 'undeclared')"


@pytest.mark.slow
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "forwarded"])
def test_a_pipeline_keeps_its_order_behind_a_long_script(place):
    world, indexes = cluster()
    slow_down_scripts(world)
    client = connect(world, 2, indexes[place])
    client("SET", "undeclared", 10)
    replies = client.ask([b"EVAL", LONG, b"1", b"n"], "INCR undeclared", "GET n")
    assert decoded(replies) == [11, 12, b"300"]


@pytest.mark.slow
def test_a_pipeline_keeps_its_order_behind_the_long_script_of_another_client():
    world, (leader, second, third) = cluster()
    slow_down_scripts(world)
    running, writer, reader = (connect(world, 2, index) for index in (leader, second, third))
    running.begin("EVAL", LONG, 1, "n")
    assert world.run_until(lambda: world.nodes[leader].scripts.running)
    writer.post("SET n first", "SET flag second")
    world.run(0.02)
    flag = reader("GET", "flag")
    assert flag is None or world.nodes[leader].store.get(PREFIX + b"n").endswith(b"first")
    assert (running.receive(), decoded(writer.replies(2))) == (1, [b"OK", b"OK"])


@pytest.mark.slow
def test_a_long_script_can_list_keys_and_be_killed():
    world, (leader, second, _) = cluster()
    slow_down_scripts(world)
    client, other = connect(world, 2, second), connect(world, 2, leader)
    client("MSET", "a", 1, "b", 2)
    listing = b"for _ = 1, 300 do redis.call('get', 'a') end return #redis.call('keys', '*')"
    assert client("EVAL", listing, 0) == 2
    world.thread_s = 5
    client.begin("EVAL", LONG, 1, "n")
    world.run(1)
    assert code_of(other("GET", "a")) == "BUSY"
    assert connect(world, 2, second)("SCRIPT", "KILL") == b"OK"
    assert "killed" in str(client.receive())
    assert other("MGET", "n", "a") == [None, b"1"]


@pytest.mark.slow
def test_a_long_script_starts_again_if_its_reservation_ended_with_the_ballot():
    world, (leader, second, third) = cluster()
    slow_down_scripts(world)
    client, other = connect(world, 2, second), connect(world, 2, third)
    world.thread_s = 0.3
    client.begin("EVAL", LONG, 1, "n")
    assert world.run_until(lambda: world.nodes[second].scripts.running)
    world.crash(leader)
    assert other("INCRBY", "n", 1000) in {1000, 1300}
    assert client.receive() == 1
    assert other("GET", "n") == b"1300"


# --- Events.


def listen(world, index):
    listener = world.connect(index)
    listener("PSUBSCRIBE", "__keyevent@2__:*")
    return lambda: [(message[2].partition(b":")[2], message[3]) for message in messages(world, listener)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "PING",
        "GET k",
        "BLPOP k 0.3",
        "EVAL return(redis.call('get','unused')) 1 k",
        "EVAL return(redis.call('get','k')) 0",
    ],
)
def test_a_key_expires_with_one_event_whoever_finds_it(line):
    world, (leader, second, _) = cluster(notify_keyspace_events="EA")
    client = connect(world, 2, leader)
    heard = listen(world, second)
    client("SET", "k", "v", "PX", 20)
    world.run(0.021)
    assert client(*line.split()) in (None, b"PONG")
    world.run(8)
    assert heard() == [(b"set", b"k"), (b"expire", b"k"), (b"expired", b"k")]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["SET k w", "EVAL return(redis.call('get','unused')) 1 old"])
def test_a_write_that_is_not_decided_has_no_event(line):
    # The write fails before the silence of the peers closes the subscriber.
    world, (leader, *others) = cluster(notify_keyspace_events="EA", request_timeout="300")
    client = connect(world, 2, leader)
    client.ask("SET k v", "SET old v PX 20")
    heard = listen(world, leader)
    world.slow_s = {pair: 100.0 for other in others for pair in ((leader, other), (other, leader))}
    world.run(0.021)
    assert code_of(client(*line.split())) in {"TIMEOUT", "NOQUORUM"}
    assert heard() == []


@pytest.mark.slow
def test_tracking_clients_hear_of_writes_and_expiry():
    world, indexes = cluster(5)
    writer = connect(world, 2, indexes[0])
    for index in indexes:
        client = connect(world, 2, index)
        client("HELLO", 3)
        client("CLIENT", "TRACKING", "ON")
        for line in ("SET k v", "PEXPIRE k 900", "PING", "RPUSH k a", "DEL k"):
            client("EXISTS", "k")
            writer(*line.split())
            world.run(1.5 if line == "PING" else 0)
            assert [b"invalidate", [b"k"]] in map(list, messages(world, client)), (index, line)


@pytest.mark.slow
def test_monitor_shows_a_script_once_although_it_starts_again():
    world, (leader, *_) = cluster()
    monitor, client = world.connect(leader), connect(world, 2, leader)
    monitor("MONITOR")
    client("EVAL", "redis.call('incr', KEYS[1]) redis.call('get', 'unused')", 1, "k")
    client("DBSIZE")
    world.run(0.3)
    assert [line.split()[3] for line in monitor.take().splitlines()] == [b'"EVAL"', b'"incr"', b'"get"', b'"DBSIZE"']


# --- Replies about the database.


@pytest.mark.slow_cases
@pytest.mark.parametrize(("nodes", "replicas"), [(1, 0), (2, 1), (3, 1)])
def test_wait_counts_a_majority_and_hidden_records_are_no_keys(nodes, replicas):
    world, indexes = cluster(nodes)
    for index in indexes:
        client = connect(world, 2, index)
        assert (client("DBSIZE"), client("KEYS", "*"), client("RANDOMKEY")) == (0, [], None)
        assert b"db2" not in client("INFO", "keyspace")
        assert decoded(client.ask("SET k v", "WAIT 1 10", "WAITAOF 1 1 10")) == [b"OK", replicas, [1, replicas]]
        assert client("DBSIZE") == 1
        assert b"db2:keys=1," in client("INFO", "keyspace")
        assert b"sloppy\r\n$2\r\nno" in client.ask("RESPKV QUORUM")
        client("FLUSHDB")
        world.run(0.2)


def test_a_refused_choice_of_quorums_says_that_they_do_not_apply():
    world, _ = cluster()
    client = connect(world, 2, 0)
    for choice in ("R 1", "W one", "PR 3", "R 4"):
        assert client.ask(f"RESPKV QUORUM {choice}").startswith(b"-ERR quorums do not apply to a linearizable database")
    # These are kept for the other databases of the connection.
    assert decoded(client.ask("RESPKV QUORUM W all", "RESPKV QUORUM R 1 PR 0", "SELECT 1")) == [b"OK"] * 3
    assert b"$1\r\nr\r\n:1\r\n$1\r\nw\r\n:3\r\n" in client.ask("RESPKV QUORUM")
    assert client.ask("RESPKV QUORUM PR 2") == b"-ERR primary-read-quorum 2 is more than read-quorum 1\r\n"


@pytest.mark.slow
def test_increments_leave_one_entry_whoever_has_led():
    world, (leader, second, _) = cluster()
    client = connect(world, 2, second)
    lines = ["HINCRBY h n 2", "HINCRBYFLOAT h f 0.5", "ZINCRBY z 1.5 m"]
    client.ask(*lines)
    world.crash(leader)
    world.run(1)
    assert decoded(client.ask(*lines)) == [4, b"1", b"3"]
    for key in (b"h", b"z"):
        world.run(0.2)
        (part,) = open_record(world.nodes[second].store.get_whole(PREFIX + key)).parts.values()
        assert {type(part.cells[name]) for name in part.cells} == {bytes}


# --- Limits.


@pytest.mark.slow
def test_a_full_database_refuses_and_never_evicts():
    world, (_, second, _) = cluster(db2_maxmemory="1mb", maxmemory_policy="allkeys-lru")
    client = connect(world, 2, second)
    count = 0
    while (reply := client("SET", count, b"x" * 100_000)) == b"OK" and count < 50:
        count += 1
        world.run(0.2)
    assert (code_of(reply), client("DBSIZE")) == ("OOM", count)
    assert client("DEL", *range(count)) == count
    world.run(2)
    assert client("SET", "k", "v") == b"OK"


@pytest.mark.slow
@pytest.mark.parametrize("loses_leader", [False, True])
def test_with_full_disks_reads_and_deletions_work(loses_leader):
    world, (leader, second, _) = cluster()
    client = connect(world, 2, second)
    client.ask("SET a 1", "SADD s x", "SET e 1 PX 1500", "SET b 2")
    if loses_leader:
        world.crash(leader)
    for index, process in enumerate(world.processes):
        world.arrive(index, turns.Pressure(process.settings.min_free_disk - 1))
    world.run(2)
    assert "min-free-disk" in str(client("SET", "c", 3))
    assert decoded(client.ask("MGET a b c e", "DEL a s", "DBSIZE")) == [[b"1", b"2", None, None], 2, 1]
    assert decoded(client.ask("FLUSHDB", "GET b")) == [b"OK", None]


@pytest.mark.slow
@pytest.mark.parametrize("place", [0, 1], ids=["leader", "forwarded"])
def test_only_a_write_that_is_too_long_by_itself_is_refused(place):
    world, indexes = cluster(proto_max_bulk_len="1mb", peer_queue_limit="4mb")
    client, size_max = connect(world, 2, indexes[place]), world.nodes[0].context.turn.record_bytes_max // 2
    count = size_max // MB + 2
    assert client("SET", "longest", b"x" * MB) == b"OK"
    copies = [f"COPY longest c{each}" for each in range(count)]
    writers = [connect(world, 2, indexes[place]) for _ in range(count + 9)]
    for number, writer in enumerate(writers):
        writer.begin("COPY", "longest", number)
    assert [writer.receive() for writer in writers] == [1] * len(writers)
    client.ask("MULTI", *copies)
    for writer in (writers[0], client, writers[1]):
        writer.begin(*(["EXEC"] if writer is client else ["INCR", "n"]))
    assert "too long for a linearizable database" in str(client.receive())
    assert (writers[0].receive(), writers[1].receive(), client("EXISTS", "c0")) == (1, 2, 0)


# --- Changing the consistency.


@pytest.mark.slow
def test_connected_blocked_and_watching_clients_follow_a_change():
    world = World(3)
    admin, blocked, watching, queued = (connect(world, 2, index % 3) for index in range(4))
    for consistency in ("linearizable", "available"):
        blocked.begin("BLPOP", "q", 0)
        watching("WATCH", "k")
        queued.ask("MULTI", "SET m 1")
        world.run(0.1)
        assert admin("CONFIG", "SET", "db2-consistency", consistency) == b"OK"
        assert "consistency" in str(blocked.receive())
        admin("SET", "k", "changed")
        aborted = decoded(watching.ask("MULTI", "SET k mine", "EXEC"))[-1]
        assert aborted is None or isinstance(aborted, Exception)
        assert queued("EXEC") == [b"OK"]
        assert blocked("MGET", "k", "m") == [b"changed", b"1"]
        admin("FLUSHDB")
        world.run(0.5)


@pytest.mark.slow
def test_several_databases_change_together_or_not_at_all():
    world = World(3)
    client = connect(world, 3)
    assert "must be one of" in str(client("CONFIG", "SET", "db2-consistency", "strong"))
    client("SET", "k", "v")
    change = ["CONFIG", "SET", "db2-consistency", "linearizable", "db3-consistency", "linearizable"]
    assert "database 3 has keys" in str(client(*change))
    assert world.nodes[0].cluster.ring.linearizable == ()
    assert connect(world, 2)("SET", "k", "v") == connect(world, 2)("FLUSHALL") == b"OK"
    world.run(0.5)
    assert client(*change) == b"OK"
    assert [node.cluster.ring.linearizable for node in world.nodes] == [(2, 3)] * 3


@pytest.mark.slow
def test_a_change_switches_the_format_of_an_upgraded_cluster():
    scene = Scene(first_format=2)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    assert scene.ask(1, "SELECT 2", "INCR n") == [b"OK", 1]
    assert all(scene.node(index).cluster.ring.linearizable == (2,) for index in range(3))
