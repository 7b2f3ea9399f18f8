"""Real processes: a cluster of release 0.4.0 is upgraded, and fields expire once its last node is."""

from __future__ import annotations

import signal

import pytest

from respkv import formats
from respkv.storage.disk.format_file import read_format
from tests.upgrades.releases import FORMAT_5
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release]

DIRECTIVES = ("--request-timeout", "20000", "--write-quorum", "all")
KEYS = [f"k{number}" for number in range(12)]
"""Each node leads some of them."""
LATER_MS = 4102444800000


def test_fields_expire_only_after_the_last_node_is_upgraded(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        (first, second), present = cluster.nodes, cluster[0].entry
        for node in cluster.nodes:
            node.entry = [*release(FORMAT_5), "server"]
        cluster.start()

        def upgrade(node):
            node.signal(signal.SIGTERM)
            assert node.wait_ended() == 0
            node.entry = present
            cluster.start()

        def ask_each(*words):
            return [first.ask(words[0], key, *words[1:]) for key in KEYS]

        assert ask_each("HSET", "short", "v", "kept", "v") + ask_each("HINCRBY", "long", 2) == [2] * 24
        upgrade(first)
        refusals = {str(reply).partition(",")[0] for reply in ask_each("HEXPIRE", 1, "FIELDS", 1, "kept")}
        assert refusals == {
            "ERR the expiry of fields needs format 6",
            "ERR this node does not know the command that was passed on to it",
        }
        assert ask_each("HINCRBY", "long", 1) == [3] * 12
        assert [read_format(node.folder) for node in cluster.nodes] == [formats.REGIONS.format] * 2

        upgrade(second)
        wait_until("the switch", lambda: ask_each("HPEXPIREAT", LATER_MS, "FIELDS", 1, "long") == [[1]] * 12)
        assert [read_format(node.folder) for node in cluster.nodes] == [formats.FIELD_EXPIRY.format] * 2
        assert ask_each("HPEXPIRE", 300, "FIELDS", 1, "short") == [[1]] * 12
        cluster.kill_all()
        cluster.start()
        wait_until("the fields have expired", lambda: ask_each("HLEN") == [2] * 12)
        assert ask_each("HINCRBY", "long", 1) == [4] * 12
        assert ask_each("HPEXPIRETIME", "FIELDS", 3, "short", "long", "kept") == [[-2, LATER_MS, -1]] * 12
