"""redis-py: transactions, replies that it parses, asyncio, and long pipelines."""

from __future__ import annotations

import asyncio  # noqa: TID251 - a client of respkv may run under it
from collections.abc import Iterator
from typing import Any

import pytest
import redis
import redis.asyncio

from tools.cluster.harness import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(params=[(0, 2), (3, 3)], ids=["RESP2", "RESP3"])
def client(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Any]:
    index, protocol = request.param
    with cluster[index].client(protocol=protocol) as found:
        yield found


@pytest.mark.slow_cases
def test_pipelines_and_transactions(client: Any) -> None:
    for transaction in (True, False):
        client.delete("p", "q")
        with client.pipeline(transaction=transaction) as pipe:
            pipe.set("p", 1)
            pipe.incr("p")
            pipe.get("p")
            pipe.get("q")
            pipe.mset({"q": "x"})
            pipe.get("q")
            assert pipe.execute() == [True, 2, b"2", None, True, b"x"]
    with client.pipeline() as pipe:
        pipe.set("p", "words")
        pipe.incr("p")
        with pytest.raises(redis.ResponseError, match="not an integer"):
            pipe.execute()


@pytest.mark.slow_cases
def test_watched_transactions(cluster: Cluster, client: Any) -> None:
    client.set("w", 1)
    with client.pipeline() as pipe:
        pipe.watch("w")
        number = int(pipe.get("w"))
        pipe.multi()
        pipe.set("w", number + 1)
        assert pipe.execute() == [True]
        pipe.watch("w")
        cluster[2].ask("SET", "w", "changed")
        pipe.multi()
        pipe.set("w", "mine")
        with pytest.raises(redis.WatchError):
            pipe.execute()
    assert cluster[1].ask("GET", "w") == b"changed"
    assert client.transaction(lambda pipe: pipe.multi() or pipe.incr("w2"), "w2") == [1]
    client.delete("w2")


@pytest.mark.slow_cases
def test_replies_of_the_server(cluster: Cluster, client: Any) -> None:
    info = client.info()
    assert info["cluster_enabled"] == 1
    assert client.config_get("maxmemory") == {"maxmemory": "0"}
    assert client.dbsize() >= 0
    assert len(client.time()) == 2
    assert client.client_setname("tester")
    assert client.client_getname() in {"tester", b"tester"}
    assert len(client.cluster("SLOTS")) > 0
    assert len(client.cluster("NODES")) == len(cluster.nodes)
    assert client.command_count() > 60
    assert client.slowlog_get() is not None
    assert client.memory_usage("none") is None
    assert client.echo("x" * 100_000) == b"x" * 100_000


@pytest.mark.slow
def test_asyncio(cluster: Cluster) -> None:
    async def count(number: int) -> None:
        client: Any
        async with redis.asyncio.Redis(port=cluster[number % 5].port, protocol=3) as client:
            assert await client.set(f"task:{number}", number)
            for _ in range(10):
                await client.incr("asyncio")
            assert await client.get(f"task:{number}") == str(number).encode()
            pipe: Any
            async with client.pipeline(transaction=True) as pipe:
                pipe.set(f"task:{number}", "x")
                pipe.get(f"task:{number}")
                assert await pipe.execute() == [True, b"x"]

    async def count_all() -> None:
        await asyncio.gather(*(count(number) for number in range(50)))

    asyncio.run(count_all())
    assert cluster[0].ask("GET", "asyncio") == b"500"


@pytest.mark.slow
def test_big_values_and_long_pipelines(cluster: Cluster) -> None:
    # redis-py sends the whole pipeline before it reads the first reply.
    value = bytes(range(256)) * 4
    with cluster[0].client() as client:
        client.config_set("request-timeout", 30_000)
        big = value * 8192
        assert client.set("big", big)
        assert client.get("big") == big
        for index in range(100):
            client.set(f"kb:{index}", value)
        with client.pipeline(transaction=False) as pipe:
            for index in range(50_000):
                pipe.get(f"kb:{index % 100}")
            replies = pipe.execute()
    assert len(replies) == 50_000
    assert set(replies) == {value}
