"""A node that hangs with blocked clients or a long script costs the clients of other nodes no job and no error."""

from __future__ import annotations

import pytest

from respkv.coordinator.rpc import WAITS
from respkv.leader.internal_names import ISOLATE
from respkv.simulation.long_scripts import ticking_clock
from tests.simulation.ballot_scene import BallotScene

LONG_INCR = b"for _ = 1, 70 do redis.call('PING') end return redis.call('INCR', KEYS[1])"


def block(scene, index, line):
    worker = scene.begin(index, line)
    scene.rest()
    return worker


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "push", ["RPUSH k a b", "EVAL return(redis.call('RPUSH','k','a','b')) 1 other", "RPUSH source a b"]
)
def test_no_job_is_popped_for_a_hung_node(push):
    """The key is named by the push, only used by a script, or filled by blocked moves."""
    scene = BallotScene()
    leader, healthy, hung = scene.replicas
    block(scene, hung, "BLPOP k 0")
    worker = block(scene, healthy, "BLPOP k 0")
    for _ in range(2):
        block(scene, leader, "BLMOVE source k LEFT RIGHT 0")
    scene.process(hung).stop(9.0)
    assert scene.call(leader, push) == 2
    scene.run(1.0)
    assert worker.replies[1] == [b"k", b"a"]
    assert scene.call(leader, "LRANGE k 0 -1") == [b"b"]


@pytest.mark.slow
def test_no_job_is_popped_for_a_hung_node_whose_wait_was_passed_on():
    scene = BallotScene()
    leader, healthy, hung = scene.replicas
    scene.follow(healthy, hung)
    block(scene, hung, "BLPOP k 0")
    scene.process(hung).stop(9.0)
    assert scene.end(scene.begin(leader, "RPUSH k a", "LLEN k")) == [1, 1]


@pytest.mark.slow
def test_no_entry_is_delivered_to_a_consumer_at_a_hung_node():
    scene = BallotScene()
    leader, _, hung = scene.replicas
    assert scene.call(leader, "XGROUP CREATE k g 0 MKSTREAM") == b"OK"
    block(scene, hung, "XREADGROUP GROUP g first NOACK BLOCK 0 STREAMS k >")
    scene.process(hung).stop(9.0)
    assert scene.call(leader, "XADD k 1 f v") == b"1-0"
    assert scene.call(leader, "XREADGROUP GROUP g second STREAMS k >") == [[b"k", [[b"1-0", [b"f", b"v"]]]]]


@pytest.mark.slow
def test_old_waits_are_served_in_order_before_the_next_command():
    scene = BallotScene()
    workers = [block(scene, index, "BLPOP k 0") for index in reversed(scene.replicas)]
    assert scene.end(scene.begin(scene.replicas[0], "RPUSH k a b c", "DEL k")) == [3, 0]
    assert [scene.end(worker)[0][1] for worker in workers] == [b"a", b"b", b"c"]


@pytest.mark.slow
def test_a_worker_whose_node_answers_late_still_gets_its_job():
    scene = BallotScene()
    leader, _, slow = scene.replicas
    worker = block(scene, slow, "BLPOP k 1")
    scene.process(slow).stop(0.3)
    assert scene.call(leader, "RPUSH k a") == 1
    assert scene.end(worker) == [[b"k", b"a"]]


@pytest.mark.slow
def test_neither_a_busy_queue_nor_another_key_needs_a_check():
    scene = BallotScene()
    leader, idle, busy = scene.replicas
    block(scene, idle, "BLPOP quiet 0")
    assert scene.call(busy, "RPUSH k a b") == 2
    checks = scene.trap(lambda message: message.rpc == WAITS.name)
    for _ in range(10):
        worker = scene.begin(busy, "BLPOP k 0", "BLPOP k 0", "BLPOP k 0")
        scene.wait_until(lambda: len(scene.node(leader).executor.waits) == 2, within_s=1.0, step_s=0.001)
        assert scene.call(leader, "RPUSH k a b c") == 3
        assert None not in scene.end(worker)
    assert checks.caught == []


@pytest.mark.slow
@pytest.mark.parametrize("is_claimed", [False, True])
@pytest.mark.parametrize("is_passed_on", [False, True])
def test_a_long_script_at_a_hung_node_frees_the_database_at_the_verdict(is_claimed, is_passed_on):
    scene = BallotScene(look_s=0.02)
    leader, healthy, hung = scene.replicas
    scene.node(leader).scripts.clock = ticking_clock()
    if is_passed_on:
        scene.follow(healthy, hung)
    claim, script = scene.trap(lambda message: message.target == leader and ISOLATE in message.body), scene.begin(hung)
    script.send([[b"EVAL", LONG_INCR, b"1", b"k"]])
    scene.wait_until(lambda: claim.caught, step_s=0.01)
    scene.process(hung).stop(2.0)
    claim.deliver() if is_claimed else claim.remove()
    other = scene.begin(healthy, "INCR k")
    scene.run(1.0)
    assert other.replies[1] == 1
    assert scene.end(script) == [2]
    assert scene.call(healthy, "GET k") == b"2"


@pytest.mark.slow
def test_a_wait_that_is_sent_back_does_not_hide_a_dead_connection():
    def failover_s(line):
        scene = BallotScene()
        leader, successor, third = scene.replicas
        block(scene, successor, line)
        scene.world.network.black_hole((successor, leader))
        began = scene.world.schedule.now
        scene.run(0.25)
        scene.begin(third, "RPUSH k a")
        scene.wait_until(lambda: scene.node(third).coordinator.table.unfit, within_s=3, step_s=0.01)
        return scene.world.schedule.now - began

    assert failover_s("BLPOP k 0") <= failover_s("BLPOP other 0") + 0.01


@pytest.mark.slow
@pytest.mark.parametrize("outage_s", [0.02, 0.1, 0.3])
def test_a_refused_write_does_not_overtake_a_read_that_waits_for_a_long_script(outage_s):
    """Without a majority, the write is refused while the read is held. Then the round of that refusal fails."""
    scene = BallotScene(5, look_s=0.02)
    leader, origin, *others = scene.replicas
    assert scene.call(origin, "SET other old") == b"OK"
    scene.rest()
    scene.node(leader).scripts.clock = ticking_clock()
    claim = scene.trap(lambda message: message.target == leader and ISOLATE in message.body)
    scene.begin(origin).send([[b"EVAL", LONG_INCR, b"1", b"k"]])
    scene.wait_until(lambda: claim.caught, step_s=0.01)
    pipeline = scene.begin(leader, "GET other", "SET other new")
    scene.run(0.05)
    for index in others:
        scene.process(index).kill(power_lost=False)
    scene.run(outage_s)
    for index in others:
        scene.process(index).start()
    assert scene.end(pipeline)[0] in {b"old", "NOQUORUM"}
