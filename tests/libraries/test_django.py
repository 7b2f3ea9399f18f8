"""Django: the caches of django-redis and of Django itself, and sessions."""

from __future__ import annotations

import django
import pytest
from django.conf import settings
from django.core.cache import caches

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _configured(urls: list[str]) -> None:
    if not settings.configured:
        settings.configure(
            CACHES={
                "default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": urls[0]},
                "builtin": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": urls},
            },
            SESSION_ENGINE="django.contrib.sessions.backends.cache",
        )
        django.setup()


@pytest.mark.parametrize("name", ["default", "builtin"])
def test_cache(name: str) -> None:
    cache = caches[name]
    cache.clear()
    assert cache.add("visits", 1, timeout=60)
    assert not cache.add("visits", 5)
    assert cache.incr("visits", 2) == 3
    cache.set_many({"a": [1], "b": {"x": None}}, timeout=60)
    assert cache.get_many(["a", "b", "c"]) == {"a": [1], "b": {"x": None}}
    assert cache.touch("a", 10)
    assert cache.get_or_set("c", lambda: "made") == "made"
    assert cache.delete("a")
    assert cache.get("a", "gone") == "gone"


def test_extensions_of_django_redis() -> None:
    cache = caches["default"]
    with cache.lock("report", timeout=10):
        cache.set_many({f"user:{number}": number for number in range(50)})
    assert 0 < cache.ttl("user:1") <= 300
    assert len(list(cache.iter_keys("user:*"))) == 50
    assert cache.delete_pattern("user:*") == 50


def test_sessions() -> None:
    from django.contrib.sessions.backends.cache import SessionStore

    session = SessionStore()
    session["cart"] = ["book"]
    session.save()
    assert SessionStore(session.session_key)["cart"] == ["book"]
    session.cycle_key()
    session.flush()
    assert not SessionStore().exists(session.session_key)
