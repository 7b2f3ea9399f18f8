"""Restart the leader of a key again and again, and see what that leaves in its numbers."""

from __future__ import annotations

from respkv.datatypes.collection import open_record
from respkv.datatypes.folding import totals_count
from respkv.simulation.checks.copies import held_record
from respkv.versions.records import HASH
from tests.simulation.scene import Scene

RESTARTS = 8


def restart(scene: Scene, index: int = 0) -> None:
    scene.process(index).kill()
    scene.process(index).start()
    scene.wait_until(scene.world.is_connected, step_s=0.1)
    scene.run(0.5)


def count_in_lives(scene: Scene, command: str, *, lives: int) -> None:
    """Run a command once in each of several lives of the first node."""
    for _ in range(lives):
        scene.ask(0, command)
        restart(scene)


def totals_held(scene: Scene, key: str) -> set[int]:
    """Return how many totals the field f has on the replicas."""
    return {
        totals_count(open_record(held_record(process, key.encode())), (HASH, b"f")) for process in scene.world.processes
    }


def formats_in_use(scene: Scene) -> set[int]:
    return {scene.node(process.index).cluster.ring.format for process in scene.world.processes}
