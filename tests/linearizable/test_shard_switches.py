"""Database 0 gets shards, other shards, or none, while clients write. No acknowledged write may become unreachable."""

from __future__ import annotations

import itertools
import random

import pytest

from respkv.simulation.history import Outcome
from tests.simulation.ballot_scene import BallotScene
from tests.simulation.scene import Scene, both_ways
from tests.simulation.sharded import sharded_scene

pytestmark = pytest.mark.slow
OK = b"OK"
SLOPPY = {"sloppy-quorum": "yes", "appendfsync": "always"}
ROUNDS = 12


def switching(shards: int) -> str:
    return (
        f"CONFIG SET db0-consistency linearizable db0-shards {shards}"
        if shards
        else "CONFIG SET db0-consistency available"
    )


def shards_of(scene: Scene) -> int:
    (count,) = {node.cluster.ring.shards for _, node in scene.world.nodes()}
    return count


def settle(scene: Scene) -> None:
    """Wait until a change that was left open is decided or dropped."""
    scene.wait_until(lambda: not any(node.linearizable.closings.closed for _, node in scene.world.nodes()), step_s=0.1)
    scene.wait_for_rest()


def harm(scene: Scene, rng: random.Random) -> None:
    """Pause, restart or cut off a node for a moment."""
    process, seconds, schedule = rng.choice(scene.world.processes), rng.uniform(0.05, 0.4), scene.world.schedule
    match rng.choice(("stop", "stop", "cut", "cut", "kill")):
        case "stop":
            process.stop(seconds)
        case "cut":
            pairs = both_ways(process.index, *(each.index for each in scene.world.processes if each is not process))
            scene.cut(*pairs)
            schedule.after(seconds, scene.mend, *pairs)
        case _:
            process.kill(power_lost=True)
            schedule.after(seconds, process.start)


@pytest.mark.parametrize("seed", [1, 2])
def test_switches_under_load_and_faults_keep_each_acknowledged_write(seed):
    scene, rng = Scene(seed=seed, nodes=4, directives=SLOPPY, look_s=0.1), random.Random(seed)
    schedule, keys = scene.world.schedule, (f"k{number}" for number in itertools.count())
    switches, written_count = set(), 0
    for wanted in itertools.islice(itertools.cycle((4, 2, 0)), ROUNDS):
        before, writers = shards_of(scene), {}

        def write(writers=writers):
            if running := scene.world.nodes():
                key = next(keys)
                writers[key] = scene.send(rng.choice(running)[0].index, f"SET {key} v")

        # A write that comes well before the command only makes it fail.
        for _ in range(6):
            schedule.after(rng.uniform(0.0, 0.2), write)
        if rng.random() < 0.6:
            schedule.after(rng.uniform(0.0, 0.08), harm, scene, rng)
        scene.send(rng.randrange(4), switching(wanted))
        scene.run(0.7)
        settle(scene)
        switches.add((before, shards_of(scene)))
        for key, writer in writers.items():
            (request,), (found,) = writer.history.requests, scene.ask(0, f"GET {key}")
            written_count += request.outcome is Outcome.DONE
            assert found in {Outcome.DONE: [b"v"], Outcome.REFUSED: [None]}.get(request.outcome, [b"v", None]), request
        assert isinstance(scene.ask(0, f"DEL {' '.join(writers)}")[0], int)
    assert written_count
    assert {(0, 4), (4, 2), (2, 0)} <= switches


def test_a_plain_set_that_no_store_has_yet_is_waited_for():
    """Its node is no replica, and its messages are slower than those of the switch."""
    scene = BallotScene(nodes=4, directives={"speculative-retry": "0"})
    key = next(
        key
        for key in map("key{}".format, itertools.count())
        if scene.process(0) not in scene.world.primaries(key.encode())
    )
    writes = scene.trap(lambda message: message.source == 0 and key.encode() in message.body)
    writer = scene.send(0, f"SET {key} v")
    scene.wait_until(lambda: writes.caught, step_s=0.001)
    switch = scene.send(1, switching(4))
    scene.run(0.5)
    writes.deliver()
    scene.wait_until(lambda: not switch.waiting and not writer.waiting, step_s=0.01)
    assert writer.replies == [OK]
    assert scene.ask(2, f"GET {key}") == [b"v"]
    assert "has keys" in str(switch.replies)


def test_a_key_that_only_fallbacks_have_prevents_the_switch():
    scene = Scene(nodes=5, directives=SLOPPY)
    replicas = [process.index for process in scene.world.primaries(b"k")]
    others = sorted(set(range(5)) - set(replicas))
    pairs = [pair for index in others for pair in both_ways(index, *replicas)]
    scene.cut(*pairs, breaks=True)
    scene.run(3.0)
    assert scene.ask(others[0], "SET k v") == [OK]
    scene.mend(*pairs, breaks=True)
    while any(node.hints.rows for _, node in scene.world.nodes()):
        assert scene.ask(replicas[0], switching(4)) != [OK]
        scene.run(0.05)
    scene.wait_for_rest()
    assert "has keys" in str(scene.ask(replicas[0], switching(4)))
    assert scene.ask(replicas[0], "GET k") == [b"v"]


def test_a_hint_brings_no_key_into_the_shards_and_none_back_after_them():
    scene = Scene(nodes=4, directives=SLOPPY)
    unreachable, *others = [process.index for process in scene.world.primaries(b"k")]
    assert scene.ask(unreachable, "SET k old") == [OK]
    scene.process(unreachable).kill()
    scene.run(2.0)
    assert scene.ask(others[0], "SET k hinted", "DEL k") == [OK, 1]
    scene.process(unreachable).start()
    scene.wait_until(lambda: scene.ask(others[0], switching(4)) == [OK], step_s=0.01)
    assert scene.ask(unreachable, "GET k", "SET k new", "GET k", "DEL k") == [None, OK, b"new", 1]
    scene.wait_until(lambda: scene.ask(others[0], switching(0)) == [OK])
    scene.wait_for_rest()
    assert scene.ask(unreachable, "GET k", "DBSIZE") == [None, 0]


def test_deleted_keys_stay_deleted_when_their_former_replicas_get_them_again():
    scene, keys = sharded_scene(2, nodes=5), [f"k{number}" for number in range(12)]
    for shards in (8, 2):
        assert scene.ask(0, *(f"SET {key} {shards} GET" for key in keys)) == [None] * len(keys)
        assert scene.ask(1, f"DEL {' '.join(keys)}", switching(shards)) == [len(keys), OK]
    assert scene.ask(2, f"EXISTS {' '.join(keys)}", "DBSIZE") == [0, 0]
