"""Copies of directories leave the archive alone, until their living cluster or the operator lets them write."""

from __future__ import annotations

import os
import shutil

import pytest

from respkv.storage.small_files import IDENTITY_NAME, INODE_NAME
from tests.backup.archive.fake_s3 import URL, running_fake_s3
from tests.support.archives import kill_and_wait_for_uploaders, wait_archived
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def copy_directory(source, target, *, is_snapshot):
    """Without its identity, a copy is as unsuspicious to the node as a restored snapshot of its volume."""
    shutil.copytree(source, target)
    for name in (IDENTITY_NAME, INODE_NAME) if is_snapshot else ():
        (target / "state" / name).unlink()


def wait_for_problem(nodes, text):
    for node in nodes:
        wait_until(text, lambda node=node: text in node.info("respkv")["respkv_archive_problem"], every_s=0.2)


def objects_in(url):
    return {path: path.stat().st_mtime_ns for path in url.glob("**/*")}


def restored_value(url, node):
    assert respkv("restore", url, "--at", "latest", "--database", 0, "--into", 1, "--yes", "-p", node.port) == 0
    with node.client(db=1) as client:
        return client.get("key")


@pytest.mark.parametrize(("count", "is_snapshot"), [(1, True), (2, False)])
def test_a_trial_writes_nothing_until_production_is_gone_and_the_operator_says_so(tmp_path, capsys, count, is_snapshot):
    url = tmp_path / "archive"
    directives = ["--archive-url", str(url)]
    secret = ["--cluster-secret", "y" * 32]
    with (
        running_cluster(tmp_path / "production", count=count, directives=directives) as production,
        running_cluster(tmp_path / "trial", count=count, directives=directives + secret, start=False) as trial,
    ):
        wait_archived(production)
        kill_and_wait_for_uploaders(*production)
        for original, node in zip(production, trial, strict=True):
            copy_directory(original.folder, node.folder, is_snapshot=is_snapshot)
        production.start()
        wait_until("production serves", lambda: production[0].ask("SET", "key", "production") == b"OK")
        wait_archived(production)
        chains = set(url.glob("*/*/*"))
        trial.start()
        wait_until("the trial serves", lambda: trial[0].ask("SET", "key", "trial") == b"OK")
        wait_for_problem(trial, "its original still writes")
        assert "still write to the archive" in str(trial[0].ask("RESPKV", "CLAIM-ARCHIVE"))
        wait_archived(production)
        assert restored_value(url, production[0]) == b"production"

        kill_and_wait_for_uploaders(*production)
        wait_for_problem(trial, "RESPKV CLAIM-ARCHIVE")
        before = objects_in(url)
        assert set(url.glob("*/*/*")) == chains
        respkv("status", "-p", trial[0].port)
        assert "this directory is a copy" in capsys.readouterr().out
        assert "respkv adopt" in trial[0].log()
        assert objects_in(url) == before

        wait_until("it is accepted", lambda: trial[0].ask("RESPKV", "CLAIM-ARCHIVE") == b"OK")
        wait_archived(trial)
        assert restored_value(url, trial[0]) == b"trial"


def test_a_restored_node_in_its_living_cluster_begins_a_new_chain_by_itself(tmp_path):
    url = tmp_path / "archive"
    with running_cluster(tmp_path, count=3, directives=["--archive-url", str(url)]) as cluster:
        node = cluster[2]
        wait_archived(cluster)
        kill_and_wait_for_uploaders(node)
        copy_directory(node.folder, tmp_path / "snapshot", is_snapshot=True)
        cluster.start()
        assert cluster[0].ask("SET", "key", "later") == b"OK"
        wait_archived(cluster)
        kill_and_wait_for_uploaders(node)
        shutil.rmtree(node.folder)
        (tmp_path / "snapshot").rename(node.folder)
        cluster.start()
        wait_archived(cluster)
        assert len(list(url.glob(f"*/{node.id}/*"))) >= 2
        # Only uploads from after the start of the new chain show that the cluster has run in between.
        wait_archived(cluster)
        assert restored_value(url, cluster[0]) == b"later"


def test_a_node_outlasts_a_proxy_that_answers_404_and_a_bucket_that_is_full(tmp_path, monkeypatch):
    # With the default retention, the first base stays the only one. So all large writes are in the log after it, and
    # the room that they free does not depend on when a base was due.
    directives = ["--archive-url", URL, "--memtable-size", "1mb"]
    with running_fake_s3(monkeypatch) as s3, running_cluster(tmp_path, count=1, directives=directives) as cluster:
        node = cluster[0]
        wait_archived(cluster)
        s3.lie = lambda _: "foreign 404"
        node.kill()
        cluster.start()
        wait_for_problem(cluster, "404")
        s3.lie = lambda _: None
        wait_archived(cluster)
        assert len({name.split("/")[3] for name in list(s3.objects)}) == 1

        for _ in range(100):
            assert node.ask("SET", "key", os.urandom(100_000)) == b"OK"
        wait_archived(cluster)
        s3.quota_bytes = s3.size_bytes()
        assert node.ask("SET", "key", os.urandom(100_000)) == b"OK"
        wait_until("the bucket is full", lambda: "QuotaExceeded" in node.log())
        kill_and_wait_for_uploaders(node)
        node.start("--archive-retention", "10")
        wait_archived(cluster)
        assert "the storage has been full for longer than archive-retention" in node.log()
