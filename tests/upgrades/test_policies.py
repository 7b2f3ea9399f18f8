"""A database with an evicting policy and no limit does what the manual of the release that set the policy said."""

from __future__ import annotations

import pytest

from respkv import formats
from tests.upgrades.releases import FORMAT_6, FORMAT_7
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

COUNT = 1500
LIMITS = ["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-random", "--request-timeout", "15000"]
POLICIES = [word for database in (1, 2) for word in (f"--db{database}-maxmemory-policy", "allkeys-random")]
WARNING = "database {} loses no keys to maxmemory".format


def fill(node, database):
    with node.connect() as wire:
        commands = [("SELECT", database), *(("SET", f"key:{number}", "v" * 1000) for number in range(COUNT))]
        assert set(wire.ask_all(commands)) == {b"OK"}


def size(node, database):
    with node.connect() as wire:
        return wire.ask_all([("SELECT", database), ("DBSIZE",)])[1]


def wait_for_eviction(node, database):
    wait_until(f"database {database} has lost keys", lambda: size(node, database) < COUNT)


def restart(cluster, entry):
    for node in cluster.nodes:
        node.kill()
        node.entry = entry
        node.start()
        cluster.wait_ready()


@pytest.mark.release
def test_a_policy_of_release_0_5_evicts_nothing_until_it_or_a_limit_is_set_anew(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=[*LIMITS, *POLICIES], start=False) as cluster:
        node, present = cluster[0], cluster[0].entry
        for each in cluster.nodes:
            each.entry = [*release(FORMAT_6), "server"]
        cluster.start()
        assert node.ask("CONFIG", "SET", "db3-maxmemory-policy", "allkeys-random") == b"OK"
        for database in (1, 2, 3):
            fill(node, database)

        def assert_kept(*databases):
            # Database 4 has no policy of its own. Once it evicts, the nodes have noticed that they lack room.
            fill(node, 4)
            wait_for_eviction(node, 4)
            assert [size(node, database) for database in databases] == [COUNT] * len(databases)

        restart(cluster, present)
        assert_kept(1, 2, 3)
        assert all(each.log().count(WARNING(database)) == 1 for each in cluster.nodes for database in (1, 2, 3))
        assert node.ask("RESPKV", "FORMAT", formats.POOLED_POLICIES.format) == b"OK"
        wait_until(
            "both have switched",
            lambda: all(formats.POOLED_POLICIES.is_in(each.ring().format) for each in cluster.nodes),
        )
        restart(cluster, present)
        assert_kept(1, 2, 3)
        assert node.ask("CONFIG", "SET", "db1-maxmemory-policy", "allkeys-random", "db2-maxmemory", "1mb") == b"OK"
        wait_for_eviction(node, 1)
        wait_for_eviction(node, 2)
        assert_kept(3)


@pytest.mark.parametrize("founder", [FORMAT_6, FORMAT_7])
def test_a_policy_of_release_0_6_keeps_evicting(tmp_path, release, founder):
    with running_cluster(tmp_path, count=1, directives=[*LIMITS, *POLICIES], start=False) as cluster:
        node, present = cluster[0], cluster[0].entry
        node.entry = [*release(founder), "server"]
        cluster.start()
        # A single node is ready before it has founded its cluster.
        wait_until("this release has founded the cluster", lambda: node.ask("SET", "key", 1) == b"OK")
        if founder == FORMAT_6:
            restart(cluster, [*release(FORMAT_7), "server"])
            assert node.ask("CONFIG", "SET", "db1-maxmemory-policy", "allkeys-lru") == b"OK"
        restart(cluster, present)
        fill(node, 1)
        wait_for_eviction(node, 1)
        assert (WARNING(1) in node.log(), WARNING(2) in node.log()) == (False, founder == FORMAT_6)
