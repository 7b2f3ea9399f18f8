"""Databases with a limit: which keys are evicted, and what clients see when none can be."""

import pytest

from respkv.config.eviction import EVICTION_POLICIES
from respkv.databases import prefix_for, stored
from respkv.node import turns
from tests.support.harness import World

VALUE = "v" * 800
KEY_BYTES = 1050
"""A little more than a key with this value takes."""
OOM = "OOM command not allowed when used memory > 'maxmemory'."


def connect(world, database, index=0):
    client = world.connect(index)
    assert client("SELECT", database) == b"OK"
    return client


def limit(client, database, keys_count, policy):
    names = f"db{database}-maxmemory", f"db{database}-maxmemory-policy"
    assert client("CONFIG", "SET", names[0], keys_count * KEY_BYTES, names[1], policy) == b"OK"


def fill(client, name, count, options=""):
    assert client.ask(*(f"SET {name}{number} {VALUE} {options}" for number in range(count))) == b"+OK\r\n" * count


def left(client, name):
    return len(client("KEYS", f"{name}*"))


def used_bytes(node, *databases):
    layout = node.store.layout
    return sum(node.store.live_bytes(each) for database in databases for each in layout.ranges_of(database))


def leader_of(world, database):
    return world.leader_of(prefix_for(database, is_distributed=True) + b"k")


def evicted_count(world):
    return sum(node.statistics.evicted_keys for node in world.nodes)


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("policy", [each for each in EVICTION_POLICIES if each != "noeviction"])
def test_each_policy_evicts_down_to_the_limit_on_all_replicas(policy, database):
    world = World(3)
    cache, other = connect(world, database), connect(world, 2)
    fill(other, "other", 20, "EX 1000")
    fill(cache, "lasting", 20)
    fill(cache, "brief", 280, "EX 1000")
    limit(cache, database, 150, policy)
    world.run(1)
    assert all(140 * KEY_BYTES < used_bytes(node, database) <= 150 * KEY_BYTES for node in world.nodes)
    assert cache("DBSIZE") == 300 - evicted_count(world)
    assert other("DBSIZE") == 20
    assert policy.startswith("allkeys") or left(cache, "lasting") == 20


@pytest.mark.slow
@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize(
    ("policy", "kept"),
    [("allkeys-lru", "recent"), ("allkeys-lfu", "frequent"), ("allkeys-lrm", "written"), ("volatile-ttl", "late")],
)
def test_a_policy_keeps_its_keys_whichever_node_has_served_them(policy, kept, is_cold):
    world = World(4, read_quorum="1")
    cache = connect(world, 1, (leader_of(world, 1) + 1) % 4)
    limit(cache, 1, 1000, policy)
    for name in ("late", "frequent", "recent", "written"):
        fill(cache, name, 60, "EX 9000" if name == "late" else "EX 1000")
        world.run(0.2)
    for name in ["frequent"] * 5 + ["late", "recent"]:
        cache.ask(*(f"GET {name}{number}" for number in range(60) for _ in range(10 if name == "frequent" else 1)))
        world.run(0.2)
    if is_cold:
        world.processes[leader_of(world, 1)].flush_to_tables()
    limit(cache, 1, 100, policy)
    world.run(2)
    assert cache("DBSIZE") <= 105
    assert left(cache, kept) >= 57


@pytest.mark.slow
def test_object_shows_the_use_of_a_key():
    world = World(3, lfu_log_factor="0")
    cache = connect(world, 1, (leader_of(world, 1) + 1) % 3)
    limit(cache, 1, 100, "allkeys-lfu")
    cache("SET", "k", "v")
    world.run(5)
    assert (cache("OBJECT", "FREQ", "k"), cache("TTL", "k"), cache("OBJECT", "IDLETIME", "k")) == (5, -1, 4)
    cache.ask("GET k", "STRLEN k")
    cache("EVAL", "return redis.call('GET', KEYS[1])", 1, "k")
    world.run(0.5)
    assert (cache("OBJECT", "FREQ", "k"), cache("OBJECT", "IDLETIME", "k")) == (8, 0)
    world.run(61)
    assert cache("OBJECT", "FREQ", "k") == 7


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_a_full_database_refuses_what_adds_data_on_every_node(policy):
    world = World(4)
    clients = [connect(world, 1, index) for index in range(4)]
    fill(clients[0], "k", 12)
    clients[0]("RPUSH", "jobs", "a")
    limit(clients[0], 1, 10, policy)
    world.run(3)
    for client in clients:
        for words in (("SET", "a", 1), ("MSET", "a", 1, "b", 2), ("INCR", "a"), ("LPUSH", "a", 1)):
            assert str(client(*words)) == OOM
        assert OOM in str(client("EVAL", "return redis.call('SET', 'a', 1)", 0))
        assert client.ask("MULTI", "SET a 1", "EXEC").endswith(f"discarded because of: {OOM}\r\n".encode())
        assert client("GET", "k0") == VALUE.encode()
    client = clients[0]
    assert connect(world, 2)("SET", "a", 1) == b"OK"
    assert client.ask("MULTI", "SELECT 2", "SET a 1", "SELECT 1", "EXEC").endswith(b"*3\r\n" + b"+OK\r\n" * 3)
    assert client("EVAL", "return redis.call('RPUSH', 'active', redis.call('LPOP', 'jobs'))", 0) == 1
    assert client("EVAL", "#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[1])", 1, "n") == 1
    assert client("DEL", "k0", "k1", "k2", "k3", "k4") == 5
    world.run(0.1)
    assert [client("SET", "a", 1) for client in clients] == [b"OK"] * 4
    assert evicted_count(world) == 0


@pytest.mark.slow
def test_the_limit_of_a_node_is_shared_by_the_databases_without_a_policy():
    world = World(3)
    queue, first, second = (connect(world, database) for database in (3, 0, 1))
    assert queue("CONFIG", "SET", "db3-maxmemory-policy", "noeviction") == b"OK"
    fill(queue, "job", 300)
    fill(first, "k", 200)
    fill(second, "k", 200)
    # Only one node has the limit, and it does not lead database 1.
    small = world.connect((leader_of(world, 1) + 1) % 3)
    assert small("CONFIG", "SET", "maxmemory", 200 * KEY_BYTES, "maxmemory-policy", "allkeys-lru") == b"OK"
    world.run(2)
    assert all(190 * KEY_BYTES < used_bytes(node, 0, 1) <= 200 * KEY_BYTES for node in world.nodes)
    assert all(50 < client("DBSIZE") < 150 for client in (first, second))
    assert queue("DBSIZE") == 300


@pytest.mark.slow
def test_the_limit_of_a_node_counts_for_databases_with_a_policy_and_no_limit_of_their_own():
    world = World(3, maxmemory=str(200 * KEY_BYTES))
    plain, by_use, by_expiry, limited = (connect(world, database) for database in (0, 1, 2, 3))
    policies = "db1-maxmemory-policy allkeys-lru db2-maxmemory-policy volatile-ttl"
    assert plain("CONFIG", "SET", *policies.split()) == b"OK"
    limit(limited, 3, 400, "allkeys-lru")
    fill(by_expiry, "lasting", 20)
    for client in (plain, limited, by_use, by_expiry):
        fill(client, "k", 250, "EX 1000")
    world.run(2)
    assert all(180 * KEY_BYTES < used_bytes(node, 1, 2) <= 200 * KEY_BYTES for node in world.nodes)
    assert all(40 < client("DBSIZE") < 160 for client in (by_use, by_expiry))
    assert (left(by_expiry, "lasting"), plain("DBSIZE"), limited("DBSIZE")) == (20, 250, 250)


@pytest.mark.slow
def test_writers_wait_while_eviction_is_behind():
    world = World(4, write_quorum="1", request_timeout="5000")
    leader = leader_of(world, 1)
    cache = connect(world, 1, (leader + 1) % 4)
    limit(cache, 1, 100, "allkeys-random")
    world.run(0.2)
    # As if many evictions waited for their quorum.
    world.nodes[leader].caches._eviction._under_way_count += 10_000
    for _ in range(10):
        cache.post(*(f"SET k{world.now}:{number} {VALUE}" for number in range(100)))
        world.run(0.05)
    assert 300 < cache.output.count(b"+OK") <= 500
    world.nodes[leader].caches._eviction._under_way_count -= 10_000
    assert cache.replies(1000) == b"+OK\r\n" * 1000
    world.run(1)
    assert cache("DBSIZE") <= 105


@pytest.mark.slow
def test_collections_count_while_they_are_open_and_are_evicted_with_an_event():
    world = World(3, notify_keyspace_events="Ee")
    cache, listener = connect(world, 1), world.connect(1)
    listener("SUBSCRIBE", "__keyevent@1__:evicted")
    limit(cache, 1, 1000, "allkeys-lru")
    for name, count in (("large", 600), ("open", 100), ("small", 2)):
        cache.ask(*(f"HSET {name} {number} {VALUE}" for number in range(count)))
        world.run(0.3)
    assert all(702 * 800 < used_bytes(node, 1) < 702 * 900 for node in world.nodes)
    before = used_bytes(world.nodes[0], 1)
    world.run(15)
    world.processes[0].flush_to_tables()
    assert used_bytes(world.nodes[0], 1) == pytest.approx(before, abs=1000)
    limit(cache, 1, 200, "allkeys-lru")
    assert listener.receive() == [b"message", b"__keyevent@1__:evicted", b"large"]
    assert sorted(cache("KEYS", "*")) == [b"open", b"small"]
    assert cache("DEL", "open", "small") == 2
    world.run(0.1)
    assert [used_bytes(node, 1) for node in world.nodes] == [0, 0, 0]
    assert "evicted_keys:1\r\n" in world.connect(leader_of(world, 1))("INFO", "stats").decode()


@pytest.mark.slow_cases
@pytest.mark.parametrize("delay_s", [step / 500 for step in range(6)])
def test_a_write_during_an_eviction_is_not_lost(delay_s):
    world = World(3, delay_s=(0.002, 0.002))
    leader = leader_of(world, 1)
    writer = connect(world, 1, (leader + 1) % 3)
    writer("SET", "k", VALUE * 2)
    world.run(0.1)
    # The leader hears of the write only after it has evicted the key.
    world.slow_s[(leader + 1) % 3, leader] = 0.05
    settings = world.processes[leader].settings
    settings.update({"db1-maxmemory": str(KEY_BYTES), "db1-maxmemory-policy": "allkeys-lru"})
    world.nodes[leader].caches.follow_settings()
    world.arrive(leader)
    world.run(delay_s)
    assert writer("SET", "k", "short") == b"OK"
    world.run(1)
    assert writer("GET", "k") == b"short"
    assert len({node.store.get(stored(prefix_for(1, is_distributed=True), b"k")) for node in world.nodes}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("nodes_count", [1, 3])
def test_keys_can_be_deleted_in_every_way_while_all_disks_are_full(nodes_count):
    world = World(nodes_count, tombstone_grace="1")
    distributed, cache = connect(world, 0), connect(world, 1)
    for client in (distributed, cache):
        fill(client, "k", 20)
        client.ask("SADD set a", "HSET brief a 1", "PEXPIRE brief 3000")
    for index in range(nodes_count):
        world.arrive(index, turns.Pressure(0))
    world.run(2)
    for client in (distributed, cache):
        refused, deleted = client.ask("INCR {k0}n", "DEL k0").split(b"\r\n", 1)
        assert (b"min-free-disk" in refused, deleted) == (True, b":1\r\n")
        assert client("unlink", "k1", "k2", "set") == 3
    limit(cache, 1, 10, "allkeys-lru")
    world.run(30)
    for node in world.nodes:
        assert node.store.keys_count() == 17 + 10
        assert not any(node.store.key_counts.reapable)
    assert (distributed("FLUSHDB"), distributed("DBSIZE"), cache("FLUSHALL"), cache("DBSIZE")) == (b"OK", 0, b"OK", 0)


@pytest.mark.slow
def test_nothing_runs_once_no_database_has_a_limit():
    world = World(3)
    client = connect(world, 1)
    limit(client, 1, 10, "allkeys-lru")
    fill(client, "k", 20)
    limit(client, 1, 0, "allkeys-lru")
    world.run(3)
    assert all(node.caches.next_due() == float("inf") and node.executor.keyspace.room is None for node in world.nodes)


@pytest.mark.slow
def test_a_full_replica_stores_the_deletions_that_travel_with_other_writes():
    world = World(3)
    leader = leader_of(world, 1)
    cache, full = connect(world, 1, leader), (leader + 1) % 3
    fill(cache, "k", 2)
    world.run(0.1)
    world.arrive(full, turns.Pressure(0))
    assert cache.ask("APPEND new v", "DEL k0") == b":1\r\n:1\r\n"
    world.run(0.1)
    assert [node.store.keys_count() for node in world.nodes] == [1 if index == full else 2 for index in range(3)]
