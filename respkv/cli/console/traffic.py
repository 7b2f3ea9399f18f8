"""Test traffic: writes a key through one node, reads it through another of its region, and counts stale reads."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import redis
import trio

from respkv.commands.cluster.reports import Node

KEYS: Final = 100
EXPIRY_S: Final = 60
PER_SECOND: Final = 50
BURST_S: Final = 0.5
PAUSE_S: Final = 1.0
"""How long to wait if nobody wants traffic, or no node is up."""


class Traffic:
    """Runs while `is_on`."""

    def __init__(self, client_of: Callable[[str, int], Any]) -> None:
        self.is_on = False
        self.reads = 0
        self.stale = 0
        self._client_of = client_of
        self._rng = random.Random()
        self._number = 0

    def forget(self) -> None:
        """Begin to count anew."""
        self.reads = self.stale = 0

    async def run(self, nodes: Callable[[], Sequence[Node]]) -> None:
        """Send bursts, from a thread."""
        while True:
            up = [node for node in nodes() if node.state == "up" and not node.has_left]
            if self.is_on and up:
                await trio.to_thread.run_sync(self._send, up)
            else:
                await trio.sleep(PAUSE_S)

    def _send(self, nodes: Sequence[Node]) -> None:
        end = time.monotonic() + BURST_S
        while (now := time.monotonic()) < end:
            first = self._rng.choice(nodes)
            second = self._rng.choice([node for node in nodes if node.region == first.region])
            writer, reader = (self._client_of(node.host, node.port) for node in (first, second))
            self._number += 1
            key = f"respkv-console:{self._number % KEYS}"
            try:
                writer.set(key, self._number, ex=EXPIRY_S)
                value = reader.get(key)
            except redis.RedisError:
                # The charts show what was refused or timed out.
                value = None
            else:
                self.reads += 1
                self.stale += value != str(self._number).encode()
            time.sleep(max(now + 1 / PER_SECOND - time.monotonic(), 0))
