"""django-redis as Django's cache."""

import os

from django.conf import settings
from django.core.cache import cache

settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": os.environ["REDIS_URL"]}}
)

assert cache.add("visits", 1)
assert cache.incr("visits", 2) == 3
with cache.lock("report", timeout=60):
    cache.set_many({f"user:{number}": number for number in range(50)})
assert cache.get_many(["user:1", "user:50"]) == {"user:1": 1}
assert len(cache.keys("user:*")) == 50
assert cache.delete_pattern("user:1*") == 11
cache.clear()
assert cache.keys("*") == []
