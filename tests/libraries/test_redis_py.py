"""redis-py beyond plain commands: locks, pub/sub and asyncio."""

from __future__ import annotations

import asyncio  # noqa: TID251 - a client of respkv may run under it
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from typing import Any

import pytest
import redis
import redis.asyncio

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_lock_excludes_threads_on_all_nodes(urls: list[str]) -> None:
    held = []

    def work(url: str) -> None:
        with redis.Redis.from_url(url) as client, client.lock("lock", timeout=30, sleep=0.01) as lock:
            held.append(url)
            assert len(held) == 1
            assert lock.extend(10)
            assert lock.reacquire()
            held.remove(url)

    with ThreadPoolExecutor(5) as pool:
        list(pool.map(work, islice(cycle(urls), 20)))


def test_asyncio(urls: list[str]) -> None:
    async def session() -> None:
        client: Any
        async with redis.asyncio.from_url(urls[0]) as client, client.pubsub() as pubsub:
            await pubsub.subscribe("chat")
            assert (await pubsub.get_message(timeout=5))["type"] == "subscribe"
            async with client.lock("async lock", timeout=10):
                await client.publish("chat", "hello")
            assert (await pubsub.get_message(timeout=5))["data"] == b"hello"

    asyncio.run(session())
