"""Backup, SAVE and restore during and after upgrades."""

from __future__ import annotations

import pytest

from respkv import formats
from respkv.datatypes.dumps import dumped_string
from respkv.datatypes.rdb import files
from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_2, FORMAT_6, FORMAT_8
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.release
def test_only_a_restore_into_another_database_switches_the_format(tmp_path, release, capsys):
    two_databases, backup = tmp_path / "two.rdb", tmp_path / "backup.rdb"
    entry = files.packed_entry(b"b", 0, dumped_string(b"2"))
    two_databases.write_bytes(b"".join(files.packed_file([entry, files.packed_database(1), entry])))
    with running_cluster(tmp_path, count=2, directives=["--replication-factor", "2"], start=False) as cluster:
        new, old = cluster.nodes
        present, old.entry = old.entry, [*release(FORMAT_2), "server"]
        cluster.start()
        new.ask("SET", "a", 1)
        assert new.ask("SAVE") == b"OK"
        for node in cluster.nodes:
            assert respkv("backup", backup, "-p", node.port) == 0
            assert respkv("restore", two_databases, "--replace", "-p", node.port) == 1
            assert "nothing was written, because database 1 cannot be used" in capsys.readouterr().err
        assert new.ask("DBSIZE") == 1

        old.kill()
        old.entry = present
        cluster.start()
        wait_until(
            "a switch is possible",
            lambda: {each["newest_format"] for each in new.status()["nodes"]} == {formats.NEWEST},
        )
        assert respkv("backup", backup, "-p", new.port) == 0
        assert new.ask("SAVE") == b"OK"
        assert int(new.info()["respkv_format"]) < formats.DATABASES.format
        assert respkv("restore", two_databases, "--replace", "-p", new.port) == 0
        with new.client(db=1) as client:
            assert client.get("b") == b"2"


def test_a_read_only_user_backs_up_a_node_whose_info_lacks_the_consistency(tmp_path, release, capsys, monkeypatch):
    path = tmp_path / "backup.rdb"
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        (node,) = cluster.nodes
        node.entry = [*release(FORMAT_8), "server"]
        cluster.start()
        assert node.ask("SET", "a", 1) == b"OK"
        rules = ("%R~*", "+@read", "+@connection", "+info", "+function|dump", "+ft._list")
        assert node.ask("ACL", "SETUSER", "reader", "on", ">secret", *rules) == b"OK"
        monkeypatch.setenv("RESPKV_USER", "reader")
        assert respkv("backup", path, "-p", node.port, "-a", "secret") == 0
    assert [each.key for each in files.File(path.read_bytes()).records()] == [b"a"]
    assert "cannot check the consistency" in " ".join(capsys.readouterr().out.split())


@pytest.mark.release
def test_a_moment_needs_enough_new_nodes_and_leaves_the_way_back_open(tmp_path, release, capsys):
    def back_up(node):
        assert respkv("backup", path, "-p", node.port) == 0
        assert [each.key for each in files.File(path.read_bytes()).records()] == [b"a"]
        return capsys.readouterr().out

    path, earlier = tmp_path / "backup.rdb", [*release(FORMAT_6), "server"]
    with running_cluster(tmp_path, count=3, start=False) as cluster:
        new, changed, old = cluster.nodes
        old.entry = earlier
        cluster.start()
        assert new.ask("SET", "a", 1) == b"OK"
        assert f"warning: made without node {old.id[:8]}: it runs an earlier release" in back_up(new)
        assert "not of one moment" in back_up(old)
        changed.kill()
        changed.entry = earlier
        cluster.start()
        assert "not of one moment" in back_up(new)
        assert new.ask("SAVE") == b"OK"
