"""Real processes: a rebuild that finds no room beside the data that was set aside."""

from __future__ import annotations

import shutil

import pytest

from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_status_says_when_the_old_data_of_a_full_disk_may_be_deleted(tmp_path, capsys):
    def advice():
        respkv("status", "-p", first.port)
        return " ".join(capsys.readouterr().out.split())

    with running_cluster(tmp_path, count=3, directives=("--ring-size", "16")) as cluster:
        first, second, full = cluster.nodes
        assert first.ask("SET", "k", "v") == b"OK"
        cluster.wait_replicated()
        full.kill()
        cluster.wait_seen_down(full)
        wait_until("it is marked", lambda: first.ask("RESPKV", "REBUILD", full.id) == b"OK")
        full.start("--min-free-disk", str(1 << 60))
        wait_until("deleting is advised", lambda: "so you can delete it" in advice())
        assert f"the rebuild of {full.id[:8]} waits for disk space" in advice()

        second.kill()
        wait_until("deleting is advised against", lambda: "Do not delete it" in advice())
        second.start()
        wait_until("deleting is advised again", lambda: "so you can delete it" in advice())

        for folder in full.folder.glob("*.set-aside"):
            shutil.rmtree(folder)
        wait_until("the old data is gone", lambda: "set-aside" not in advice())
        assert full.ask("CONFIG", "SET", "min-free-disk", "1mb") == b"OK"
        wait_until("the rebuild ends", lambda: full.info("respkv")["respkv_nodes_counting"] == "3")
        assert full.ask("GET", "k") == b"v"
