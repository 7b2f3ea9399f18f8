"""Real processes: bitmaps and HyperLogLogs of release 0.3.0 stay plain strings until all nodes are upgraded."""

from __future__ import annotations

import signal

import pytest

from respkv import formats
from respkv.storage.disk.format_file import read_format
from tests.upgrades.releases import FORMAT_4
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release]

DIRECTIVES = ("--request-timeout", "20000", "--write-quorum", "all", "--memtable-size", "1mb")
LAST_BIT = 8 * 2_000_000 - 1


def add(nodes, numbers):
    """Add each number through another node, and check that all nodes have all that were added."""
    for number, node in zip(numbers, nodes, strict=True):
        assert node.ask("SETBIT", "bits", number * 40_000, 1) == 0
        assert node.ask("PFADD", "new", number) == 1
        assert node.ask("PFMERGE", "count", "new") == b"OK"
    check(nodes, numbers.stop)


def check(nodes, count):
    for node in nodes:
        assert (node.ask("BITCOUNT", "bits"), node.ask("STRLEN", "bits")) == (count + 1, 2_000_000)
        assert node.ask("PFCOUNT", "count") == count


def test_they_are_written_before_during_and_after_an_upgrade(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        nodes, present = cluster.nodes, cluster[0].entry
        for node in nodes:
            node.entry = [*release(FORMAT_4), "server"]
        cluster.start()
        assert nodes[0].ask("SETBIT", "bits", LAST_BIT, 1) == 0
        add(nodes, range(2))
        for number, node in enumerate(nodes, start=1):
            assert [read_format(each.folder) for each in nodes] == [formats.DATABASES.format] * 2
            node.signal(signal.SIGTERM)
            assert node.wait_ended() == 0
            node.entry = present
            cluster.start()
            add(nodes, range(2 * number, 2 * number + 2))

        def has_switched():
            nodes[0].ask("PFMERGE", "count")
            return all(int(node.info("respkv")["respkv_format"]) == formats.UNIONS.format for node in nodes)

        wait_until("the switch", has_switched)
        add(nodes, range(6, 8))
        assert nodes[0].ask("SETBIT", "bits", LAST_BIT, 0) == 1
        assert nodes[0].ask("MEMORY", "USAGE", "bits") < 20_000, "pieces of zeros are not stored"
        assert nodes[0].ask("SETBIT", "bits", LAST_BIT, 1) == 0
        cluster.kill_all()
        cluster.start()
        check(nodes, 8)
