"""Databases in a cluster: they never meet, and each one but database 0 has a single leader."""

from collections import Counter

import pytest

from respkv import formats
from respkv.databases import DATABASES, PREFIX_START, prefix_for
from respkv.placement.decoding import decode_ring
from respkv.placement.next_ring import first_ring
from respkv.placement.ring import Member
from tests.simulation.scene import Scene
from tests.support.harness import World


def connect(world, database, index=0):
    client = world.connect(index)
    assert client("SELECT", database) == b"OK"
    return client


@pytest.mark.slow
@pytest.mark.parametrize("cluster_enabled", ["yes", "no"])
def test_keys_of_any_bytes_stay_in_their_database(cluster_enabled):
    world = World(3, cluster_enabled=cluster_enabled)
    names = [b"", b"k", PREFIX_START, *(PREFIX_START + bytes((number,)) + b"k" for number in (0, 1, 2, 16, 255))]
    clients = [connect(world, database, database) for database in range(3)]
    for database, client in enumerate(clients):
        for name in names:
            assert client("SET", name, database) == b"OK"
            assert client("APPEND", name, "!") == 2
    for database, client in enumerate(clients):
        assert [client("GET", name) for name in names] == [b"%d!" % database] * len(names)
        assert sorted(client("KEYS", "*")) == sorted(client("SCAN", 0, "COUNT", 1000)[1]) == sorted(names)
        assert client("KEYS", "k") == [b"k"]
        assert client("DBSIZE") == len(names)


@pytest.mark.slow
def test_flushdb_empties_one_database_and_flushall_all():
    world = World(3)
    clients = [connect(world, database) for database in (0, 1, 15)]
    for flushed in range(3):
        for client in clients:
            client("SET", "string", "v")
            client("SADD", "set", "a")
        assert clients[flushed]("FLUSHDB") == b"OK"
        world.run(0.1)
        assert [client("DBSIZE") for client in clients] == [0 if each == flushed else 2 for each in range(3)]
        assert [client("SCARD", "set") for client in clients] == [int(each != flushed) for each in range(3)]
    assert clients[1]("FLUSHALL") == b"OK"
    assert [client("EXISTS", "string", "set") for client in clients] == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("index", range(5))
def test_scripts_and_transactions_use_any_keys(index):
    client = connect(World(5), 1, index)
    script = "for i = 1, 50 do redis.call('incr', ARGV[1] .. i) end return KEYS"
    assert client("EVAL", script, 2, "a", "b", "n") == [b"a", b"b"]
    assert client("EVAL", script, 0, "n") == []
    for words in (["WATCH", "n1"], ["MULTI"], ["EVAL", script, 0, "n"], ["RENAME", "n7", "x"], ["GET", "x"]):
        client(*words)
    assert client("EXEC") == [[], b"OK", b"3"]
    assert "cannot select" in str(client("EVAL", "return redis.call('select', 2)", 0))


def test_select_in_a_transaction_applies_to_the_commands_after_it():
    client = World(3).connect()
    for words in (["MULTI"], ["SET", "k", "zero"], ["SELECT", 2], ["SET", "k", "two"], ["GET", "k"]):
        client(*words)
    assert client("EXEC") == [b"OK", b"OK", b"OK", b"two"]
    assert (client("GET", "k"), client("RESET"), client("GET", "k")) == (b"two", b"RESET", b"zero")


@pytest.mark.slow
def test_a_blocked_pop_names_the_key_as_the_client_did():
    world = World(3)
    consumer = connect(world, 3, 1)
    consumer.begin("BRPOP", "a", "b", 0)
    world.run(1.0)
    connect(world, 4)("LPUSH", "b", "other")
    connect(world, 3)("LPUSH", "b", "job")
    assert consumer.receive() == [b"b", b"job"]


def test_the_error_names_the_directive_that_limits_select():
    assert "`databases 1`" in str(World(databases="1").connect()("SELECT", 1))


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5, 7, 20])
@pytest.mark.parametrize("is_distributed", [True, False])
def test_databases_are_placed_evenly_and_neighbours_have_different_leaders(count, is_distributed):
    members = [Member(f"{number:040x}") for number in range(count)]
    ring = first_ring(members, ring_size=64, format_in_use=formats.DATABASES.format, is_distributed=is_distributed)
    assert decode_ring(ring.encoded) == ring
    sets = ring.sets[ring.size :]
    assert len(sets) == DATABASES - is_distributed
    leaders = [replicas[0] for replicas in sets]
    assert len(set(leaders[:count])) == min(count, len(sets))
    assert max(Counter(leaders).values()) <= len(sets) / count + 1
    assert max(Counter(place for replicas in sets for place in replicas).values()) <= 3 * len(sets) / count + 1


@pytest.mark.slow
def test_select_switches_an_upgraded_cluster_and_names_the_nodes_that_are_behind():
    scene = Scene(first_format=2)
    old = scene.process(2)
    for newest_format in (3, formats.NEWEST):
        old.kill()
        old.newest_format = newest_format
        old.start()
        scene.run(3.0)
        selected, _ = scene.ask(0, "SELECT 1", "SET k v")
        assert ("behind and must be upgraded" in str(selected)) == (newest_format == 3)
    assert scene.ask(1, "SELECT 1", "GET k", "FLUSHDB", "SELECT 0", "GET k") == [b"OK", b"v", b"OK", b"OK", b"v"]


@pytest.mark.slow
def test_databases_move_with_the_ring_and_survive_restarts():
    scene = Scene(nodes=5, newcomers=2)
    for database in range(DATABASES):
        scene.ask(0, f"SELECT {database}", *(f"RPUSH k{number} {database}" for number in range(10)))
    scene.process(3).start()
    scene.process(4).start()
    scene.run(5.0)
    scene.wait_for_rest()
    keys = [prefix_for(database, is_distributed=True) for database in range(1, DATABASES)]
    assert Counter(process.index for key in keys for process in scene.world.primaries(key))[4] >= 8
    for process in scene.world.processes:
        process.kill()
        process.start()
    scene.run(5.0)
    for database in range(DATABASES):
        assert scene.ask(4, f"SELECT {database}", "DBSIZE", "LPOP k7") == [b"OK", 10, b"%d" % database]


@pytest.mark.slow
def test_wait_counts_the_copies_of_the_last_write_also_after_another_select():
    world = World(3, db1_write_quorum="1", db2_write_quorum="all")
    client = connect(world, 1, (world.leader_of(prefix_for(1, is_distributed=True)) + 1) % 3)
    assert (client("INCR", "n"), client("SELECT", 2), client("WAIT", 2, 10)) == (1, b"OK", 0)
