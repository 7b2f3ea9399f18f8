"""Shared settings: changes of quorums, and the floor of FLUSHALL."""

from __future__ import annotations

import pytest

from respkv.config import shared_config
from tests.support.harness import World


@pytest.mark.slow
def test_the_stricter_quorum_applies_until_all_nodes_know_the_new_one() -> None:
    world = World(3)
    node = world.nodes[1]
    # The node that handled CONFIG SET died after the first half of the change.
    changed = {"write-quorum": "1", "read-quorum": "all"}
    begun = shared_config.successor(node.cluster.config, changed, stamp=node.clock.next(), actor=bytes(8))
    node.cluster.adopt(begun)
    world.run(1.0)
    assert all(each.cluster.config == begun for each in world.nodes)
    assert {(each.coordinator.quorum.r, each.coordinator.quorum.w) for each in world.nodes} == {(3, 2)}
    world.run(10.0)
    assert all(each.cluster.config.transition == () for each in world.nodes)
    assert len({each.cluster.config_hash for each in world.nodes}) == 1
    assert {(each.coordinator.quorum.r, each.coordinator.quorum.w) for each in world.nodes} == {(3, 1)}


def test_config_set_completes_the_change_before_it_answers() -> None:
    world = World(3)
    assert world.connect(0).ask("CONFIG SET write-quorum 1 read-quorum all") == b"+OK\r\n"
    assert all(each.cluster.config.transition == () for each in world.nodes)
    assert {(each.coordinator.quorum.r, each.coordinator.quorum.w) for each in world.nodes} == {(3, 1)}


@pytest.mark.slow
def test_writes_after_flushall_stay() -> None:
    world = World(3)
    clients = [world.connect(index) for index in range(3)]
    for round_number in range(5):
        assert clients[0].ask("SET k old") == b"+OK\r\n"
        assert clients[round_number % 3].ask("FLUSHALL") == b"+OK\r\n"
        for client in clients:
            assert client.ask("GET k") == b"$-1\r\n"
        assert clients[(round_number + 1) % 3].ask("SET k new") == b"+OK\r\n"
        for client in clients:
            assert client.ask("GET k") == b"$3\r\nnew\r\n"


@pytest.mark.slow
def test_flushall_drops_hints() -> None:
    world = World(3)
    world.crash(2)
    world.run(2.0)
    client = world.connect(0)
    for number in range(10):
        assert client.ask(f"SET key:{number} v") == b"+OK\r\n"
    assert sum(node.hints.count() for node in world.nodes[:2]) == 10
    assert client.ask("FLUSHALL") == b"+OK\r\n"
    world.run(1.0)
    assert sum(node.hints.count() for node in world.nodes[:2]) == 0
    assert client.ask("SET k v") == b"+OK\r\n"
    assert sum(node.hints.count() for node in world.nodes[:2]) == 1
