"""What a node has lost without logging it must not stay in its archive."""

from __future__ import annotations

import os
import shutil

import pytest

from tests.support.archives import kill_and_wait_for_uploaders, wait_archived
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_node_that_has_lost_its_tables_begins_a_new_chain(tmp_path):
    url = tmp_path / "archive"
    with running_cluster(
        tmp_path, count=1, directives=["--archive-url", str(url), "--memtable-size", "1mb"]
    ) as cluster:
        node = cluster[0]
        wait_archived(cluster)
        segments = set(node.folder.glob("log/*.seg"))
        assert node.ask("SET", "lost", os.urandom(2 << 20)) == b"OK"
        wait_until("only the tables have it", lambda: not any(path.exists() for path in segments))
        wait_archived(cluster)
        kill_and_wait_for_uploaders(node)
        shutil.rmtree(node.folder / "tables")
        node.start("--accept-data-loss", "yes")
        wait_until("it serves", lambda: node.ask("SET", "kept", 1) == b"OK")
        wait_archived(cluster)
        # The first wait may have seen only the base of the new chain. A moment also needs a later piece.
        wait_archived(cluster)
        assert respkv("restore", url, "--at", "latest", "--database", 0, "--into", 1, "-p", node.port) == 0
        with node.client(db=1) as client:
            assert client.keys() == [b"kept"]
