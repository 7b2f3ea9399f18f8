"""Lets the command line talk to a node of a scene."""

from __future__ import annotations

from typing import Any

import redis

from respkv.client.connection import Address
from respkv.client.redis_node import RedisNode
from respkv.simulation import clients
from tests.simulation.scene import Scene


class SimulatedNode(RedisNode):
    """Has one connection, which stays in its database."""

    def __init__(self, scene: Scene, index: int, *, database: int = 0) -> None:
        super().__init__(Address("127.0.0.1", 1))
        self._reader = clients.Reader(scene.world, scene.process(index))
        self._reader.select(database)
        self.client.pipeline = self._no_pipeline  # type: ignore[method-assign, assignment]

    def _no_pipeline(self) -> None:
        """A list is then read at once."""
        raise redis.WatchError

    def _send(self, commands: Any) -> list[Any]:
        words = [[word if isinstance(word, bytes) else b"%d" % word for word in command] for command in commands]
        return self._reader.ask(*words) if words else []
