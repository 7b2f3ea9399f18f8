"""Nodes start with restored snapshots of their volumes, which the file system cannot tell from the originals."""

import pytest

from respkv.databases import linearizable_prefix
from respkv.simulation.checks.copies import held_record
from respkv.simulation.network import Network
from respkv.storage.small_files import COPIED_NAME
from tests.simulation.scene import Scene, both_ways

QUICK_REAPING = {"tombstone-grace": "2"}
ALONE = {"read-quorum": "one", "write-quorum": "one"}
"""With these, a node has a quorum by itself."""
DELETED = [f"deleted{number}" for number in range(12)]
KEPT = [f"kept{number}" for number in range(12)]


def restore(process, snapshot):
    if process.node is not None:
        process.kill()
    process.disk.put_back(snapshot, is_snapshot=True)


def delete_after_snapshots(scene, indexes):
    """Return snapshots of running nodes that have keys and a member of a set, whose tombstones are reaped by now."""
    scene.ask(0, *[f"SET {key} old" for key in DELETED + KEPT], "SADD reused old")
    scene.run(2.0)
    snapshots = {index: scene.process(index).disk.copy() for index in indexes}
    scene.ask(0, *[f"DEL {key}" for key in [*DELETED, "reused"]])
    keys = [key.encode() for key in [*DELETED, "reused"]]
    scene.wait_until(lambda: not any(held_record(each, key) for each in scene.world.processes for key in keys))
    scene.ask(0, "SADD reused new")
    scene.run(1.0)
    return snapshots


def start_with(scene, snapshots):
    for index, snapshot in snapshots.items():
        restore(scene.process(index), snapshot)
    for index in snapshots:
        scene.process(index).start()


def settle(scene):
    scene.run(1.0)
    scene.wait_for_rest()
    scene.wait_until(lambda: not any(process.disk.files.get(COPIED_NAME) for process in scene.world.processes))


def assert_nothing_has_returned(scene):
    for process in scene.world.processes:
        assert not [key for key in DELETED if held_record(process, key.encode())]
        assert scene.ask(process.index, *[f"GET {key}" for key in KEPT]) == [b"old"] * len(KEPT)
        assert scene.ask(process.index, "SMEMBERS reused") == [[b"new"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "directives", "restored"),
    [
        ({}, {}, [1]),
        ({}, {"db1-write-quorum": "one"}, [1]),
        ({}, {}, [1, 2]),
        ({"nodes": 2}, {}, [1]),
        ({"nodes": 5}, {}, [0, 3]),
        ({"regions": "eu eu eu us"}, {}, [3]),
        ({"regions": "eu eu us us"}, {"replication-factor": "2"}, [2, 3]),
    ],
)
def test_a_snapshot_brings_no_deleted_key_back(layout, directives, restored):
    scene = Scene(**layout, directives=QUICK_REAPING | directives)
    start_with(scene, delete_after_snapshots(scene, restored))
    settle(scene)
    assert_nothing_has_returned(scene)


@pytest.mark.slow
def test_a_snapshot_answers_no_read_alone():
    scene = Scene(directives=QUICK_REAPING | ALONE)
    start_with(scene, delete_after_snapshots(scene, [1]))
    for _ in range(30):
        assert scene.ask(1, *[f"EXISTS {key}" for key in DELETED]) == [0] * len(DELETED)
        scene.run(0.05)


@pytest.mark.slow
def test_a_snapshot_that_has_run_alone_is_noticed_later():
    scene = Scene(directives=QUICK_REAPING)
    snapshots = delete_after_snapshots(scene, [1])
    scene.cut(*both_ways(1, 0, 2), breaks=True)
    start_with(scene, snapshots)
    for _ in range(3):
        scene.ask(1, "RESPKV QUORUM W 1", "SET alone 1")
        scene.run(3.0)
        scene.process(1).kill()
        scene.process(1).start()
    scene.mend(*both_ways(1, 0, 2), breaks=True)
    scene.wait_until(lambda: scene.process(1).wipes)
    settle(scene)
    assert_nothing_has_returned(scene)
    assert scene.ask(0, "GET alone") == [b"1"]


@pytest.mark.slow
def test_the_members_remember_through_a_power_cut_and_the_node_through_a_restart():
    scene = Scene(directives=QUICK_REAPING)
    snapshots = delete_after_snapshots(scene, [1])
    for process in scene.world.processes:
        process.kill(power_lost=True)
    start_with(scene, snapshots)
    scene.process(0).start()
    scene.wait_until(lambda: scene.node(1).rebuild.lacks_data)
    scene.run(0.5)
    scene.process(1).kill()
    scene.process(1).start()
    assert scene.node(1).rebuild.lacks_data
    scene.run(10.0)
    assert not scene.process(1).wipes, "its data is kept while a replica is away"
    scene.process(2).start()
    settle(scene)
    assert_nothing_has_returned(scene)
    assert len(scene.process(1).wipes) == 1


@pytest.mark.slow
def test_a_snapshot_loses_no_linearizable_write():
    scene = Scene(directives={"db2-consistency": "linearizable"})
    leader, second, third = scene.world.primaries(linearizable_prefix(2))
    snapshot = second.disk.copy()
    scene.ask(leader.index, "SET some thing")
    scene.run(2.5)
    third.kill()
    assert scene.ask(leader.index, "SELECT 2", "SET lock one NX")[1] == b"OK"
    leader.kill()
    restore(second, snapshot)
    second.start()
    third.start()
    scene.run(8.0)
    assert str(scene.ask(third.index, "SELECT 2", "SET lock two NX")[1]).startswith("NOQUORUM")
    leader.start()
    settle(scene)
    assert scene.ask(third.index, "SELECT 2", "GET lock")[1] == b"one"


@pytest.mark.slow
def test_writes_that_only_two_snapshots_have_are_kept():
    scene = Scene(directives={"max-hints-size": "0"})
    scene.process(2).kill()
    scene.ask(0, "SET only two", "RPUSH long " + " ".join(map(str, range(3000))))
    scene.run(2.5)
    snapshots = {index: scene.process(index).disk.copy() for index in (0, 1)}
    scene.process(2).start()
    scene.ask(0, "SET later 1")
    scene.run(2.5)
    scene.process(2).kill()
    # It has heard of later positions, but has not received these keys.
    for key in (b"only", b"long"):
        assert held_record(scene.process(0), key)
    scene.process(2).disk.set_aside()
    for index, snapshot in snapshots.items():
        restore(scene.process(index), snapshot)
    for process in scene.world.processes:
        process.start()
    scene.wait_until(lambda: scene.process(0).wipes and scene.process(1).wipes)
    settle(scene)
    assert scene.ask(2, "GET only", "LLEN long") == [b"two", 3000]


@pytest.mark.slow
@pytest.mark.parametrize("is_single_leader", [True, False])
def test_a_cluster_of_snapshots_serves_with_its_data(is_single_leader):
    scene = Scene()
    snapshots = {}
    for process in scene.world.processes:
        if not is_single_leader or not snapshots:
            scene.ask(0, f"SET before{process.index} 1")
            scene.run(4.0)
        snapshots[process.index] = process.disk.copy()
    scene.ask(0, "SET after 1")
    scene.run(3.0)
    start_with(scene, snapshots)
    settle(scene)
    assert scene.ask(0, "GET before0", "GET before2", "GET after") == [b"1", None if is_single_leader else b"1", None]
    assert [bool(process.wipes) for process in scene.world.processes] == [
        not is_single_leader,
        not is_single_leader,
        False,
    ]


@pytest.mark.slow
def test_snapshots_merge_if_no_replica_is_complete():
    scene = Scene(nodes=2, directives={"replication-factor": "1"})
    key = scene.key_of(primary=1)
    scene.ask(0, f"SET {key} old")
    scene.run(2.0)
    snapshot = scene.process(1).disk.copy()
    scene.ask(0, f"SET {key} new")
    scene.run(2.5)
    start_with(scene, {1: snapshot})
    settle(scene)
    assert scene.ask(0, f"GET {key}") == [b"old"]
    assert any("keeps its old records" in line for _, line in scene.world.trace.lines)


@pytest.mark.slow
def test_accept_data_loss_uses_a_snapshot_as_it_is():
    scene = Scene()
    snapshot = scene.process(1).disk.copy()
    scene.ask(0, "SET key 1")
    scene.run(2.5)
    scene.process(2).kill()
    start_with(scene, {1: snapshot})
    scene.run(2.0)
    assert str(scene.ask(0, "GET key")[0]).startswith("NOQUORUM")
    scene.process(1).kill()
    scene.process(1).edits["accept-data-loss"] = "yes"
    scene.process(1).start()
    scene.run(2.0)
    assert scene.ask(0, "GET key") == [b"1"]


@pytest.mark.slow
def test_crashes_and_power_cuts_make_no_directory_look_old():
    scene = Scene()
    for number in range(24):
        scene.ask(0, f"SET key {number}")
        scene.run(0.013 * number + (number % 3) / 2)
        process = scene.process(1 + number % 2)
        process.kill(power_lost=number % 4 < 2)
        process.start()
    scene.wait_for_rest()
    assert not any("old copy" in line for _, line in scene.world.trace.lines)


@pytest.mark.slow
def test_an_idle_cluster_saves_no_positions():
    scene = Scene()
    scene.ask(0, "SET key 1")
    scene.run(6.0)
    saves = []
    for process in scene.world.processes:
        process.on_turn = lambda departures: saves.extend(name for name, _ in departures.saves)
    scene.run(5.0)
    assert "positions" not in saves


@pytest.mark.slow
@pytest.mark.parametrize(("count", "dial_s"), [(1, 0.0), (2, 0.0), (1, 0.8)])
def test_a_forgotten_node_serves_nothing_from_its_old_directory(monkeypatch, count, dial_s):
    """With `dial_s`, it hears the members before its own links are open, and so before they send it the ring."""
    scene = Scene(nodes=3 + count, directives=ALONE | {"replication-factor": str(3 + count)})
    scene.ask(0, *[f"SET {key} old" for key in DELETED])
    scene.run(1.0)
    forgotten = scene.world.processes[3:]
    for process in forgotten:
        process.kill()
        assert scene.ask(0, f"RESPKV LEAVE {process.me}") == [b"OK"]
    for process in forgotten:
        scene.wait_until(
            lambda each=process: scene.ask(0, f"RESPKV FORGET {each.me}") == [b"OK"], within_s=200, step_s=5
        )
    assert scene.ask(0, *[f"DEL {key}" for key in DELETED]) == [1] * len(DELETED)
    scene.run(12.0)
    dial = Network.dial
    monkeypatch.setattr(Network, "dial", lambda *arguments: scene.world.schedule.after(dial_s, dial, *arguments))
    for process in forgotten:
        process.start()
    for _ in range(30):
        assert b"old" not in scene.ask(3, *[f"GET {key}" for key in DELETED])
        scene.run(0.05)


@pytest.mark.slow
def test_a_forgotten_node_remembers_its_removal_through_a_restart():
    scene = Scene(nodes=4, directives=ALONE | {"replication-factor": "4"})
    scene.ask(0, "SET key old")
    scene.run(1.0)
    process = scene.process(3)
    process.kill()
    assert scene.ask(0, f"RESPKV LEAVE {process.me}") == [b"OK"]
    scene.wait_until(lambda: scene.ask(0, f"RESPKV FORGET {process.me}") == [b"OK"], within_s=200, step_s=5)
    # Without a majority, the last member cannot add it again.
    for index in (1, 2):
        scene.process(index).kill()
    process.start()
    scene.wait_until(lambda: scene.node(3).cluster.was_removed)
    scene.run(0.5)
    for each in (scene.process(0), process):
        each.kill()
    process.start()
    assert str(scene.ask(3, "GET key")[0]).startswith("NOQUORUM")
