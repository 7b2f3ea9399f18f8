"""A node that lost its data copies it from the others before it counts."""

from __future__ import annotations

import pytest

from respkv.node.node import Node
from respkv.repair.rebuilding.downtime import LOST_S
from tests.support.harness import World


def lose(node: Node) -> None:
    """Delete all records, and begin to rebuild."""
    for partition, records in enumerate(node.store.partitions):
        records.clear()
        node.store.key_counts.live[partition] = 0
    node.rebuild.begin("the test deleted its data")


def fill(world: World, count: int, *, size: int = 5) -> None:
    client = world.connect(0)
    for number in range(count):
        assert client.ask(f"SET key:{number} {'x' * size}") == b"+OK\r\n"
    world.run(1.0)


def held(node: Node) -> dict[bytes, bytes]:
    return {key: record for records in node.store.partitions for key, record in records.items() if record}


@pytest.mark.slow
def test_node_copies_its_partitions() -> None:
    world = World(5)
    fill(world, 300)
    node = world.nodes[1]
    before = held(node)
    assert len(before) > 100
    lose(node)
    world.run(3.0)
    assert not node.rebuild.needed
    assert not node.replica.rebuilding
    assert held(node) == before
    assert node.store.keys_count() == len(before)
    assert any("complete: " in sentence for _, sentence in world.events)


@pytest.mark.slow
def test_its_answers_do_not_count_meanwhile() -> None:
    world = World(3, read_quorum="1")
    fill(world, 20)
    lose(world.nodes[1])
    # The others may not have heard of it yet.
    readers = [world.connect(index) for index in range(3)]
    for number in range(20):
        assert [reader.ask(f"GET key:{number}") for reader in readers] == [b"$5\r\nxxxxx\r\n"] * 3


@pytest.mark.slow
def test_sources_that_lack_data_do_not_count() -> None:
    world = World(5, replication_factor="5", write_quorum="3", read_quorum="3")
    fill(world, 20)
    world.crash(2)
    lose(world.nodes[0])
    lose(world.nodes[1])
    world.run(5.0)
    # An acknowledged write may only be on nodes 0, 1 and 2. The two others cannot know it.
    assert world.nodes[0].rebuild.needed
    assert world.nodes[1].rebuild.needed


@pytest.mark.slow
def test_a_rebuild_does_not_wait_for_a_dead_node_that_was_told_to_leave() -> None:
    world = World(5)
    fill(world, 60)
    world.crash(4)
    lose(world.nodes[1])
    world.run(20.0)
    assert world.nodes[1].rebuild.needed
    assert world.connect(0).ask(f"RESPKV LEAVE {world.nodes[4].me}") == b"+OK\r\n"
    assert world.run_until(lambda: not world.nodes[1].rebuild.needed, within_s=LOST_S + 10.0)


@pytest.mark.slow
def test_a_rebuild_does_not_wait_for_nodes_that_have_left() -> None:
    world = World(4)
    fill(world, 60)
    leaving = [node.me for node in world.nodes[2:]]
    assert world.connect(0).ask(f"RESPKV LEAVE {' '.join(leaving)}") == b"+OK\r\n"
    ring = world.nodes[0].cluster
    assert world.run_until(lambda: not ring.ring.stage and ring.ring.holders.isdisjoint(leaving), within_s=60.0)
    world.run(5.0)
    # They are still in the list of members. CLUSTER FORGET would remove them.
    world.crash(2)
    world.crash(3)
    world.run(20.0)
    lose(world.nodes[1])
    assert world.run_until(lambda: not world.nodes[1].rebuild.needed, within_s=20.0)


@pytest.mark.slow_cases
@pytest.mark.parametrize("count", [1, 5])
def test_members_of_a_new_cluster_have_nothing_to_copy(count: int) -> None:
    world = World(count)
    for node in world.nodes:
        node.rebuild.begin("new")
    world.run(2.0)
    assert not any(node.rebuild.needed for node in world.nodes)
    assert world.connect(0).ask("SET k v", "GET k") == b"+OK\r\n$1\r\nv\r\n"


@pytest.mark.slow
def test_long_records_do_not_slow_down_the_pace() -> None:
    """Their transfer takes time, which does not mean that the source is busy with clients.

    Each would cost a second otherwise.
    """
    world = World(3)
    fill(world, 20, size=1_000_000)
    world.run(2.0)
    before = held(world.nodes[1])
    world.slow_s = {(0, 1): 0.03, (2, 1): 0.03}
    lose(world.nodes[1])
    world.run(6.0)
    assert not world.nodes[1].rebuild.needed
    assert held(world.nodes[1]) == before
