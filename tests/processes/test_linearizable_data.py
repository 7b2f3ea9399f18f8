"""The data of a linearizable database gets in and out with the usual tools, and its consistency survives a restart."""

import pytest

from respkv.datatypes.rdb import files
from tests.support.client_programs import PATIENT
from tests.support.command_line import respkv
from tools.cluster.harness import HOST, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def fill(client):
    client.set("string", "v", ex=10_000)
    client.hset("hash", mapping={number: number for number in range(600)})
    client.rpush("list", "a", "b")
    client.zincrby("zset", 1.5, "m")
    client.xadd("stream", {"f": "v"}, id="1-1")


def contents(client):
    values = [client.get("string"), client.hgetall("hash"), client.lrange("list", 0, -1), client.xrange("stream")]
    return sorted(client.keys()), client.ttl("string") > 0, client.zscore("zset", "m"), values


def test_import_backup_save_and_restore(tmp_path):
    with running_cluster(tmp_path / "cluster", count=3, directives=PATIENT) as cluster:
        node, port = cluster[0], cluster[0].port
        with node.client(db=1) as available, cluster[1].client(db=2) as linearizable:
            fill(available)
            expected = contents(available)
            assert node.ask("CONFIG", "SET", "db2-consistency", "linearizable") == b"OK"
            assert respkv("import", f"redis://{HOST}:{port}/1", "--into", 2, "-p", port) == 0
            assert contents(linearizable) == expected
            available.flushdb()
            assert respkv("backup", tmp_path / "backup.rdb", "-p", port) == 0
            assert node.ask("SAVE") == b"OK"
            for path in (tmp_path / "backup.rdb", node.folder / "dump.rdb"):
                linearizable.flushdb()
                assert respkv("restore", path, "-p", port) == 0
                assert contents(linearizable) == expected


def test_restore_does_not_make_a_linearizable_database_available_unasked(tmp_path, capsys, monkeypatch):
    with running_cluster(tmp_path / "cluster", count=1, directives=PATIENT) as cluster:
        node, port, backup = cluster[0], cluster[0].port, tmp_path / "backup.rdb"
        wait_until("the cluster is founded", lambda: node.status()["cluster"]["epoch"])
        assert node.ask("CONFIG", "SET", "db2-consistency", "linearizable") == b"OK"
        with node.client(db=2) as client:
            client.set("lock", "mine")
            assert respkv("backup", backup, "-p", port) == 0
            assert node.ask("SAVE") == node.ask("FLUSHALL") == b"OK"
            assert node.ask("CONFIG", "SET", "db2-consistency", "available") == b"OK"
            for path in (backup, node.folder / "dump.rdb"):
                assert respkv("restore", path, "-p", port) == 1
                assert "CONFIG SET db2-consistency linearizable" in " ".join(capsys.readouterr().err.split())
            monkeypatch.setenv("RESPKV_USER", "limited")
            limited = ("-p", port, "-a", "secret")
            for rule, advice in (
                ("-info", "Give it +respkv|status"),
                ("+info", "SET db2-"),
                ("+respkv|status", "SET db2-"),
            ):
                rules = ("+@all", "-@admin", "-info", "-respkv|status", rule)
                node.ask("ACL", "SETUSER", "limited", "on", ">secret", "~*", *rules)
                assert respkv("restore", backup, *limited) == 1
                assert advice in " ".join(capsys.readouterr().err.split())
            assert not client.keys()
            assert respkv("restore", backup, "--into", 2, *limited) == 0
            assert client.get("lock") == b"mine"
            client.flushdb()
            assert node.ask("CONFIG", "SET", "db2-consistency", "linearizable") == b"OK"
            assert respkv("restore", backup, *limited) == respkv("backup", backup, *limited) == 0
            file = files.File(backup.read_bytes())
            assert ([entry.key for entry in file.records()], file.linearizable) == ([b"lock"], {2})
            reader = ("reset", "on", ">secret", "%R~*", "+@read", "+@connection", "+function|dump", "+ft._list")
            for rule, marked in (("+info", {2}), ("-info", set())):
                node.ask("ACL", "SETUSER", "limited", *reader, rule)
                assert respkv("backup", backup, *limited) == 0
                file = files.File(backup.read_bytes())
                assert ([entry.key for entry in file.records()], file.linearizable) == ([b"lock"], marked)
                assert ("cannot check the consistency" in " ".join(capsys.readouterr().out.split())) == (not marked)


def test_the_consistency_survives_a_restart_whatever_the_file_says(tmp_path):
    path = tmp_path / "respkv.conf"
    path.write_text("db3-consistency linearizable\nrequest-timeout 20000\n")
    with running_cluster(tmp_path / "cluster", count=1) as cluster:
        node = cluster[0]
        wait_until("the cluster is founded", lambda: node.status()["cluster"]["epoch"])
        node.arguments.insert(0, str(path))
        cluster.kill_all()
        cluster.start()
        wait_until("it warns", lambda: "db3-consistency is available, not linearizable" in node.log())
        assert node.ask("CONFIG", "SET", "db2-consistency", "linearizable") == node.ask("CONFIG", "REWRITE") == b"OK"
        assert node.ring().linearizable == (2,)
        assert "db2-consistency linearizable" in path.read_text()
        with node.client(db=2) as client:
            fill(client)
            expected = contents(client)
        path.write_text("request-timeout 20000\n")
        cluster.kill_all()
        cluster.start()
        assert node.ask("CONFIG", "GET", "db2-consistency") == [b"db2-consistency", b"linearizable"]
        with node.client(db=2) as client:
            assert contents(client) == expected
