"""What queries see just after a node has returned. Seeds of the simulator have found these."""

import pytest

from respkv.databases import linearizable_prefix
from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow

COUNT = "FT.SEARCH i * LIMIT 0 0"


def stop_in_order(scene, index, *, seconds=0.5):
    scene.process(index).terminate(restart_after_s=1000.0)
    scene.wait_until(lambda: scene.process(index).node is None, step_s=0.05)
    scene.run(seconds)


@pytest.mark.parametrize("seed", range(3))
def test_a_node_learns_what_was_created_and_flushed_before_it_answers(seed):
    scene = Scene(seed=seed, directives={"cluster-enabled": "no"})
    assert scene.ask(0, "FT.CREATE flushed SCHEMA t TAG", "HSET old t a") == [b"OK", 1]
    stop_in_order(scene, 2)
    assert scene.ask(0, "FLUSHDB", "FT.CREATE i SCHEMA t TAG") == [b"OK", b"OK"]
    scene.run(0.5)
    scene.process(2).start()
    assert scene.ask(2, COUNT, "FT._LIST") == [[0], [b"i"]]


def test_hints_of_other_databases_do_not_turn_a_query_from_the_leader_of_a_linearizable_one():
    """The other replica has missed a write, for which it gets no hint."""
    slow = {"handoff-rate-min": "1024", "handoff-rate-max": "1024", "anti-entropy-interval": "0"}
    scene = Scene(linearizable=3, directives=slow)
    leader, missing, third = (each.index for each in scene.world.primaries(linearizable_prefix(3)))
    assert scene.ask(leader, "SELECT 3", "FT.CREATE i SCHEMA t TAG") == [b"OK", b"OK"]
    stop_in_order(scene, missing)
    assert scene.ask(leader, "HSET one t a") + scene.ask(leader, "HSET two t a") == [1, 1]
    scene.run(1.0)
    scene.process(missing).start()
    scene.wait_for_rest()
    # Otherwise the broken link would move the lead.
    scene.pose_as_earlier_release(missing)
    scene.cut((third, leader), breaks=True)
    scene.run(1.0)
    assert scene.ask(third, *[f"SET k{number} {'x' * 1000}" for number in range(200)]) == [b"OK"] * 200
    scene.mend((third, leader), breaks=True)
    scene.run(3.0)
    assert scene.node(leader).live.behind() == {scene.process(leader).me}
    assert scene.ask(leader, COUNT) == [[2]]


@pytest.mark.parametrize("is_third_away", [False, True])
def test_the_leader_of_a_linearizable_database_does_not_answer_before_it_has_what_it_missed(is_third_away):
    """It leads as soon as it is back, and reads each key from a majority. Its index only follows its own store."""
    scene = Scene(linearizable=3, directives={"request-timeout": "4000"})
    leader, second, third = (each.index for each in scene.world.primaries(linearizable_prefix(3)))
    assert scene.ask(second, "SELECT 3", "FT.CREATE i SCHEMA t TAG") == [b"OK", b"OK"]
    scene.run(2.0)
    stop_in_order(scene, leader)
    assert scene.ask(second, *[f"HSET k{number} t a" for number in range(20)]) == [1] * 20
    scene.run(1.0)
    scene.process(leader).start()
    scene.run(0.2)
    if is_third_away:
        stop_in_order(scene, third, seconds=0.0)
    for step in range(20):
        assert scene.ask(second, f"HSET new{step} t a", COUNT) == [1, [21 + step]]
        scene.run(0.1)


@pytest.mark.parametrize("seed", [1, 2])
def test_a_node_does_not_answer_before_it_has_met_the_node_that_holds_its_hints(seed):
    """It serves once it has a quorum. The other replicas lack hints too, because it sends its last writes again."""
    scene = Scene(seed=seed, delay_s=(0.0001, 0.005))
    scene.ask(0, "FT.CREATE i SCHEMA t TAG")
    scene.ask(2, *[f"HSET k{number} t old" for number in range(40)])
    stop_in_order(scene, 2, seconds=0.3)
    assert scene.ask(0, *[f"HSET k{number} t new" for number in range(40)]) == [0] * 40
    scene.process(2).start()
    assert [scene.ask(step % 3, "FT.SEARCH i @t:{new} LIMIT 0 0") for step in range(12)] == [[[40]]] * 12


def test_only_the_first_query_waits_for_a_member_that_stays_away():
    scene = Scene()
    assert scene.ask(0, "FT.CREATE i SCHEMA t TAG", "HSET k t a") == [b"OK", 1]
    scene.run(1.0)
    for index in range(3):
        scene.process(index).kill()
    for index in range(2):
        scene.process(index).start()
    scene.run(2.0)
    (first, first_s), (second, second_s) = scene.timed(0, COUNT), scene.timed(0, COUNT)
    assert first == second == [[1]]
    assert first_s < 0.7
    assert second_s < 0.05


def test_a_node_without_a_cluster_does_not_deny_that_an_index_exists():
    scene = Scene(nodes=4, newcomers=1)
    assert scene.ask(0, "FT.CREATE i SCHEMA t TAG") == [b"OK"]
    scene.cut(*both_ways(3, 0, 1, 2))
    scene.process(3).start()
    for line in (COUNT, "FT.INFO i", "FT._LIST", "FT.DROPINDEX i"):
        client = scene.send(3, line)
        scene.wait_until(lambda client=client: not client.waiting)
        assert "belongs to no cluster yet" in str(client.replies)


def test_a_query_does_not_ask_a_replica_that_lacks_the_last_writes():
    scene = Scene()
    assert scene.ask(0, "SELECT 1", "FT.CREATE i SCHEMA t TAG") == [b"OK", b"OK"]
    scene.run(1.0)
    leader, *_, last = (each.index for each in scene.world.primaries_of(scene.node(0).store.layout.first(1)))
    scene.cut((leader, last))
    assert scene.ask(leader, "SELECT 1", "HSET k t a")[1] == 1
    (second,) = {0, 1, 2} - {leader, last}
    assert scene.ask(second, "SELECT 1", COUNT)[1] == [1]
