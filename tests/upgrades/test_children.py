"""Nodes on one machine share an installation, so a node that still runs the last release starts this one's children."""

from __future__ import annotations

import os
import signal

import pytest

from respkv.datatypes.rdb import files
from tests.support.archives import uploader_of, wait_archived
from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_7, has_commit, unpack
from tools.cluster.harness import ROOT, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def keys_in(path):
    return sorted(each.key for each in files.File(path.read_bytes()).records())


@pytest.mark.skipif(not has_commit(FORMAT_7), reason="the git history lacks release 0.6.0")
def test_a_running_node_saves_and_archives_after_its_installation_was_upgraded(tmp_path, capsys):
    installation, archive, backup = tmp_path / "installation", tmp_path / "archive", tmp_path / "backup.rdb"
    installation.mkdir()
    directives = ["--replication-factor", "1", "--archive-url", str(archive)]
    with running_cluster(tmp_path / "data", count=1, directives=directives, start=False) as cluster:
        (node,) = cluster.nodes
        node.entry = [*unpack(FORMAT_7, installation), "server"]
        cluster.start()
        node.ask("SET", "before", 1)
        wait_archived([node])

        (installation / "respkv").rename(tmp_path / "former")
        (installation / "respkv").symlink_to(ROOT / "respkv")
        former = uploader_of(node)
        os.kill(former, signal.SIGKILL)
        wait_until("a new shipper runs", lambda: uploader_of(node) not in {None, former})
        node.ask("SET", "after", 1)

        assert node.ask("SAVE") == b"OK"
        (saved,) = (tmp_path / "data").rglob("dump.rdb")
        assert keys_in(saved) == [b"after", b"before"]

        assert respkv("backup", backup, "-p", node.port) == 0
        assert "warning" not in capsys.readouterr().out, "without a share, the keys are read one by one"

        wait_archived([node])
    assert respkv("archive", archive, "--rdb", backup) == 0
    assert keys_in(backup) == [b"after", b"before"]
