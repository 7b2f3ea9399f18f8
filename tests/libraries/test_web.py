"""Flask-Session, limits, channels-redis and aiocache."""

from __future__ import annotations

import asyncio  # noqa: TID251 - a client of respkv may run under it
from urllib.parse import urlsplit

import flask
import flask_session
import limits
import pytest
import redis
from aiocache import RedisCache
from channels_redis.core import RedisChannelLayer
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_flask_session(url: str) -> None:
    app = flask.Flask("shop")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url))
    flask_session.Session(app)

    @app.get("/<item>")
    def add(item: str) -> list[str]:
        flask.session["cart"] = [*flask.session.get("cart", []), item]
        return list(flask.session["cart"])

    browser = app.test_client()
    assert browser.get("/book").json == ["book"]
    assert browser.get("/pen").json == ["book", "pen"]
    assert app.test_client().get("/cup").json == ["cup"]


@pytest.mark.parametrize("strategy", [FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter])
def test_limits(url: str, strategy: type[limits.strategies.RateLimiter]) -> None:
    limiter = strategy(storage_from_string(url))
    three_an_hour = limits.parse("3/hour")
    who = strategy.__name__
    assert [limiter.hit(three_an_hour, who) for _ in range(4)] == [True, True, True, False]
    assert limiter.get_window_stats(three_an_hour, who).remaining == 0
    limiter.clear(three_an_hour, who)
    assert limiter.test(three_an_hour, who)


def test_channels_redis(urls: list[str]) -> None:
    async def session() -> None:
        one, two = [RedisChannelLayer(hosts=[url], prefix="{asgi}") for url in (urls[0], urls[-1])]
        channels = [await one.new_channel(), await two.new_channel()]
        for channel in channels:
            await one.group_add("room", channel)
        await two.group_send("room", {"type": "chat", "text": "hello"})
        assert (await one.receive(channels[0]))["text"] == "hello"
        assert (await two.receive(channels[1]))["text"] == "hello"
        for layer in (one, two):
            await layer.close_pools()

    asyncio.run(session())


@pytest.mark.filterwarnings("ignore:Call to deprecated close:DeprecationWarning")
def test_aiocache(url: str) -> None:
    async def session() -> None:
        address = urlsplit(url)
        async with RedisCache(endpoint=address.hostname, port=address.port, namespace="shop:") as cache:
            assert await cache.set("price", "10", ttl=60)
            assert await cache.get("price") == "10"
            assert await cache.increment("visits", 2) == 2
            assert await cache.multi_get(["price", "none"]) == ["10", None]
            assert await cache.clear(namespace="shop:")
            assert not await cache.exists("price")

    asyncio.run(session())
