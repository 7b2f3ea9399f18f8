"""python-redis-lock. Its scripts use a lock and a list of signals, and `reset_all` sends KEYS from a script."""

import os
from concurrent.futures import ThreadPoolExecutor

import redis
import redis_lock

client = redis.Redis.from_url(os.environ["REDIS_URL"])


def count(_):
    with redis_lock.Lock(client, "counter", expire=60):
        client.set("count", int(client.get("count") or 0) + 1)


with ThreadPoolExecutor(3) as pool:
    list(pool.map(count, range(12)))
assert client.get("count") == b"12"

lock = redis_lock.Lock(client, "report", expire=60)
assert lock.acquire()
lock.extend(120)
assert not redis_lock.Lock(client, "report").acquire(blocking=False)
redis_lock.reset_all(client)
assert not lock.locked()
