"""A linearizable database hides a hung disk from the clients of the other nodes, and its retries have limits."""

from __future__ import annotations

import pytest

from respkv.engine.retries import RETRY_S
from respkv.node import turns
from respkv.storage import load_queue, store_loading
from tests.simulation.ballot_scene import PREFIX, BallotScene

pytestmark = pytest.mark.slow


def scene_on_disk(**directives: str) -> BallotScene:
    """Return a cluster whose nodes have to read from their disks for each new key."""
    scene = BallotScene(directives={"maxmemory": "20000"} | directives, memtable_bytes=1 << 12, look_s=0.02)
    for number in range(40):
        assert scene.ask(0, f"SET filler{number} {'x' * 1000}") == [b"OK"]
    scene.run(2.0)
    assert all(store_loading.cold(node.store, [PREFIX + b"k"]) for _, node in scene.world.nodes())
    return scene


def failovers(scene: BallotScene) -> int:
    return max(node.membership.fitness.failovers_total for _, node in scene.world.nodes())


@pytest.mark.parametrize(("place", "within_s"), [(0, 3.9), (1, 0.5)], ids=["leader", "follower"])
def test_commands_succeed_soon_although_a_disk_hangs(place: int, within_s: float) -> None:
    scene = scene_on_disk()
    disk, origin = scene.process(scene.replicas[place]).disk, scene.replicas[2]
    readers = [scene.begin(origin, "BRPOP jobs 0"), scene.begin(origin, "BRPOP none 0.3")]
    scene.run(0.1)
    disk.stall_loads()
    disk.stalls_syncs = True
    readers += [
        scene.begin(origin, "EXISTS " + " ".join(f"cold{number}" for number in range(500))),
        scene.begin(origin, "MULTI", "INCR k", "RPUSH jobs a", "EXEC"),
        scene.begin(origin, "EVAL return(redis.call('INCR',KEYS[1])) 1 n"),
    ]
    scene.wait_until(lambda: not any(reader.waiting for reader in readers), within_s=within_s, step_s=0.05)
    assert [scene.end(reader)[-1] for reader in readers] == [[b"jobs", b"a"], None, 0, [1, 1], 1]


def test_a_hung_disk_whose_queue_is_full_causes_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = scene_on_disk()
    leader, _, origin = scene.replicas
    monkeypatch.setattr(load_queue, "KEYS_MAX", 10)
    scene.process(leader).disk.stall_loads()
    scene.send(leader, "MGET " + " ".join(f"cold{number}" for number in range(10)))
    scene.wait_until(lambda: scene.node(leader).load_queue.is_full, within_s=0.1, step_s=0.01)
    assert scene.call(origin, "INCR k") == 1


def test_a_long_load_that_makes_progress_causes_no_failover() -> None:
    scene = scene_on_disk()
    leader = scene.process(scene.replicas[0])
    leader.disk.stall_loads()
    reader = scene.begin(scene.replicas[2], "INCR k")
    for _ in range(4):
        scene.run(2.0)
        leader.deliver(turns.LoadProgress([leader.node.load_queue.oldest_load()]))
    leader.disk.resume_loads()
    assert (scene.end(reader), failovers(scene)) == ([1], 0)


@pytest.mark.parametrize("gossip_interval", ["200", "2000"])
def test_retries_end_without_a_failover_if_all_disks_hang(gossip_interval: str) -> None:
    scene = scene_on_disk(**{"gossip-interval": gossip_interval})
    for process in scene.world.processes:
        process.disk.stall_loads()
    reader = scene.begin(scene.replicas[2], "INCR k")
    scene.run(RETRY_S)
    assert reader.waiting
    scene.wait_until(lambda: not reader.waiting, within_s=5.0)
    assert (scene.end(reader), failovers(scene)) == (["TIMEOUT"], 0)


def test_a_command_is_not_retried_for_long_after_its_client_has_left() -> None:
    scene = BallotScene()
    origin = scene.replicas[2]
    trap = scene.trap(lambda m: m.source == origin and (b"INCR" in m.body or b"@close" in m.body))
    leaving, staying = scene.begin(origin, "INCRBY k 10"), scene.begin(origin, "INCR k")
    scene.run(5.0)
    leaving.close()
    trap.remove()
    assert scene.end(staying) == [1]


@pytest.mark.parametrize("place", [0, 2], ids=["leader", "follower"])
def test_errors_come_soon_without_a_majority(place: int) -> None:
    """The silent nodes are suspected long before they count as down."""
    scene = BallotScene(directives={"gossip-interval": "1000"})
    origin = scene.replicas[place]
    for index in {*scene.replicas} - {origin}:
        scene.process(index).stop(60.0)
    reader = scene.begin(origin, "INCR k")
    scene.wait_until(lambda: not reader.waiting, within_s=5.0, step_s=0.1)
    assert scene.end(reader)[0] in {"TIMEOUT", "NOQUORUM"}
