"""Backup, SAVE, restore and import with the databases of real clusters."""

from __future__ import annotations

import pytest

from respkv.client import redis_node
from respkv.datatypes.rdb import files
from tests.support.command_line import respkv
from tests.support.snapshots import forbid_moments
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = {number: sorted(b"%d:%d" % (number, each) for each in range(20)) for number in (0, 1, 2, 15)}


def put(node, keys_by_database):
    for number, keys in keys_by_database.items():
        with node.client(db=number) as client:
            client.mset(dict.fromkeys(keys, number))


def held(node):
    with node.connect() as wire:
        found = {number: wire.ask_all([("SELECT", number), ("KEYS", "*")])[1] for number in range(16)}
    return {number: sorted(keys) for number, keys in found.items() if keys}


def saved_in(path):
    found = {}
    for entry in files.File(path.read_bytes()).records():
        found.setdefault(entry.database, []).append(entry.key)
    return {number: sorted(keys) for number, keys in found.items()}


@pytest.mark.release_cases
@pytest.mark.parametrize("is_cluster", ["yes", "no"])
def test_databases_are_saved_restored_and_copied(is_cluster, tmp_path, capsys):
    """Each node holds only some of the databases, and lists only a part of a distributed one."""
    directives = ["--replication-factor", "1", "--scan-scope", "primary", "--cluster-enabled", is_cluster]
    with running_cluster(tmp_path, count=2, directives=directives) as cluster:
        first, second, path = *cluster.nodes, tmp_path / "backup.rdb"
        put(first, KEYS)
        assert respkv("backup", path, "-p", first.port) == 0
        assert second.ask("SAVE") == b"OK"
        assert saved_in(path) == saved_in(second.folder / "dump.rdb") == KEYS
        second.ask("CONFIG", "SET", "scan-scope", "cluster")
        assert second.ask("FLUSHALL") == b"OK"
        assert respkv("restore", path, "-p", first.port) == 0
        assert held(second) == KEYS

        source = f"redis://{second.host}:{second.port}"
        assert respkv("import", f"{source}/0", "--into", 3, "-p", first.port) == 0
        assert respkv("import", f"{source}/15", "--into", 4, "-p", first.port) == 0
        assert held(second) == KEYS | {3: KEYS[0], 4: KEYS[15]}
        for same in ([source], [f"{source}/0"], [f"{source}/2", "--into", 2]):
            assert respkv("import", *same, "-p", first.port) == 1
            assert "copied onto themselves" in capsys.readouterr().err


def test_a_backup_names_the_database_that_has_no_quorum(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(redis_node, "REPEATS_MAX", 0)
    with running_cluster(tmp_path, count=2, directives=["--read-quorum", "1", "--db2-read-quorum", "2"]) as cluster:
        live, dead, path = *cluster.nodes, tmp_path / "backup.rdb"
        dead.kill()
        wait_until("the other node is missed", lambda: "down" in {node["state"] for node in live.status()["nodes"]})
        assert respkv("backup", path, "-p", live.port) == 1
        assert "database 2 cannot be read" in capsys.readouterr().err
        assert not path.exists()


def test_a_node_with_fewer_databases_hides_none_and_takes_none(tmp_path, capsys, monkeypatch):
    with running_cluster(tmp_path, count=2, directives=["--replication-factor", "1"], start=False) as cluster:
        whole, limited, path = *cluster.nodes, tmp_path / "backup.rdb"
        limited.start("--databases", "1")
        cluster.start()
        put(whole, KEYS)
        assert respkv("backup", path, "-p", limited.port) == 0
        assert saved_in(path) == KEYS

        whole.ask("FLUSHALL")
        forbid_moments(cluster, monkeypatch)
        put(whole, {0: KEYS[0]})
        assert respkv("backup", path, "-p", limited.port) == 0
        assert "warning: the configuration of" in capsys.readouterr().err
        put(whole, KEYS)
        assert limited.ask("SAVE") == b"OK"
        assert saved_in(limited.folder / "dump.rdb") == KEYS
        assert respkv("backup", path, "-p", limited.port) == 1
        assert "has keys, but the configuration of" in capsys.readouterr().err
        assert saved_in(path) == {0: KEYS[0]}

        whole.ask("FLUSHALL")
        assert respkv("restore", limited.folder / "dump.rdb", "-p", limited.port) == 1
        assert "database 15 cannot be used" in capsys.readouterr().err
        assert held(whole) == {}
