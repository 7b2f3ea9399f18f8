"""The redis-server that tools/benchmark.py compares with."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tools.cluster.harness import HOST, wait_until
from tools.faults import systems


@contextlib.contextmanager
def redis_server(directory: Path) -> Iterator[int]:
    """Run redis-server with the same durability as respkv, and return its port."""
    node = systems.redis_server(directory.parent, directory.name, HOST)
    node.start()
    try:
        wait_until("redis-server answers", lambda: node.ask("PING") == b"PONG")
        yield node.port
    finally:
        node.kill()
