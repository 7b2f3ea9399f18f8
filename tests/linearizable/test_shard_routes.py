"""The routes to the leaders of shards, while nodes are away or cut off."""

from __future__ import annotations

import pytest

from respkv.consensus.leaders import find_detours, leader_with_majority
from respkv.placement.ring import Ring
from tests.simulation.scene import both_ways
from tests.simulation.sharded import replicas, sharded_scene

pytestmark = pytest.mark.slow


def test_only_the_shards_whose_leader_is_cut_off_from_their_replicas_get_a_detour():
    scene = sharded_scene(16, nodes=5)
    leader, *followers = replicas(scene, "k")
    outsider = min(set(range(5)) - {leader, *followers})
    scene.pose_as_earlier_release(outsider)
    scene.cut(*both_ways(leader, *followers))
    scene.run(6.0)
    node = scene.node(outsider)
    table, me = node.coordinator.table, node.coordinator.me
    cut_off = scene.node(leader).coordinator.me
    led = [group for group in table.ring.deciding if table.first_live[table.ring.layout.first(group)] == cut_off]
    able = {group: leader_with_majority(group, table, node.membership, me=me) for group in led}
    detours = find_detours(table, node.membership, me=me)
    assert detours == {group: each for group, each in able.items() if each not in {cut_off, me}}
    assert 0 < len(detours) < len(led)
    assert scene.ask(outsider, "INCR k", "GET k") == [1, b"1"]


def test_routes_need_only_one_preference_list_for_each_shard_while_a_node_is_away(monkeypatch):
    scene = sharded_scene(4, nodes=6, ring_size=64)
    asked, preference_list = set(), Ring.preference_list
    monkeypatch.setattr(
        Ring, "preference_list", lambda ring, partition: asked.add(partition) or preference_list(ring, partition)
    )
    scene.process(replicas(scene, "k")[0]).kill(power_lost=False)
    asked.clear()
    scene.run(5.0)
    assert set() < {partition for partition in asked if partition < 64} <= {0, 16, 32, 48}
