"""A pipeline keeps its order when its first part waits for a long script, while the rest is in a later batch."""

import pytest

from respkv.leader.executor import Executor
from respkv.leader.internal_names import ISOLATE
from respkv.linearizable.leadership import _Leadership
from respkv.simulation.long_scripts import ticking_clock
from tests.simulation.ballot_scene import BallotScene

pytestmark = pytest.mark.slow
PIPELINE = ["APPEND k +", "EVAL return(redis.call('APPEND','k','!')) 2 k unread"]
LONG = b"for _ = 1, 70 do redis.call('PING') end return redis.call('GET', KEYS[1])"


@pytest.fixture(autouse=True)
def one_command_in_each_batch(monkeypatch):
    """This happens when each command needs large values from the disk."""
    kind_of = Executor._kind_of

    def cold(*arguments):
        kind = kind_of(*arguments)
        kind.is_cold = True
        return kind

    monkeypatch.setattr(Executor, "_kind_of", cold)
    monkeypatch.setattr(Executor, "_first_piece", lambda *_: (1, 1))


def reserve_for_a_script(scene, select, *, leader, origin):
    """Return the trap that keeps the script from running."""
    assert scene.ask(origin, select, "SET k old") == [b"OK"] * 2
    scene.rest()
    scene.node(leader).scripts.clock = ticking_clock()
    claim = scene.trap(lambda message: message.target == leader and ISOLATE in message.body)
    scene.send(origin, select).send([[b"EVAL", LONG, b"1", b"k"]])
    scene.wait_until(lambda: claim.caught, step_s=0.01)
    return claim


@pytest.mark.parametrize("database", [1, 2])
@pytest.mark.parametrize("lost_count", [1, 3])
def test_held_commands_stay_ahead_of_a_batch_that_is_under_way(database, lost_count):
    """The loss of a node makes the leader try its held commands again."""
    scene = BallotScene(5, look_s=0.02)
    select, ring = f"SELECT {database}", scene.node(0).cluster.ring
    first = scene.node(0).local.table.first_live[ring.layout.first(database)]
    leader, origin, *others = sorted(range(5), key=lambda index: scene.process(index).me != first)
    claim = reserve_for_a_script(scene, select, leader=leader, origin=origin)
    pipeline = scene.send(leader, select, *PIPELINE)
    scene.wait_until(scene.node(leader).executor.waits.has_held, step_s=0.0001)
    for index in others[:lost_count]:
        scene.process(index).kill(power_lost=False)
    scene.run(0.1)
    for index in others[:lost_count]:
        scene.process(index).start()
    claim.deliver()
    replies = scene.end(pipeline)
    assert replies == [4, 5] or (lost_count == 3 and "NOQUORUM" in replies)


@pytest.mark.parametrize("lacks_a_collection", [False, True])
def test_held_commands_go_ahead_of_a_batch_to_the_next_leader(monkeypatch, lacks_a_collection):
    """The leader changes just as the second batch begins, or because this node lacks a collection of that batch."""
    scene = BallotScene(3, look_s=0.02)
    leader, successor, origin = scene.replicas
    reserve_for_a_script(scene, "SELECT 2", leader=leader, origin=origin)
    name = "_ask_about" if lacks_a_collection else "_run"
    step, changes = getattr(_Leadership, name), []

    def change_leader(leadership, argument):
        if leadership._executor.waits.has_held():
            changes.append(name)
            scene.follow(successor, *scene.replicas)
            if lacks_a_collection:
                return {key: set() for key in argument}
        return (yield from step(leadership, argument))

    monkeypatch.setattr(_Leadership, name, change_leader)
    assert scene.end(scene.begin(leader, *PIPELINE)) == [4, 5]
    assert changes
