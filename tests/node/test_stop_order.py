"""`sigterm-waits-for-peers`: whatever an orchestrator sends SIGTERM to, a quorum stays."""

from __future__ import annotations

import pytest

from respkv.cluster.published import GOSSIP_S
from respkv.node import turns
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
NEVER_S = 1e6
LONG_S = 3 * GOSSIP_S


def cluster(nodes: int = 3, **directives: str) -> Scene:
    named = {name.replace("_", "-"): value for name, value in directives.items()}
    return Scene(nodes=nodes, directives={"sigterm-waits-for-peers": "yes", **named})


def running(scene: Scene) -> list[int]:
    return [process.index for process, node in scene.world.nodes() if node.stopping.code is None]


def terminate(scene: Scene, *indexes: int, restart_after_s: float = NEVER_S) -> None:
    for index in indexes:
        scene.process(index).terminate(restart_after_s=restart_after_s)


def test_two_nodes_serve_while_the_third_is_down_and_then_restart_one_after_the_other() -> None:
    scene = cluster()
    scene.process(0).kill()
    before = [scene.process(index).incarnation for index in (1, 2)]
    terminate(scene, 1, 2, 2, restart_after_s=3)
    scene.run(3 * LONG_S)
    assert (running(scene), scene.ask(2, "SET k v")) == ([1, 2], [b"OK"])
    scene.process(0).start()

    def have_restarted() -> bool:
        assert len(running(scene)) >= 2
        return len(running(scene)) == 3 and all(
            scene.process(index).incarnation > before[index - 1] for index in (1, 2)
        )

    scene.wait_until(have_restarted, step_s=0.05)


def test_a_node_that_goes_down_just_after_the_signal_delays_the_stop_until_sigint() -> None:
    scene = cluster()
    terminate(scene, 2)
    scene.run(1)
    scene.process(0).kill()
    scene.run(LONG_S)
    assert running(scene) == [1, 2]
    scene.process(2).deliver(turns.Signalled("INT"))
    scene.wait_until(lambda: scene.process(2).node is None, within_s=GOSSIP_S)


def test_a_stop_waits_for_a_node_that_is_behind() -> None:
    scene = cluster(max_hint_window="0", anti_entropy_interval="0")
    scene.process(0).kill()
    scene.run(GOSSIP_S)
    scene.ask(1, *[f"SET k{number} v" for number in range(20)])
    scene.process(0).start()
    terminate(scene, 2)
    scene.run(LONG_S)
    assert running(scene) == [0, 1, 2]
    scene.ask(1, "RESPKV REPAIR")
    scene.wait_until(lambda: running(scene) == [0, 1])


def test_a_node_with_a_full_disk_stops_first() -> None:
    scene = cluster()
    other, full = sorted((1, 2), key=lambda index: scene.node(index).me)
    scene.process(full).press(free_bytes=0)
    terminate(scene, 1, 2)
    scene.run(LONG_S)
    assert running(scene) == [0, other]


def test_a_node_that_is_cut_off_stops() -> None:
    scene = cluster()
    scene.cut((2, 0), (2, 1), (0, 2), (1, 2), breaks=True)
    terminate(scene, 1, 2)
    scene.run(2 * LONG_S)
    assert running(scene) == [0, 1]


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_all_nodes_stop_together(nodes: int) -> None:
    scene = cluster(nodes, replication_factor=str(min(nodes, 3)))
    for index in range(nodes):
        terminate(scene, index)
        scene.run(0.5)
    scene.wait_until(lambda: not list(scene.world.nodes()), within_s=LONG_S)


@pytest.mark.parametrize(("nodes", "apart_s"), [(3, 8), (5, 25)])
def test_all_nodes_stop_although_the_first_is_gone_before_the_last_signal(nodes: int, apart_s: float) -> None:
    scene = cluster(nodes)
    for index in range(nodes - 1):
        terminate(scene, index)
        scene.run(apart_s)
    assert running(scene) == list(range(1, nodes))
    terminate(scene, nodes - 1)
    scene.wait_until(lambda: not list(scene.world.nodes()), within_s=35)


@pytest.mark.parametrize("pauses_s", [(40, 0), (8, 40)])
def test_signals_long_after_a_stop_are_no_full_stop(pauses_s: tuple[float, float]) -> None:
    """A machine was drained, its pod finds no other, and later a rollback signals the nodes that are left."""
    scene = cluster()
    terminate(scene, 0)
    for index, pause_s in enumerate(pauses_s, 1):
        scene.run(pause_s)
        terminate(scene, index)
    scene.run(4 * LONG_S)
    assert running(scene) == [1, 2]


def test_a_restart_that_signals_all_nodes_too_early_keeps_the_quorum() -> None:
    scene = cluster()
    terminate(scene, 0, restart_after_s=15)
    scene.run(8)
    before = [scene.process(index).incarnation for index in (1, 2)]
    terminate(scene, 1, 2, restart_after_s=3)

    def have_restarted() -> bool:
        assert len(running(scene)) >= 2
        return all(scene.process(index).incarnation > before[index - 1] for index in (1, 2))

    scene.wait_until(have_restarted, step_s=0.05)


def test_nobody_waits_for_a_node_that_has_left() -> None:
    scene = cluster(4)
    leaver = scene.node(3).me
    assert scene.ask(0, f"RESPKV LEAVE {leaver}") == [b"OK"]
    scene.wait_until(lambda: all(leaver not in node.cluster.ring.active for _, node in scene.world.nodes()))
    terminate(scene, 3)
    scene.wait_until(lambda: scene.process(3).node is None, within_s=GOSSIP_S)
    terminate(scene, 2)
    scene.wait_until(lambda: running(scene) == [0, 1], within_s=LONG_S)


def test_a_node_waits_only_for_its_region() -> None:
    scene = Scene(regions="eu eu eu us", directives={"sigterm-waits-for-peers": "yes"})
    scene.kill_region("us")
    terminate(scene, 1, 2)
    scene.run(2 * LONG_S)
    assert running(scene) in ([0, 1], [0, 2])
