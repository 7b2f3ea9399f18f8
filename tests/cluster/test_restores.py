"""An operator restores a whole cluster from snapshots, or runs a test copy beside it, with `respkv adopt` or without.

Nodes dial only the addresses that they know here.
"""

import random

import pytest

from respkv.storage.small_files import COPIED_NAME
from tests.simulation.scene import Scene

KEYS = [f"key{number}" for number in range(30)]
LATE = 2
"""The node that is not restored."""


def filled(*, spare=0, linearizable=False, **scenario):
    """Return three nodes with keys in databases 0 and 1, and some machines that have not started."""
    scene = Scene(nodes=3 + spare, newcomers=spare, **scenario)
    scene.world.network.follows_addresses = True
    if linearizable:
        assert scene.ask(0, "CONFIG SET db1-consistency linearizable") == [b"OK"]
    write(scene, 0, "kept")
    scene.run(2.5)
    return scene


def in_both_databases(scene, index, lines):
    replies = scene.ask(index, "SELECT 1", *lines, "SELECT 0", *lines)
    return replies[1 : len(lines) + 1] + replies[len(lines) + 2 :]


def write(scene, index, value):
    lines = [f"SET {key} {value}" for key in KEYS]
    scene.wait_until(lambda: in_both_databases(scene, index, lines) == [b"OK"] * 2 * len(KEYS))


def assert_has(scene, index, value):
    """Wait until the node serves, and check its first complete answer."""
    found = []

    def serves():
        found[:] = in_both_databases(scene, index, [f"GET {key}" for key in KEYS])
        return all(each is None or isinstance(each, bytes) for each in found)

    scene.wait_until(serves)
    assert found == [value.encode()] * 2 * len(KEYS)


def restore_after(scene, mistake, *, restored, is_snapshot=True):
    """Make a mistake, stop all nodes, and put earlier snapshots of some of them back."""
    snapshots = {index: scene.process(index).disk.copy() for index in restored}
    for _ in range(2):
        scene.ask(0, "SET later 1")
        scene.run(1.5)
    scene.ask(0, mistake)
    scene.run(2.5)
    for index in range(3):
        scene.process(index).kill()
    for index, snapshot in snapshots.items():
        scene.process(index).disk.put_back(snapshot, is_snapshot=is_snapshot)


def remove_late_node(scene, command):
    node = scene.process(LATE).me
    scene.run(6.0)
    scene.wait_until(lambda: scene.ask(0, f"RESPKV {command} {node}") == [b"OK"])
    scene.wait_until(lambda: scene.ask(0, f"RESPKV FORGET {node}") == [b"OK"], within_s=200.0)


def copy_to_spare_machines(scene, *, is_snapshot):
    """Return three machines with copies of the directories, and with only their own addresses in `cluster-nodes`."""
    copies = scene.world.processes[3:]
    for original, copy in zip(scene.world.processes, copies, strict=False):
        copy.disk.put_back(original.disk.copy(), is_snapshot=is_snapshot)
        copy.become_copy_of(original, listed=copies)
    return copies


def assert_production_ignores(scene, copies):
    """Start the copies, flush and stop them, and check that production has noticed nothing."""
    production = scene.world.processes[:3]
    for copy in copies:
        copy.start()
    scene.run(3.0)
    assert not [link for each in production for link in each.incoming.values() if link.source in copies]
    assert_has(scene, 3, "kept")
    scene.wait_until(lambda: scene.ask(3, "FLUSHALL") == [b"OK"])
    write(scene, 4, "trial")
    for copy in copies:
        copy.kill()
        scene.run(1.0)
    assert [(len(each.starts), each.wipes) for each in production] == [(1, [])] * 3
    assert_has(scene, 0, "kept")
    assert scene.world.trace.problems == []


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["FLUSHALL", "SET other 1"])
def test_a_forgotten_node_does_not_undo_a_restore(mistake):
    """The operator has not run `respkv adopt`. Without a flush, the node keeps its data."""
    scene = filled()
    restore_after(scene, mistake, restored=[0, 1])
    scene.process(0).start()
    scene.process(1).start()
    remove_late_node(scene, "LEAVE")
    late = scene.process(LATE)
    late.start()
    for _ in range(150):
        scene.run(0.1)
        assert not [index for index in (0, 1) if scene.process(index).disk.files.get(COPIED_NAME)]
        assert scene.ask(0, "GET key0") == [b"kept"]
    scene.wait_until(lambda: late.me in scene.node(0).cluster.ring.voters, within_s=200.0)
    scene.wait_for_rest()
    assert bool(late.wipes) == (mistake == "FLUSHALL")
    assert_has(scene, LATE, "kept")


@pytest.mark.slow
def test_a_copy_with_its_own_cluster_nodes_does_not_dial_production():
    """The operator has not run `respkv adopt`."""
    scene = filled(spare=3)
    assert_production_ignores(scene, copy_to_spare_machines(scene, is_snapshot=True))


@pytest.mark.slow
def test_members_that_have_not_moved_dial_their_saved_addresses_whatever_cluster_nodes_says():
    """Each node names itself and a machine that is gone."""
    scene = filled(spare=1)
    for process in scene.world.processes[:3]:
        process.kill()
        process.become_copy_of(process, listed=[process, scene.process(3)])
    for process in scene.world.processes[:3]:
        process.start()
    assert_has(scene, 0, "kept")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
def test_adopted_snapshots_keep_their_keys_whatever_the_late_node_does(seed):
    rng = random.Random(seed)
    scene = filled(seed=seed, linearizable=seed % 2 == 0)
    fate = ("adopted late", "given up", "emptied")[seed % 3]
    late, snapshot = scene.process(LATE), scene.process(LATE).disk.copy()
    mistake = rng.choice(["FLUSHALL", f"DEL {' '.join(KEYS)}", "SET key0 wrong"])
    restore_after(scene, mistake, restored=[0, 1], is_snapshot=rng.random() < 0.5)
    for index in (0, 1):
        for token in [*rng.choice([[], ["mistyped"], ["right"]]), "right"]:
            scene.process(index).adopt(token)
    for index in rng.sample(range(3), 3):
        scene.process(index).start()
        scene.run(rng.uniform(0.0, 4.0))
    if fate == "adopted late":
        late.kill()
        late.disk.put_back(snapshot, is_snapshot=True)
        late.adopt("right")
    else:
        remove_late_node(scene, "RECOVER WITHOUT")
        assert_has(scene, 0, "kept")
        late.kill(wiped=fate == "emptied")
    late.start()
    if fate == "given up":
        scene.run(5.0)
        assert late.me not in scene.node(0).cluster.members
    else:
        scene.wait_until(lambda: late.me in scene.node(0).cluster.ring.voters, within_s=200.0)
        scene.wait_for_rest()
        assert_has(scene, LATE, "kept")
    assert_has(scene, 1, "kept")
    write(scene, 0, "new")
    assert scene.world.trace.problems == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 4))
def test_an_adopted_copy_leaves_production_alone_even_if_it_dials_it(seed):
    rng = random.Random(seed)
    scene = filled(seed=seed, spare=3, linearizable=seed % 2 == 0)
    copies = copy_to_spare_machines(scene, is_snapshot=rng.random() < 0.5)
    for original, copy in zip(scene.world.processes, copies, strict=False):
        copy.become_copy_of(original, listed=[*copies, *rng.sample(scene.world.processes[:3], rng.randint(1, 3))])
        copy.adopt("trial")
    assert_production_ignores(scene, copies)
