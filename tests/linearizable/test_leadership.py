"""Linearizable databases in a simulated cluster, one situation at a time."""

import pytest

from respkv.config.shared_config import flush_stamps_in
from respkv.consensus.ballots import writes_in
from respkv.databases import linearizable_prefix
from respkv.linearizable import leadership
from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways
from tests.support.replies import code_of

PREFIX = linearizable_prefix(2)


class Database:
    """Database 2 of a scene, and the indexes of its replicas with the leader first."""

    def __init__(self, **scenario):
        directives = {"db2-consistency": "linearizable"} | scenario.pop("directives", {})
        self.scene = Scene(directives=directives, **scenario)
        self.replicas = [process.index for process in self.scene.world.primaries(PREFIX)]

    def ask(self, index, *lines):
        return self.scene.ask(index, "SELECT 2", *lines)[1:]

    def send(self, index, line):
        return self.scene.send(index, "SELECT 2", line)

    def holders(self, key):
        processes = [self.scene.process(index) for index in self.replicas]
        return [each.index for each in processes if each.node and held_record(each, PREFIX + key.encode())]


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_commands_of_all_kinds_through_any_node(count):
    db = Database(nodes=count, directives={"replication-factor": str(min(count, 3))})
    for index in range(count):
        assert db.ask(index, "INCR n", "GET n", "RPUSH l a", "HINCRBY h f 2", "MSET a 1 b 2", "MGET a b") == [
            index + 1,
            b"%d" % (index + 1),
            index + 1,
            2 * index + 2,
            b"OK",
            [b"1", b"2"],
        ]
    script = "redis.call('set',redis.call('get','a'),'x')return(redis.call('lpop','l'))"
    assert db.ask(0, f"EVAL {script} 0", "GET 1", "WATCH a", "MULTI", "INCR a", "EXEC")[::5] == [b"a", [2]]
    assert db.ask(0, "DEL a", "DBSIZE", "FLUSHDB", "KEYS *") == [1, 4 + (count > 1), b"OK", []]


@pytest.mark.slow
def test_a_minority_refuses_and_the_majority_goes_on():
    db = Database()
    leader, second, third = db.replicas
    assert db.ask(leader, "SET lock one NX") == [b"OK"]
    cut = both_ways(leader, second, third)
    db.scene.cut(*cut)
    assert [code_of(reply) for reply in db.ask(leader, "GET lock")] == ["NOQUORUM"]
    db.scene.run(5.0)
    assert [code_of(reply) for reply in db.ask(leader, "SET other x", "GET lock")] == ["NOQUORUM"] * 2
    assert db.ask(third, "SET lock two NX", "DEL lock", "SET lock two NX") == [None, 1, b"OK"]
    db.scene.mend(*cut)
    db.scene.wait_for_rest()
    assert db.ask(leader, "MGET lock other") == [[b"two", None]]


@pytest.mark.slow
def test_a_write_of_unknown_fate_is_in_no_store_and_takes_effect_whole():
    db = Database()
    leader, second, third = db.replicas
    db.ask(leader, "MSET a 0 b 0", "RPUSH l 0")
    deaf = [(second, leader), (third, leader)]
    db.scene.cut(*deaf)
    client = db.scene.send(leader, "SELECT 2", "MULTI", "INCR a", "INCR b", "RPUSH l 1", "EXEC")
    # The next leader takes over after half a second, and finishes the write.
    db.scene.run(0.4)
    assert all(held_record(each, PREFIX + b"a").endswith(b"0") for each in db.scene.world.processes)
    db.scene.wait_until(lambda: not client.waiting)
    assert code_of(client.replies[-1]) == "TIMEOUT"
    db.scene.mend(*deaf)
    db.scene.wait_for_rest()
    assert db.ask(third, "MGET a b", "LRANGE l 0 -1") == [[b"1", b"1"], [b"0", b"1"]]


@pytest.mark.slow
def test_with_one_link_cut_the_clients_of_all_nodes_share_one_lock():
    db = Database()
    db.scene.cut(*both_ways(*db.replicas[:2]))
    db.scene.run(8.0)
    assert [db.ask(index, "INCR n")[0] for index in db.replicas] == [1, 2, 3]


@pytest.mark.slow
def test_commands_at_an_outvoted_node_do_not_wait_for_its_pauses():
    db = Database()
    db.scene.cut(*both_ways(*db.replicas[:2]))
    db.scene.run(8.0)
    for count in range(1, 21):
        sent = db.send(db.replicas[1], "INCR n")
        db.scene.run(0.07)
        assert sent.replies == [b"OK", count]


@pytest.mark.slow
def test_a_node_without_a_copy_avoids_a_leader_that_is_cut_off_from_the_other_replicas():
    db = Database(nodes=5)
    outsider = min(set(range(5)) - set(db.replicas))
    cut = both_ways(*db.replicas)
    db.scene.cut(*cut)
    db.scene.run(6.0)
    assert db.ask(outsider, "INCR n", "GET n") == [1, b"1"]
    db.scene.mend(*cut)
    db.scene.run(3.0)
    assert db.ask(outsider, "INCR n") == [2]


@pytest.mark.slow
def test_the_next_leader_has_the_last_write_of_a_killed_one():
    db = Database()
    leader, second, _ = db.replicas
    assert db.ask(leader, "SADD s a", "INCR n") == [1, 1]
    db.scene.process(leader).kill(power_lost=False)
    db.scene.run(0.5)
    assert db.ask(second, "SCARD s", "INCR n") == [1, 2]


@pytest.mark.slow
def test_a_blocked_pop_gets_an_element_or_a_confirmed_nil():
    db = Database()
    leader, second, third = db.replicas
    waiting, short = db.send(second, "BLPOP q 0"), db.send(third, "BLPOP other 0.3")
    db.scene.run(1.0)
    assert db.ask(leader, "RPUSH q job", "RPUSH other late") == [1, 1]
    db.scene.run(0.1)
    assert (waiting.replies[1], short.replies[1]) == ([b"q", b"job"], None)
    assert db.ask(third, "LLEN q", "LLEN other") == [0, 1]


@pytest.mark.slow
def test_expired_keys_are_deleted_by_the_leader_and_reaped():
    db = Database(directives={"tombstone-grace": "2"})
    db.ask(0, "SET s v PX 200", "SADD c a", "PEXPIRE c 200")
    db.scene.wait_until(lambda: not db.holders("s") and not db.holders("c"))
    assert all(writes_in(node.local.acceptor.proposal(2)) == ([], []) for _, node in db.scene.world.nodes())


@pytest.mark.slow
def test_consistency_changes_only_while_the_database_is_empty_and_all_are_up():
    scene = Scene()
    scene.ask(1, "SELECT 2", "SET k v")
    assert "only change while it is empty" in str(scene.ask(0, "CONFIG SET db2-consistency linearizable")[0])
    assert scene.ask(1, "DEL k") == [1]
    scene.process(2).kill()
    assert "all members must be up" in str(scene.ask(0, "CONFIG SET db2-consistency linearizable")[0])
    scene.process(2).start()
    scene.run(3.0)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    assert scene.ask(2, "CONFIG GET db2-consistency") == [[b"db2-consistency", b"linearizable"]]
    assert scene.ask(1, "SET k v", "FLUSHALL", "GET k") == [b"OK", b"OK", None]
    assert held_record(scene.process(0), PREFIX + b"k")
    assert scene.ask(0, "CONFIG SET db2-consistency available") == [b"OK"]
    assert scene.ask(1, "SET k w", "KEYS *") == [b"OK", [b"k"]]


@pytest.mark.slow
def test_a_node_that_has_left_need_not_be_up_for_a_change_of_the_consistency():
    scene = Scene(nodes=4)
    leaver = scene.process(3)
    assert scene.ask(0, f"RESPKV LEAVE {leaver.me}") == [b"OK"]
    scene.wait_until(lambda: leaver.me not in scene.node(0).context.cluster.ring.active)
    leaver.kill()
    scene.run(1.0)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable", "SELECT 2", "INCR n") == [b"OK", b"OK", 1]


@pytest.mark.slow
def test_nothing_crosses_the_border():
    db = Database()
    assert [code_of(reply) for reply in db.ask(0, "SET k v", "MOVE k 1", "COPY k k DB 0")] == [
        b"OK",
        "CROSSSLOT",
        "CROSSSLOT",
    ]
    assert code_of(db.ask(0, "MULTI", "DEL k", "SELECT 1", "SET k v", "EXEC")[-1]) == "EXECABORT"
    assert db.ask(0, "GET k") == [b"v"]


@pytest.mark.slow
def test_a_move_under_load_causes_no_error():
    db = Database(nodes=6, newcomers=3)
    scene, count = db.scene, 0

    def increment_until(condition):
        nonlocal count
        while not condition():
            count += 1
            assert db.ask(3, "INCR n", "RPUSH l x") == [count, count]

    for index in (3, 4, 5):
        scene.process(index).start()
    scene.wait_until(lambda: scene.node(3).cluster.is_bootstrapped, step_s=0.01)
    scene.run(0.5)
    increment_until(lambda: len(scene.node(3).cluster.ring.voters) == 6)
    old = {scene.process(index).me for index in range(3)}
    assert scene.ask(3, f"RESPKV LEAVE {' '.join(sorted(old))}") == [b"OK"]
    increment_until(lambda: old.isdisjoint(scene.node(3).cluster.ring.holders))
    assert db.ask(5, "GET n", "LLEN l") == [b"%d" % count, count]


@pytest.mark.slow
def test_a_database_that_turns_linearizable_during_flushall_gets_no_floor():
    db = Database(delay_s=(0.005, 0.005))
    db.ask(0, "MSET " + " ".join(f"k{number} v" for number in range(10_000)))
    flushing = db.scene.send(0, "FLUSHALL")
    assert db.scene.ask(1, "CONFIG SET db3-consistency linearizable") == [b"OK"]
    assert flushing.replies == [None]
    db.scene.wait_until(lambda: flushing.replies[0])
    assert flushing.replies == [b"OK"]
    assert set(flush_stamps_in(db.scene.node(0).context.cluster.config)) == set(range(16)) - {2, 3}


@pytest.mark.slow
def test_scripts_with_computed_keys_run_while_other_databases_fill_the_known_keys(monkeypatch):
    monkeypatch.setattr(leadership, "KNOWN_BYTES_MAX", 500)
    databases = range(1, 5)
    scene = Scene(nodes=3, directives={f"db{number}-consistency": "linearizable" for number in databases})
    script = "redis.call('incr','a'..ARGV[1])redis.call('incr','b'..ARGV[1])return(redis.call('incr','n'))"
    for count in range(1, 11):
        readers = [scene.send(0, f"SELECT {number}", f"EVAL {script} 0 {count}") for number in databases]
        scene.run(1.0)
        assert [reader.replies for reader in readers] == [[b"OK", count]] * len(databases)
