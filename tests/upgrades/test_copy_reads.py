"""Real processes: a node of release 0.10.0 confirms the copies of this one, whether it leads their keys or not."""

import pytest

from tests.upgrades.releases import RELEASE_0_10
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = [f"hash:{number}" for number in range(20)]


def local_count(node):
    return int(node.info("respkv")["respkv_collection_reads_local"])


def test_both_releases_give_the_same_replies(tmp_path, release):
    with running_cluster(tmp_path, count=3, directives=("--request-timeout", "20000"), start=False) as cluster:
        new, *old = cluster.nodes
        for node in old:
            node.entry = [*release(RELEASE_0_10), "server"]
        cluster.start()
        wait_until("the new node reads its copy", lambda: new.ask("HLEN", "absent") == 0 and local_count(new) > 0)
        before = local_count(new)
        for key in KEYS:
            with old[0].connect() as wire:
                wire.ask("HSET", key, "a", 0, "b", 0, "c", 0)
                wire.ask_all([("MULTI",), ("HDEL", key, "b"), ("HSET", key, "b", 0), ("EXEC",)])
            for number in range(1, 4):
                assert cluster.nodes[number % 3].ask("HINCRBY", key, "a", 1) == number
                assert new.ask("HGET", key, "a") == b"%d" % number
                assert new.ask("HGETALL", key) == old[1].ask("HGETALL", key)
        assert local_count(new) - before > len(KEYS) * 3
