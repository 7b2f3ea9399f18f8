"""A node that says that its copy is complete has all data, whatever happens next."""

from __future__ import annotations

import pytest

from respkv.background import pace
from respkv.repair.rebalancing import partition_transfer
from respkv.simulation.process import Process
from respkv.storage import store_unloading
from respkv.storage.small_files import COMPLETE_NAME
from tests.simulation.scene import Scene, both_ways

KEYS = [f"k{number}" for number in range(600)]
STEP_ROWS = 100


def emptied(*, appendfsync: str = "everysec", damaged: bool = False, **scenario: object) -> tuple[Scene, Process]:
    """Return three nodes with all keys, one of which copies what it has lost. Reads ask one replica only."""
    directives = {"anti-entropy-interval": "0", "write-quorum": "all", "read-quorum": "one", "maxmemory": "100mb"}
    scene = Scene(nodes=3, directives={**directives, "appendfsync": appendfsync}, **scenario)
    for start in range(0, len(KEYS), 50):
        assert scene.ask(0, *(f"SET {key} v" for key in KEYS[start : start + 50])) == [b"OK"] * 50
    scene.run(3.0)
    scene.wait_for_rest()
    process = scene.process(1)
    process.kill(emptied=not damaged, damaged=damaged)
    scene.run(1.0)
    process.start()
    return scene, process


def run_until_complete(scene: Scene, process: Process, *, step_s: float = 0.0002) -> int:
    """Return the highest number of keys that waited for the tables meanwhile."""
    end = scene.world.schedule.now + 60.0
    waiting = 0
    while COMPLETE_NAME not in process.disk.files:
        assert scene.world.schedule.now < end
        scene.run(step_s)
        waiting = max(waiting, scene.node(1).load_queue.keys_waiting)
    return waiting


def has_all(scene: Scene) -> bool:
    return all(scene.ask(1, f"GET {key}") == [b"v"] for key in KEYS[::7])


@pytest.mark.slow
@pytest.mark.parametrize("appendfsync", ["always", "everysec", "no"])
def test_power_cut_takes_nothing_from_a_node_that_was_just_rebuilt(appendfsync: str) -> None:
    scene, process = emptied(appendfsync=appendfsync)
    run_until_complete(scene, process)
    process.kill(power_lost=True)
    scene.run(1.0)
    process.start()
    scene.run(3.0)
    assert has_all(scene)


@pytest.mark.slow
def test_an_emptied_node_without_other_replicas_counts_only_with_the_ring_of_the_others() -> None:
    """It had nothing to copy, so it answered by the cluster's first ring until it heard of the present one."""
    scene = Scene(nodes=5, directives={"replication-factor": "1"})
    assert scene.ask(0, f"RESPKV LEAVE {scene.process(4).me}") == [b"OK"]
    scene.wait_for_rest()
    process = scene.process(1)
    process.kill(emptied=True)
    process.start()
    scene.wait_until(lambda: process.node is not None and not process.node.rebuild.lacks_data, step_s=0.001)
    assert scene.node(1).cluster.ring.epoch == scene.node(0).cluster.ring.epoch > 1


@pytest.mark.slow
def test_a_damaged_log_is_replaced_by_copies_from_other_nodes() -> None:
    scene, process = emptied(damaged=True)
    scene.run(0.5)
    assert scene.node(1).rebuild.is_damaged
    run_until_complete(scene, process, step_s=0.1)
    assert process.incarnation == 3  # It has started once more, without the damaged data.
    scene.run(3.0)
    assert has_all(scene)


@pytest.mark.slow
def test_nodes_that_are_rebuilt_at_the_same_time_read_large_collections_from_each_other() -> None:
    """Each of them needs all that the others may still have.

    They sent each other everything but these, and copied for ever.
    """
    scene = Scene(nodes=3)
    members = " ".join(f"m{number}" for number in range(1000))
    assert scene.ask(0, f"SADD k {members}") == [1000]
    scene.wait_for_rest()
    # They meet after both have copied from the node that still has everything.
    scene.cut(*both_ways(1, 2))
    for process in scene.world.processes[1:]:
        process.kill(emptied=True)
        process.start()
    scene.run(3.0)
    scene.mend(*both_ways(1, 2))
    scene.wait_for_rest()
    assert scene.ask(1, "SCARD k") == [1000]
    assert scene.differences() == []


@pytest.mark.slow
def test_copying_waits_for_a_slow_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pace, "MOVE_ROWS", STEP_ROWS)
    # Everything that could be copied waited in front of the disk. Once that queue is full, clients are refused.
    scene, process = emptied(read_s=(0.4, 0.4))
    scene.node(1).store.residency.note_unloaded()
    # Each of the two sources has one step in front of the disk at a time.
    assert 0 < run_until_complete(scene, process, step_s=0.01) < 3 * STEP_ROWS
    process.kill()
    scene.run(1.0)
    process.start()
    scene.run(3.0)
    assert has_all(scene)


@pytest.mark.slow
def test_copying_waits_for_disk_space() -> None:
    scene, process = emptied()

    def run(seconds: float, *, free_bytes: int) -> int:
        for _ in range(round(seconds / 0.1)):
            process.press(free_bytes=free_bytes)
            scene.run(0.1)
        return len(process.disk.log)

    count = run(1.0, free_bytes=1000)
    assert scene.node(1).replica.writes_disabled
    assert run(5.0, free_bytes=1000) - count < 10
    assert scene.node(1).rebuild.needed
    run(5.0, free_bytes=1 << 40)
    assert not scene.node(1).rebuild.needed
    assert has_all(scene)


@pytest.mark.slow
def test_sources_with_very_slow_disks_are_waited_for() -> None:
    scene, process = emptied(memtable_bytes=1 << 12)
    for index in (0, 2):
        store = scene.node(index).store
        store_unloading.unload(store, 0, keep={}, partitions_max=16)
        assert not store.residency.resident
        scene.process(index).disk.slowness = 1000.0
    scene.wait_until(lambda: COMPLETE_NAME in process.disk.files, within_s=200.0, step_s=1.0)


def test_transfer_waits_longer_for_slow_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    # A record of many megabytes takes as long on a slow link.
    monkeypatch.setattr(partition_transfer, "ANSWER_S", 0.001)
    scene = Scene(nodes=3, delay_s=(0.004, 0.006))
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS[:50])) == [b"OK"] * 50
    assert scene.ask(0, "CONFIG SET replication-factor 2") == [b"OK"]
    scene.wait_for_rest()
    scene.wait_until(lambda: scene.strays() == [])


@pytest.mark.slow
def test_rebuilt_node_lets_no_read_go_back_in_time() -> None:
    # With W = N one source was enough for acknowledged writes. This one was never acknowledged, but a client had read
    # it.
    directives = {"sloppy-quorum": "no", "max-hints-size": "1", "write-quorum": "all", "anti-entropy-interval": "0"}
    scene = Scene(nodes=3, directives=directives)
    links = [(0, 1), (0, 2), (1, 0), (2, 0)]
    writer = scene.send(0, "SET k v")
    scene.cut(*links, breaks=True)
    scene.run(0.05)
    scene.mend(*links, breaks=True)
    scene.run(3.0)
    assert str(writer.replies[0]).startswith("TIMEOUT")
    assert scene.ask(0, "GET k") == [b"v"]
    # The read has repaired one more replica, which then loses its data.
    first, repaired = [index for index in range(3) if scene.node(index).store.get(b"k")]
    assert first == 0
    scene.process(0).kill()
    scene.process(repaired).kill(emptied=True)
    scene.run(3.0)
    scene.process(repaired).start()
    scene.run(20.0)
    assert str(scene.ask(3 - repaired, "GET k")[0]).startswith("NOQUORUM")
    scene.process(0).start()
    scene.wait_for_rest()
    assert [scene.ask(index, "GET k") for index in range(3)] == [[b"v"]] * 3
