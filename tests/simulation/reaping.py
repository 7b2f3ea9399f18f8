"""Find out whether the nodes of a scene have reaped a key."""

from __future__ import annotations

from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene


def is_gone(scene: Scene, key: str) -> bool:
    """Return whether no node has any record of a key, in memory or in its tables."""
    rows = [process.disk.row(node.store.partition(key.encode()), key.encode()) for process, node in scene.world.nodes()]
    return not any(rows) and not any(held_record(process, key.encode()) for process in scene.world.processes)


def freeze(scene: Scene) -> None:
    for _, node in scene.world.nodes():
        node.freeze_soon()
    scene.run(5.0)
