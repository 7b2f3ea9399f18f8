"""The directories and the archive of a cluster with shards open in this release, and the one before refuses them.

`directories/shards.tar.xz` has those of three nodes of format 8 that were killed right after a write to each shard, so
these writes are only in proposals. To make it again: python -m tests.upgrades.test_stored_shards
"""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

import pytest

from respkv.datatypes.rdb import files
from tests.support.archives import wait_archived
from tests.support.command_line import respkv
from tests.upgrades import contents, stored
from tests.upgrades.releases import FORMAT_7
from tools.cluster.harness import PATIENCE_S, running_cluster, wait_until

NODES_COUNT = 3
KEYS = [b"key:%d" % number for number in range(24)]
READS = [("MGET", *KEYS), ("HGETALL", "hash"), ("PEXPIRETIME", "expiring"), ("DBSIZE",)]
REPLIES = [[b"last"] * len(KEYS), [b"field", b"value"], contents.YEAR_2100_MS, len(KEYS) + 2]
pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_stored_directories_with_shards_open(tmp_path):
    stored.extract("shards", tmp_path)
    with running_cluster(tmp_path, count=NODES_COUNT, directives=contents.DIRECTIVES) as cluster:
        wait_until("all shards serve", lambda: cluster[0].ask(*READS[0]) == REPLIES[0])
        assert contents.run(cluster[1], READS) == REPLIES
        assert [node.ring().shards for node in cluster.nodes] == [4] * NODES_COUNT


def test_a_stored_archive_with_shards_has_their_keys(tmp_path):
    stored.extract("shards", tmp_path)
    assert respkv("archive", tmp_path / "archive", "--rdb", tmp_path / "found.rdb") == 0
    file = files.File((tmp_path / "found.rdb").read_bytes())
    assert {entry.key for entry in file.records()} == {*KEYS, b"hash", b"expiring"}
    assert file.linearizable == {0}


def test_the_release_before_refuses_an_archive_with_shards(tmp_path, release):
    stored.extract("shards", tmp_path)
    words = [*release(FORMAT_7), "archive", tmp_path / "archive", "--rdb", tmp_path / "found.rdb"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert (ended.returncode, (tmp_path / "found.rdb").exists()) == (1, False)
    assert "this release cannot read the archive" in " ".join(ended.stderr.split())


def make(folder):
    directives = [*contents.DIRECTIVES, "--archive-url", str(folder / "archive")]
    with running_cluster(folder, count=NODES_COUNT, directives=directives) as cluster:
        wait_archived(cluster)
        assert cluster[0].ask("CONFIG", "SET", "db0-shards", 4, "db0-consistency", "linearizable") == b"OK"
        writes = [
            *[("SET", key, "first") for key in (*KEYS, "deleted")],
            ("HSET", "hash", "field", "value"),
            ("SET", "expiring", "v", "PXAT", contents.YEAR_2100_MS),
            ("DEL", "deleted"),
        ]
        contents.run(cluster[0], writes)
        wait_archived(cluster)
        contents.run(cluster[0], [("SET", key, "last") for key in KEYS])
        cluster.kill_all()
    stored.pack(folder, stored.archive_of("shards"), {}, "n?/**/*", "archive/**/*")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        make(Path(temporary))
