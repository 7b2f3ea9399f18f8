"""Real processes: the large collections of the last release are upgraded, and leave memory after the switch."""

from __future__ import annotations

import signal

import pytest

from respkv.storage.disk.format_file import read_format
from tests.support import large_collections
from tests.support.large_collections import StoredRows, change, fill, freeze, read, run
from tests.upgrades.releases import FORMAT_7
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DIRECTIVES = ("--ring-size", "16", "--memtable-size", "1mb", "--request-timeout", "20000")
JOB = b"j" * 1000


def stop(node):
    node.signal(signal.SIGTERM)
    assert node.wait_ended() == 0


def format_of(node):
    return int(node.info("respkv")["respkv_format"])


def assert_converted(node, keys):
    stored = StoredRows(node.folder)
    assert (stored.earlier_count, set(stored.roots)) == (0, set(keys))
    assert set(stored.units) == stored.listed()
    return stored


def test_every_type_opens_whole_and_is_converted_although_the_node_is_killed(tmp_path, release):
    with running_cluster(tmp_path, count=1, directives=DIRECTIVES, start=False) as cluster:
        node = cluster[0]
        present, node.entry = node.entry, [*release(FORMAT_7), "server"]
        cluster.start()
        fill(node)
        freeze(cluster)
        change(node, 1)
        expected = read(node)
        node.kill()
        assert StoredRows(node.folder).earlier_count > len(large_collections.KEYS)

        node.entry = present
        cluster.start()
        assert (read(node), format_of(node)) == (expected, 7)
        wait_until("the switch", lambda: node.ask("RESPKV", "FORMAT", 8) == b"OK")
        node.kill()
        assert StoredRows(node.folder).earlier_count > 0

        cluster.start()
        assert read(node) == expected
        freeze(cluster)
        change(node, 2)
        expected = read(node)
        node.kill()
        assert_converted(node, large_collections.KEYS)
        cluster.start()
        assert read(node) == expected


@pytest.mark.release
def test_a_cluster_is_upgraded_node_by_node_and_a_node_can_go_back(tmp_path, release):
    earlier = [*release(FORMAT_7), "server"]
    with running_cluster(tmp_path, count=3, directives=DIRECTIVES, start=False) as cluster:
        first, second, third = cluster.nodes
        present = first.entry
        for node in cluster.nodes:
            node.entry = earlier
        cluster.start()
        fill(first)
        freeze(cluster)
        steps = [(first, present), (second, present), (first, earlier), (third, present), (first, present)]
        for number, (node, entry) in enumerate(steps, start=1):
            if entry is earlier:
                freeze(cluster)
            stop(node)
            assert (read_format(node.folder), StoredRows(node.folder).has_format_8) == (7, False)
            # The node gets these changes from nodes of both releases.
            change(cluster.running[0], number)
            expected = read(cluster.running[0]) if number == len(steps) else None
            node.entry = entry
            cluster.start()
            cluster.wait_replicated()
        wait_until("the switch", lambda: first.ask("RESPKV", "FORMAT", 8) == b"OK")
        wait_until("all use it", lambda: set(map(format_of, cluster.nodes)) == {8})
        freeze(cluster)
        assert read(first) == expected
        cluster.kill_all()
        stored = [assert_converted(node, large_collections.KEYS) for node in cluster.nodes]
        for key in large_collections.KEYS:
            assert len({each.elements_of(key) for each in stored}) == 1, key


def test_the_switch_begins_when_large_collections_take_half_of_maxmemory(tmp_path, release):
    def push(count):
        return run(node, [("RPUSH", "queue", *[JOB] * 100)] * (count // 100))[-1]

    with running_cluster(tmp_path, count=1, directives=[*DIRECTIVES, "--maxmemory", "4mb"], start=False) as cluster:
        node = cluster[0]
        present, node.entry = node.entry, [*release(FORMAT_7), "server"]
        cluster.start()
        push(1000)
        stop(node)
        node.entry = present
        cluster.start()
        freeze(cluster)
        assert format_of(node) == 7
        push(1500)
        wait_until("the switch", lambda: format_of(node) == 8)
        assert push(20_000) == 22_500
        freeze(cluster)
        wait_until("the queue leaves memory", lambda: int(node.info("memory")["used_memory"]) < 5 << 20)
        assert (node.ask("LINDEX", "queue", 0), node.ask("LINDEX", "queue", -1)) == (JOB, JOB)
        node.kill()
        assert_converted(node, [b"queue"])
