"""Simulated clusters whose database 0 is linearizable, in shards."""

from __future__ import annotations

from typing import Any

from respkv.databases import SHARDED
from tests.simulation.scene import Scene


def sharded_scene(shards: int = 4, **scenario: Any) -> Scene:
    """Found a cluster, and switch its database 0 as an operator does."""
    scene = Scene(**scenario)
    assert scene.ask(0, f"CONFIG SET db0-shards {shards} db0-consistency linearizable") == [b"OK"]
    scene.wait_for_rest()
    return scene


def replicas(scene: Scene, key: str) -> list[int]:
    """Return the replicas of a key's shard in all regions. The first one leads it while it is live."""
    return [process.index for process in scene.world.primaries(SHARDED + key.encode())]


def word(reply: object) -> object:
    """Return a reply, or the first word of an error."""
    return str(reply).split()[0] if isinstance(reply, Exception) else reply
