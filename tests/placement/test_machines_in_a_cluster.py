"""Nodes publish their machines. A new ring keeps replicas apart, and an existing one waits for an operator."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from respkv.cli.machine_warnings import machine_warnings
from respkv.commands.cluster.reports import Plan, Status
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow


def status_of(scene: Scene) -> Status:
    return msgspec.json.decode(scene.ask(0, "RESPKV STATUS")[0], type=Status)


def warnings_of(scene: Scene) -> str:
    return "\n".join(line.plain for line in machine_warnings(status_of(scene)))


def move(scene: Scene, index: int, machines: str) -> None:
    """Restart a node, with these machines for all nodes."""
    process = scene.process(index)
    process.kill(power_lost=False)
    process._scenario = replace(process._scenario, machines=tuple(machines))
    process.start()
    scene.wait_for_rest()


def test_a_node_that_returns_on_another_machine_moves_nothing_until_a_rebalance() -> None:
    scene = Scene(nodes=6, ring_size=32, machines=tuple("aabbcc"))
    assert sorted(node.machine for node in status_of(scene).nodes) == list("aabbcc")
    assert not warnings_of(scene)
    keys = [f"k{number}" for number in range(20)]
    scene.ask(0, *(f"SET {key} 1" for key in keys))
    ring = scene.node(0).cluster.ring
    move(scene, 1, "abbacc")
    move(scene, 3, "abbacc")
    scene.run(5.0)
    assert scene.node(0).cluster.ring == ring
    assert "a single machine holds a quorum of " in warnings_of(scene)
    assert warnings_of(scene).endswith("respkv rebalance")

    scene.process(5).kill(power_lost=False)
    scene.wait_until(lambda: any(node.state == "down" for node in status_of(scene).nodes))
    assert "no partitions move while nodes are away" in str(scene.ask(0, "RESPKV REBALANCE"))
    scene.process(5).start()
    scene.wait_for_rest()
    scene.run(2.0)

    plan = msgspec.json.decode(scene.ask(2, "RESPKV REBALANCE PLAN")[0], type=Plan)
    assert plan.copies
    assert plan.sharing is None
    assert scene.node(0).cluster.ring == ring
    scene.ask(2, f"RESPKV REBALANCE EPOCH {plan.epoch}")
    scene.wait_until(lambda: scene.node(0).cluster.ring.epoch > ring.epoch)
    scene.wait_for_rest()
    after = scene.node(0).cluster.ring
    assert sum(len({*new} - {*old}) for old, new in zip(ring.sets[:32], after.sets, strict=False)) == plan.copies
    assert not warnings_of(scene)
    assert scene.ask(0, *(f"GET {key}" for key in keys)) == [b"1"] * len(keys)


def test_nodes_that_join_on_a_third_machine_end_the_warning() -> None:
    scene = Scene(nodes=6, newcomers=2, machines=tuple("aabbcc"))
    assert "a quorum of 100" in warnings_of(scene)
    assert "rebalance" not in warnings_of(scene)
    for index in (4, 5):
        scene.process(index).start()
    scene.wait_until(lambda: len(scene.node(0).cluster.ring.voters) == 6)
    scene.wait_for_rest()
    assert not warnings_of(scene)


@pytest.mark.parametrize(("machines", "expected"), [("aaaa", ""), ("aaa", "is unknown until an upgrade")])
def test_one_machine_gets_no_advice(machines: str, expected: str) -> None:
    text = warnings_of(Scene(nodes=4, machines=tuple(machines)))
    assert text.endswith(expected)
    assert bool(text) == bool(expected)
    assert "single machine" not in text
