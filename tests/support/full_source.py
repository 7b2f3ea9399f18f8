"""A Redis with large keys of each type, and little room below its `maxmemory`."""

from __future__ import annotations

import random
from typing import Any

ROOM_BYTES = 1 << 20


def fill_with_large_keys(client: Any) -> None:
    """Each key takes over twice the room. The values cannot be compressed."""
    noise = random.Random(1).randbytes
    client.set("string", noise(5 << 20))
    with client.pipeline(transaction=False) as pipeline:
        for number in range(600):
            pipeline.rpush("queue", *[noise(4000) for _ in range(2)])
            pipeline.hset("hash", number, noise(4000)).sadd("set", noise(4000)).zadd("zset", {noise(4000): number})
            pipeline.xadd("stream", {"field": noise(4000)}).set(f"medium:{number // 20}", noise(100_000))
        # MEMORY USAGE only looks at the first elements, and the average hides the large ones.
        pipeline.rpush("uneven", *range(20_000)).rpush("uneven", *[noise(25_000) for _ in range(120)])
        pipeline.rpush("uneven", *range(3000)).expire("string", 5000).expire("stream", 5000)
        pipeline.xgroup_create("stream", "workers", 0).xreadgroup("workers", "first", {"stream": ">"}, count=5)
        pipeline.execute()


def change_large_keys(client: Any, number: int) -> None:
    """Change some keys, without making them larger."""
    with client.pipeline() as pipeline:
        pipeline.lpop("queue").rpush("queue", b"%4000d" % number).setrange("string", 4 << 20, b"%9d" % number)
        pipeline.xadd("stream", {"field": number}).xreadgroup("workers", "second", {"stream": ">"}, count=1).execute()


def leave_room(client: Any) -> None:
    """Limit the memory. A longer reply than the room also closes its connection, and counts as an error."""
    client.execute_command("CLIENT", "KILL", "TYPE", "normal")
    client.config_set("maxmemory-policy", "allkeys-random")
    client.config_set("client-output-buffer-limit", f"normal {ROOM_BYTES} 0 0")
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 2 * ROOM_BYTES)


def assert_unharmed(client: Any) -> None:
    """Also lifts the limits, so that a test can read the keys."""
    stats = client.info("stats")
    client.config_set("maxmemory", 0)
    client.config_set("client-output-buffer-limit", "normal 0 0 0")
    assert (stats["evicted_keys"], stats.get("client_output_buffer_limit_disconnections", 0)) == (0, 0)
