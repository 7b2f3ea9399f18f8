"""Writes values of all types through redis-py, and reads them back."""

from __future__ import annotations

import random
from typing import Any

LIBRARY = "#!lua name=mine\nredis.register_function('hello', function() return 'hi' end)"
EXPIRY_MS = 4102444800000


def fill(client: Any) -> None:
    """Write values of all types: short ones, and one of each type that travels in pieces."""
    rng = random.Random(1)
    for count in (1, 5, 1500):
        words = [f"{rng.randrange(10**9)}" * rng.randint(1, 3) for _ in range(count)]
        client.set(f"string:{count}", " ".join(words))
        client.rpush(f"list:{count}", *words)
        client.sadd(f"set:{count}", *words)
        client.hset(f"hash:{count}", mapping=dict.fromkeys(words, count))
        client.zadd(f"zset:{count}", {word: rng.random() for word in words} | {"inf": float("inf")})
        client.xadd(f"stream:{count}", {"field": words[0]})
        client.pexpireat(f"hash:{count}", EXPIRY_MS)


def contents(client: Any) -> dict[bytes, Any]:
    """Return all keys with their values and expiries."""
    reads = {
        b"string": client.get,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": client.smembers,
        b"hash": client.hgetall,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": client.xrange,
    }
    return {key: (client.pexpiretime(key), reads[client.type(key)](key)) for key in client.scan_iter()}
