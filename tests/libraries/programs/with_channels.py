"""channels-redis. `flush` sends KEYS from a script."""

import asyncio  # noqa: TID251 - a client of respkv may run under it
import os

import redis
from channels_redis.core import RedisChannelLayer

URL = os.environ["REDIS_URL"]


async def main():
    layers = [RedisChannelLayer(hosts=[URL]) for _ in range(2)]
    channels = [await layer.new_channel() for layer in layers]
    for channel in channels:
        await layers[0].group_add("room", channel)
    await layers[1].group_send("room", {"type": "chat", "text": "hello"})
    for layer, channel in zip(layers, channels, strict=True):
        assert (await layer.receive(channel))["text"] == "hello"
    await layers[0].send("unread", {"type": "chat"})
    assert client.keys("asgi*")
    await layers[0].flush()
    assert not client.keys("asgi*")
    await layers[1].close_pools()


client = redis.Redis.from_url(URL)
asyncio.run(main())
