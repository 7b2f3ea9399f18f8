"""redis-py's PubSub with real nodes, and a subscriber that does not read."""

from __future__ import annotations

from typing import Any

import pytest
from redis.cache import CacheConfig

from tools.cluster.harness import Cluster, wait_until

pytestmark = pytest.mark.cluster


@pytest.mark.slow
def test_subscribers_get_messages_while_another_one_does_not_read(cluster: Cluster) -> None:
    client: Any = cluster[0].client()
    publisher: Any = cluster[1].client()
    with client, publisher, client.pubsub() as subscriber, client.pubsub() as sleeper:
        for each in (subscriber, sleeper):
            each.subscribe("news")
            each.psubscribe("n*s")
            assert [each.get_message(timeout=9)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
        assert publisher.config_set("client-output-buffer-limit", "pubsub 8mb 0 0")
        assert client.config_set("client-output-buffer-limit", "pubsub 8mb 0 0")
        text = bytes(1 << 20)
        for number in range(20):
            assert publisher.publish("news", b"%d %b" % (number, text)) >= 2
            found = [subscriber.get_message(timeout=9) for _ in range(2)]
            assert [(each["type"], each["data"].split()[0]) for each in found] == [
                (kind, str(number).encode()) for kind in ("message", "pmessage")
            ]
        assert wait_until("the other one is closed", lambda: publisher.publish("news", "x") == 2)


def test_redis_py_caches_replies_until_another_node_changes_the_key(cluster: Cluster) -> None:
    client: Any = cluster[0].client(protocol=3, cache_config=CacheConfig())
    with client:
        for number in range(5):
            cluster[number].ask("SET", "cached", number)
            assert wait_until("the change is seen", lambda: client.get("cached") == str(number).encode())  # noqa: B023

        def is_cached() -> bool:
            gets_total = cluster[0].info("commandstats")["cmdstat_get"]
            assert client.get("cached") == b"4"
            return bool(cluster[0].info("commandstats")["cmdstat_get"] == gets_total)

        # Each replica reports the change, so the client may have to read the key more than once.
        assert wait_until("the reply comes from the cache", is_cached)
