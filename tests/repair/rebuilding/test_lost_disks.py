"""Nodes lose their disks. An empty disk is another node, because it has forgotten what the old one promised."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.simulation import network
from respkv.simulation.process import Process
from respkv.simulation.scenario import Scenario
from respkv.simulation.world import World
from tests.simulation.scene import Scene, both_ways

KEYS = [f"k{number}" for number in range(60)]
STRICT = {"sloppy-quorum": "no"}


def filled(nodes: int, **scenario: object) -> Scene:
    scene = Scene(nodes=nodes, directives=STRICT, **scenario)
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.run(1.0)
    return scene


def wipe(*processes: Process) -> None:
    """Delete the directories of running nodes, and start them again."""
    for process in processes:
        process.kill(wiped=True)
    for process in processes:
        process.start()


def swap_addresses(one: Process, other: Process) -> None:
    one._address, other._address = other._address, one._address


def said(scene: Scene, text: str) -> bool:
    return any(text in line for _, line in scene.world.trace.lines)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_founder_without_its_disk_is_replaced_by_a_new_node_at_its_address(nodes: int) -> None:
    scene = filled(nodes)
    process = scene.process(1)
    former = process.me
    wipe(process)
    assert process.me != former
    scene.wait_for_rest()
    ring = scene.node(0).cluster.ring
    assert former not in ring.places
    assert process.me in ring.holders
    assert scene.ask(1, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)
    assert scene.differences() + scene.strays() == []


@pytest.mark.slow
def test_a_new_member_that_loses_its_disk_at_once_is_replaced_after_a_restart() -> None:
    """The other node had not saved its address yet, so it did not know that the next one there replaces it."""
    scene = Scene(nodes=2, newcomers=1, directives=STRICT)
    scene.world.grow()
    first, second = scene.world.processes
    scene.wait_until(lambda: second.node and second.me in scene.node(0).cluster.members, step_s=0.01)
    scene.run(0.1)
    first.kill()
    wipe(second)
    first.start()
    scene.wait_for_rest()


@pytest.mark.slow
def test_a_node_that_cannot_be_replaced_yet_is_named_once_on_each_log() -> None:
    """Nodes without a majority try to change the ring every second."""
    scene = filled(3)
    wipe(scene.process(1))
    scene.wait_until(lambda: scene.process(1).me in scene.node(0).cluster.members)
    scene.cut(*both_ways(0, 2))
    scene.run(30.0)
    found = [line for _, line in scene.world.trace.lines if "takes the place of" in line]
    assert len(found) == len(set(found)) > 0


@pytest.mark.slow
@pytest.mark.parametrize("maxmemory", ["0", "500"])
def test_copies_for_a_lost_node_without_replicas_reach_the_next_one(maxmemory: str) -> None:
    """They kept the ring from changing, and waited for the change to tell them where to go.

    If values are only on disk, a node also waited for partitions of live nodes, although it had no copies of them any
    more.
    """
    scene = Scene(
        nodes=3,
        directives={"replication-factor": "1", "sloppy-quorum": "yes", "maxmemory": maxmemory},
        memtable_bytes=1 << 10,
    )
    scene.process(2).kill(wiped=True)
    scene.run(6.0)
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.process(2).start()
    scene.wait_until(lambda: not scene.world.unrest(), within_s=40.0)
    assert scene.ask(1, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)


@pytest.mark.slow
def test_a_majority_without_disks_changes_nothing_before_an_operator_says_so() -> None:
    scene = filled(3)
    lost, left = [scene.process(0), scene.process(1)], scene.node(2)
    former, cluster = [process.me for process in lost], left.cluster.ring.cluster
    wipe(*lost)
    scene.run(60.0)
    assert not any(scene.node(process.index).cluster.is_bootstrapped for process in lost)
    assert set(former) < left.cluster.members
    assert str(scene.ask(2, "GET k1")[0]).startswith("NOQUORUM")
    assert scene.ask(2, "RESPKV QUORUM R 1", "GET k1") == [b"OK", b"v"]
    assert said(scene, "empty nodes ask to join, but 2 of the 3 nodes that choose the ring are away")
    assert scene.ask(2, f"RESPKV RECOVER WITHOUT {' '.join(former)}") == [b"OK"]
    scene.wait_for_rest()
    assert {scene.node(index).cluster.ring.cluster for index in range(3)} == {cluster}
    assert scene.ask(0, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)


@pytest.mark.slow
def test_empty_founders_wait_for_one_that_may_hold_data() -> None:
    scene = filled(3)
    cut = both_ways(2, 0, 1)
    scene.cut(*cut)
    lost = [scene.process(0), scene.process(1)]
    wipe(*lost)
    scene.run(60.0)
    assert not any(scene.node(process.index).cluster.is_bootstrapped for process in lost)
    assert said(scene, "127.0.0.1:7002 cannot be reached, and may hold data")
    scene.mend(*cut)
    scene.run(5.0)
    assert scene.ask(2, f"RESPKV RECOVER WITHOUT {lost[0].ids[0]} {lost[1].ids[0]}") == [b"OK"]
    scene.wait_for_rest()
    assert scene.ask(0, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)


@pytest.mark.slow
def test_founders_that_have_all_lost_their_disks_hear_of_nodes_that_joined_later() -> None:
    scene = Scene(nodes=4, newcomers=1, directives=STRICT)
    scene.world.grow()
    scene.wait_until(lambda: scene.process(3).node and any(scene.node(3).replica.holds))
    scene.wait_for_rest()
    assert scene.ask(0, *(f"SET {key} v" for key in KEYS)) == [b"OK"] * len(KEYS)
    scene.run(1.0)
    founders = scene.world.processes[:3]
    wipe(*founders)
    scene.run(30.0)
    assert not any(scene.node(process.index).cluster.is_bootstrapped for process in founders)
    assert scene.ask(3, f"RESPKV RECOVER WITHOUT {' '.join(process.ids[0] for process in founders)}") == [b"OK"]
    scene.wait_for_rest()
    found = scene.ask(0, *(f"GET {key}" for key in KEYS))
    assert 0 < found.count(b"v") < len(KEYS)
    assert set(found) == {b"v", None}


@pytest.mark.slow
def test_founders_without_disks_listen_until_members_have_dialled_them_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a power cut the members noticed them a second after their start.

    By then they had founded a second cluster.
    """
    monkeypatch.setattr(network, "SYN_AGAIN_S", (1.15, 1.15))
    scene = Scene(nodes=4, newcomers=1, directives=STRICT)
    scene.world.grow()
    scene.wait_until(lambda: scene.process(3).node and any(scene.node(3).replica.holds))
    founders = scene.world.processes[:3]
    far = [replace(process._address, host=f"10.0.0.{process.index}") for process in founders]
    for process, address in zip(founders, far, strict=True):
        process.kill(wiped=True, power_lost=True)
        process._address, process._listed = address, far
    # They start just after the member has dialled them.
    scene.run(30.75)
    for process in founders:
        process.start()
    scene.run(5.0)
    assert not any(scene.node(process.index).cluster.is_bootstrapped for process in founders)


@pytest.mark.slow
def test_a_founder_that_comes_minutes_later_is_waited_for() -> None:
    world = World(Scenario(seed=1, nodes=3), keep_trace=True)
    *early, late = world.processes
    for process in early:
        process.start()
    world.schedule.run_until(120.0)
    assert not any(node.cluster.is_bootstrapped for _, node in world.nodes())
    late.start()
    world.schedule.run_until(121.0)
    assert {node.cluster.ring.epoch for _, node in world.nodes()} == {1}
    assert len({node.cluster.id for _, node in world.nodes()}) == 1
    assert not any("rebuilding" in line for _, line in world.trace.lines)


@pytest.mark.slow
def test_a_member_that_returns_late_is_not_replaced_by_another_one_that_got_its_address() -> None:
    """Containers that restart may get each other's addresses.

    The late one was told to leave, and its writes were not read any more.
    """
    scene = filled(3)
    late, early = scene.process(1), scene.process(2)
    scene.run(20.0)
    late.kill()
    early.kill()
    swap_addresses(late, early)
    early.start()
    scene.run(30.0)
    late.start()
    scene.wait_for_rest()
    assert scene.node(0).cluster.ring.epoch == 1


@pytest.mark.slow
def test_a_leaving_member_that_restarts_at_another_address_is_still_waited_for() -> None:
    scene = filled(4)
    leaving, other = scene.process(1), scene.process(2)
    assert scene.ask(0, f"RESPKV LEAVE {leaving.me}") == [b"OK"]
    leaving.kill()
    other.kill()
    swap_addresses(leaving, other)
    other.start()
    scene.run(5.0)
    assert scene.node(0).membership.displaced() == {leaving.me: other.me}
    assert not scene.node(0).live.lost


@pytest.mark.slow
def test_a_short_start_on_an_empty_directory_leaves_no_member_behind() -> None:
    """The disk was not mounted. The new id stayed `down` for ever, which stopped all moves and all reaping."""
    scene = filled(4, newcomers=1)
    real, empty = scene.process(1), scene.process(3)
    real.kill()
    scene.world.grow()
    scene.wait_until(lambda: empty.node and empty.me in scene.node(0).cluster.members)
    scene.run(2.0)
    empty.kill()
    swap_addresses(real, empty)
    real.start()
    scene.wait_until(lambda: empty.me not in scene.node(0).cluster.members)
    assert scene.node(0).cluster.ring.active == {scene.process(index).me for index in range(3)}
    assert scene.ask(1, *(f"GET {key}" for key in KEYS)) == [b"v"] * len(KEYS)
