"""Which commands count as uses of their keys. OBJECT FREQ shows that, and needs only an lfu policy."""

import pytest

from respkv.databases import prefix_for, stored
from tests.simulation.scene import Scene
from tests.support.slow_scripts import with_slow_scripts

GET = b"return redis.call('GET', KEYS[1])"
UNDECLARED = b"return redis.call('GET', 'k')"
SLOW = b"for _ = 1, 200 do redis.call('PING') end "
AT_FIRST = 5
READS = {
    "plain": ["GET k"],
    "quorum read": ["MGET k other"],
    "on the leader": ["HGET hash f"],
    "on copies": ["SUNION set other"],
    "blocking": ["XREAD BLOCK 1 STREAMS stream 0"],
    "transaction": ["MULTI", "GET k", "EXEC"],
    "transaction that runs apart": ["MULTI", "GET k", "CLIENT ID", "EXEC"],
    "script": [[b"EVAL", GET, b"1", b"k"]],
    "script without keys": [[b"EVAL", UNDECLARED, b"0"]],
    "script in a transaction": ["MULTI", [b"EVAL", GET, b"1", b"k"], "EXEC"],
    "long script": [[b"EVAL", SLOW + GET, b"1", b"k"]],
    "pattern of BY": ["SORT names BY *"],
    "pattern of GET in a transaction": ["MULTI", "SORT_RO names BY nosort GET *", "EXEC"],
}
KEYS = ("k", "hash", "set", "stream")


def connect(database):
    """Return a client of a node that does not lead `k`. Each use raises the counter of a key by one."""
    world = with_slow_scripts(3, maxmemory_policy="allkeys-lfu", lfu_log_factor="0")
    client = world.connect((world.leader_of(stored(prefix_for(database, is_distributed=True), b"k")) + 1) % 3)
    client.ask(f"SELECT {database}", "SET k 1", "HSET hash f 1", "SADD set a", "XADD stream 1 f 1", "RPUSH names k")
    world.run(3)
    assert [client("OBJECT", "FREQ", key) for key in KEYS] == [AT_FIRST] * len(KEYS)
    return world, client


def uses_by(world, client, commands):
    def total():
        world.run(0.3)
        return sum(client("OBJECT", "FREQ", key) for key in KEYS)

    before = total()
    assert b"-ERR" not in client.ask(*commands)
    return total() - before


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_every_way_of_reading_is_a_use_unless_the_client_has_sent_no_touch(database):
    world, client = connect(database)
    counts = {way: uses_by(world, client, commands) for way, commands in READS.items()}
    # These start again once their leader has asked the replicas about the key, and read it in both runs.
    repeated = ("script without keys", "pattern of GET in a transaction") if database else ()
    assert counts == dict.fromkeys(READS, 1) | dict.fromkeys(repeated, 2)
    assert uses_by(world, client, ["HGET hash f"] * 7) == 7
    assert client("CLIENT", "NO-TOUCH", "ON") == b"OK"
    assert b" flags=T " in client("CLIENT", "INFO")
    assert {way: uses_by(world, client, commands) for way, commands in READS.items()} == dict.fromkeys(READS, 0)
    assert uses_by(world, client, ["TOUCH k", [b"EVAL", GET.replace(b"GET", b"TOUCH"), b"1", b"k"]]) == 2
    assert uses_by(world, client, ["RESET", f"SELECT {database}", "GET k"]) == 1


@pytest.mark.slow
def test_questions_about_a_key_are_no_uses():
    world, client = connect(1)
    questions = ["TYPE k", "TTL k", "PEXPIRETIME k", "EXISTS k", "OBJECT ENCODING k", "MEMORY USAGE k"]
    script = [b"EVAL", GET.replace(b"GET", b"TYPE"), b"1", b"k"]
    commands = [*questions, script, "RESPKV KEY k", "SPUBLISH k text", "WATCH k", "MULTI", *questions, "EXEC"]
    assert uses_by(world, client, commands) == 0


def test_reads_in_another_region_count_where_keys_are_evicted():
    scene = Scene(regions="eu us")
    for index in (0, 1):
        assert scene.ask(index, "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0") == [b"OK"]
    scene.ask(0, "SET k 1")
    scene.run(3)
    for index in (0, 1):
        scene.ask(index, "GET k", "MULTI", "GET k", "EXEC")
    scene.run(1)
    assert max(scene.ask(index, "OBJECT FREQ k")[0] for index in (0, 1)) == AT_FIRST + 4


@pytest.mark.slow_cases
@pytest.mark.parametrize("key", ["k", "hash"])
def test_restore_sets_the_frequency_or_the_idle_time_until_the_next_use(key):
    world, client = connect(1)
    payload = client("DUMP", key)
    world.run(0.3)

    def shown_after(subcommand, *commands):
        for words in commands:
            assert not isinstance(client(*words), Exception)
        world.run(0.3)
        return client("OBJECT", subcommand, key)

    restore = ("RESTORE", key, 0, payload, "REPLACE")
    assert shown_after("FREQ", (*restore, "FREQ", 100)) == 100
    assert shown_after("FREQ", ("TOUCH", key)) == 101
    assert shown_after("FREQ", restore) == AT_FIRST
    assert client("CONFIG", "SET", "db1-maxmemory-policy", "allkeys-lru", "db1-maxmemory", "1gb") == b"OK"
    world.run(3)
    assert shown_after("IDLETIME", (*restore, "IDLETIME", 1000)) == 1000
    assert shown_after("IDLETIME", ("TOUCH", key)) == 0
    assert shown_after("IDLETIME", (*restore, "IDLETIME", 1000), restore) == 0
