"""Real processes: release 0.10.0 and this one converge on removed keys that had an expiry, whichever leads them."""

import json

import pytest

from tests.upgrades.releases import RELEASE_0_10
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DIRECTIVES = ("--request-timeout", "20000", "--enable-debug-command", "yes", "--r", "1", "--w", "1")
USES = {
    "number": ("SET % 5 EX 1000", "DEL %", "INCR %", "TTL %"),
    "counter": ("INCR %; EXPIRE % 1000", "GETDEL %", "INCR %", "TTL %"),
    "set": ("SADD % p; EXPIRE % 1000", "SREM % p", "SADD % a", "TTL %"),
    "field": ("HINCRBY % f 5; HEXPIRE % 1000 FIELDS 1 f", "HDEL % f", "HINCRBY % f 1", "HTTL % FIELDS 1 f"),
}
"""How a key is created, removed and written, and how its TTL is read."""
CREATE, REMOVE, WRITE, READ = range(4)


def run(node, step, names):
    """Run a step on a key of each use for each name, and return the last replies by key."""
    replies = {}
    for use, steps in USES.items():
        for key in (f"{use}:{name}" for name in names):
            for line in steps[step].replace("%", key).split("; "):
                reply = node.ask(*line.split())
            replies[key] = reply[0] if isinstance(reply, list) else reply
    return replies


def ignore_each_other(cluster, seconds):
    for node, other in (cluster.nodes, reversed(cluster.nodes)):
        assert node.ask("DEBUG", "IGNORE", other.id, seconds) == b"OK"
    up = "1" if seconds else "2"
    wait_until(f"{up} are up", lambda: all(node.info("respkv")["respkv_nodes_up"] == up for node in cluster.nodes))


def are_in_step(node, keys):
    return {each["state"] for key in keys for each in json.loads(node.ask("RESPKV", "KEY", key))["replicas"]} == {
        "in step"
    }


def test_both_releases_converge_and_begin_the_next_life_without_an_expiry(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        new, old = cluster.nodes
        old.entry = [*release(RELEASE_0_10), "server"]
        cluster.start()
        keys = run(new, CREATE, ["new", "old", "again-new", "again-old"])
        wait_until("both have the keys", lambda: are_in_step(new, keys))
        ignore_each_other(cluster, 3600)
        run(new, REMOVE, ["new", "again-old"])
        run(old, REMOVE, ["old", "again-new"])
        run(old, WRITE, ["new"])
        run(new, WRITE, ["old"])
        ignore_each_other(cluster, 0)
        wait_until("the replicas are equal", lambda: are_in_step(new, keys))
        for node in new, old:
            # The increment of a field has to renew its expiry. For the other uses, the removal has to keep it.
            ttls = run(node, READ, ["new", "old"])
            assert {key for key, ttl in ttls.items() if ttl > 0} == {
                "number:new",
                "counter:new",
                "set:new",
                "field:old",
            }
        ignore_each_other(cluster, 3600)
        run(new, WRITE, ["again-new"])
        run(old, WRITE, ["again-old"])
        ignore_each_other(cluster, 0)
        wait_until("the replicas are equal", lambda: are_in_step(new, keys))
        for node in new, old:
            assert set(run(node, READ, ["again-new", "again-old"]).values()) == {-1}
