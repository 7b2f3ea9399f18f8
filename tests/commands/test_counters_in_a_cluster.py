"""The counters of INFO while commands are under way, and while nodes are away."""

import pytest

from tests.simulation.scene import Scene, both_ways

FAILURES = ("reads_refused", "writes_refused", "read_timeouts", "write_timeouts")


def counted(scene, *names):
    (text,) = scene.ask(0, "INFO stats quorum")
    found = dict(line.removeprefix("respkv_").split(":", 1) for line in text.decode().split("\r\n") if ":" in line)
    return [int(found[name]) for name in names]


def test_a_get_is_neither_a_hit_nor_a_miss_until_it_is_answered():
    scene = Scene(nodes=3)
    scene.ask(0, "SET k v", "SET brief v EX 100", "GET k", "GET brief", "GET missing")
    assert counted(scene, "keyspace_hits", "keyspace_misses") == [2, 1]
    scene.cut(*both_ways(0, 1, 2))
    scene.send(0, "GET missing", "GET k")
    scene.run(0.05)
    assert counted(scene, "keyspace_hits", "keyspace_misses") == [2, 1]
    scene.mend(*both_ways(0, 1, 2))
    scene.run(0.5)
    assert counted(scene, "keyspace_hits", "keyspace_misses") == [3, 2]


@pytest.mark.slow
def test_refusals_and_timeouts_are_those_that_clients_get():
    scene = Scene(nodes=3)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    scene.wait_for_rest()
    assert scene.ask(0, "SELECT 2", "SET k v PX 3000", "SELECT 0", "SADD s a", "PEXPIRE s 3000")[-1] == 1
    scene.cut(*both_ways(0, 1, 2))
    for line in ("GET a", "GET a", "MGET a b", "SET b 1", "SET b 2"):
        scene.send(0, line)
    scene.run(20)
    assert counted(scene, *FAILURES) == [0, 0, 3, 2]
    scene.ask(0, "GET a", "HGET a f", "SET a 1", "INCR a", "MULTI", "SET a 1", "EXEC")
    assert counted(scene, *FAILURES) == [2, 3, 3, 2]
    scene.ask(0, "SELECT 2", "GET k", "SET k 1")
    assert counted(scene, *FAILURES) == [3, 4, 3, 2]


@pytest.mark.slow
def test_the_errors_that_a_script_makes_are_neither_refusals_nor_timeouts():
    scene = Scene(nodes=3)
    key = scene.key_of(primary=1)
    for code in ("NOQUORUM", "CLUSTERDOWN", "TIMEOUT"):
        for name, verb in (("EVAL", "return"), ("EVAL", "error"), ("EVAL_RO", "return")):
            (reply,) = scene.ask(0, f"{name} {verb}({{err='{code}\\32locked'}}) 1 {key}")
            assert str(reply).startswith(f"{code} locked")
    assert counted(scene, *FAILURES) == [0, 0, 0, 0]
    scene.cut(*both_ways(0, 1, 2))
    lines = [f"EVAL return(redis.call('INCR',KEYS[1])) 1 {each}" for each in (key, scene.key_of(primary=0))]
    for line in lines:
        scene.send(0, line)
    scene.run(20)
    scene.ask(0, *lines)
    assert counted(scene, *FAILURES) == [0, 2, 0, 2]
