"""Nodes that are far apart are healthy, and not slow."""

from __future__ import annotations

import pytest

from respkv.background.pace import WORK_PIECE_BYTES
from tests.simulation.scene import Scene, both_ways
from tests.support.harness import World


def apart(round_trip_s: float, *, nodes: int = 5, **directives: str) -> Scene:
    named = {name.replace("_", "-"): text for name, text in directives.items()}
    return Scene(nodes=nodes, delay_s=(round_trip_s / 2, round_trip_s / 2 + 0.002), directives=named)


def trouble(scene: Scene) -> dict[str, int]:
    nodes = [scene.node(process.index) for process in scene.world.processes]
    return {
        "hints": sum(node.context.hints.statistics.stored_total for node in nodes),
        "second reads": sum(node.coordinator.statistics.speculative_reads_total for node in nodes),
        "suspicions": sum(node.membership.statistics.suspicions_total for node in nodes),
    }


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_s", "nodes"), [(0.08, 5), (0.5, 8)])
def test_far_replicas_get_no_hints_and_are_not_suspected(round_trip_s: float, nodes: int) -> None:
    scene = apart(round_trip_s, nodes=nodes, request_timeout="3000")
    before = trouble(scene)
    for number in range(8):
        assert scene.ask(0, f"SET k{number} v", f"GET k{number}", f"INCR n{number}") == [b"OK", b"v", 1]
    assert trouble(scene) == before


@pytest.mark.slow
def test_a_far_replica_that_stops_answering_is_replaced_before_the_timeout() -> None:
    scene = apart(0.08, write_quorum="all")
    key = scene.key_of(primary=1)
    scene.cut(*both_ways(0, 1))
    assert scene.ask(0, f"SET {key} v") == [b"OK"]
    assert scene.node(0).coordinator.statistics.speculative_writes_total == 1


@pytest.mark.slow
def test_the_ring_changes_although_a_round_trip_takes_half_of_the_timeout() -> None:
    scene = apart(0.5, nodes=4)
    leaving = scene.node(3).me
    assert scene.ask(0, f"RESPKV LEAVE {leaving}") == [b"OK"]
    scene.wait_until(lambda: not scene.node(0).cluster.ring.owned_counts.get(leaving))


@pytest.mark.slow
def test_the_log_says_once_that_the_timeout_is_too_short_for_the_distance() -> None:
    world = World(2, delay_s=(0.25, 0.25))
    world.run(30.0)
    (text,) = [text for _, text in world.processes[0].events if "request-timeout" in text]
    assert text.endswith("takes 500 ms, so some commands need 1500 ms: raise request-timeout, which is 1000")


def test_background_work_does_not_take_a_far_node_for_a_busy_one() -> None:
    scene = apart(0.08, nodes=3)
    background, now = scene.node(0).background, scene.node(0).context.turn.now
    assert background.pause_s(WORK_PIECE_BYTES, now - 0.085) == 0
    assert background.pause_s(WORK_PIECE_BYTES, now - 0.2) > 0
