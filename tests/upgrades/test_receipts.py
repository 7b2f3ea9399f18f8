"""Real processes: the totals of release 0.3.0 get receipts only after all nodes are upgraded."""

from __future__ import annotations

import signal

import pytest

from respkv import formats
from respkv.storage.disk.format_file import read_format
from tests.upgrades.releases import FORMAT_4
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release]

DIRECTIVES = ("--request-timeout", "20000", "--write-quorum", "all")
KEYS = [f"k{number}" for number in range(12)]
"""Each node leads some of them."""


def count(node):
    for key in KEYS:
        assert node.ask("HINCRBY", key, "collected", 5) == 5
        node.ask("HINCRBY", key, "kept", 1)


def collect(nodes, *, kept):
    for key in KEYS:
        assert nodes[0].ask("HINCRBY", key, "collected", 1) == 6
        assert nodes[0].ask("HDEL", key, "collected") == 1
        assert [node.ask("HGETALL", key) for node in nodes] == [[b"kept", b"%d" % kept]] * 2


def test_counters_are_collected_before_during_and_after_an_upgrade(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        nodes, present = cluster.nodes, cluster[0].entry
        for node in nodes:
            node.entry = [*release(FORMAT_4), "server"]
        cluster.start()
        spare = [f"spare{number}" for number in range(300)]
        for key in spare:
            nodes[0].ask("INCR", key)
        for number, node in enumerate(nodes, start=1):
            count(node)
            assert [read_format(each.folder) for each in nodes] == [formats.DATABASES.format] * 2
            node.signal(signal.SIGTERM)
            assert node.wait_ended() == 0
            node.entry = present
            cluster.start()
            collect(nodes, kept=number)

        def has_switched():
            if spare:
                # Each has a total of the earlier release, whose receipt is due.
                nodes[0].ask("DEL", spare.pop())
            return all(int(node.info("respkv")["respkv_format"]) == formats.RECEIPTS.format for node in nodes)

        wait_until("the switch", has_switched)
        count(nodes[0])
        cluster.kill_all()
        cluster.start()
        before = sum(nodes[0].ask("MEMORY", "USAGE", key) for key in KEYS)
        collect(nodes, kept=3)
        assert sum(nodes[0].ask("MEMORY", "USAGE", key) for key in KEYS) > before, "receipts are left"
        cluster.kill_all()
        cluster.start()
        count(nodes[1])
        collect(nodes, kept=4)
