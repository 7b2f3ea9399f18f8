"""Backups, restores, imports and exports between two nodes that each have a change stream."""

from __future__ import annotations

import pytest

from respkv.cli import following, restoring
from respkv.copying.follow.cluster_source import LiveCluster
from respkv.datatypes.rdb import files
from tests.support.command_line import respkv
from tools.cluster.harness import HOST, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

STREAM = "changes:0"
SKIPPED = "skipped the change stream changes:0"
TAKEN = "changes:0: in database 1: a change stream has this name"
USERS = {
    "reader": "~* +@read +@connection +function|list +function|dump +ft._list",
    "writer": "~* +@read +@write +@connection +info +function +ft._list",
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    directives = ["--ring-size", "16", "--db0-change-stream", "*", "--db15-consistency", "linearizable"]
    for name, rules in USERS.items():
        directives += ["--user", name, "on", ">p", *rules.split()]
    with (
        running_cluster(tmp_path_factory.mktemp("source"), count=1, directives=directives) as source,
        running_cluster(tmp_path_factory.mktemp("target"), count=1, directives=directives) as target,
    ):
        yield source[0], target[0]


def emptied(node, group):
    node.ask("FLUSHALL")
    with node.client(db=15) as streams:
        wait_until("the flush is reported", lambda: streams.exists(STREAM))
        streams.xgroup_create(STREAM, group, "$")
    return node


def ask(node, database, *words):
    with node.client(db=database) as client:
        return client.execute_command(*words)


@pytest.fixture
def source(nodes):
    """Database 1 has an ordinary stream of the same name."""
    emptied(nodes[0], "theirs").ask("SET", "cart", "1")
    ask(nodes[0], 1, "XADD", STREAM, "*", "my", "own")
    return nodes[0]


@pytest.fixture
def target(nodes):
    yield emptied(nodes[1], "ours")
    with nodes[1].client(db=15) as streams:
        assert [group["name"] for group in streams.xinfo_groups(STREAM)] == [b"ours"]


@pytest.fixture
def run(capsys, monkeypatch):
    monkeypatch.setattr(LiveCluster, "quiet_s", lambda _: 0.0)
    monkeypatch.setattr(following, "QUIET_S", 0.1)

    def run_at(node, *arguments, user="default", code=0):
        monkeypatch.setenv("RESPKV_USER", user)
        found = respkv(*arguments, "-p", node.port, "-a", "p")
        said = " ".join("".join(capsys.readouterr()).split())
        assert found == code, said
        return said

    return run_at


@pytest.mark.parametrize("user", ["default", "reader"])
def test_a_backup_lacks_only_the_change_stream(source, run, tmp_path, user):
    ask(source, 15, "XADD", "changes:1", "*", "my", "own")
    assert SKIPPED in run(source, "backup", tmp_path / "file", user=user)
    saved = {(each.database, each.key) for each in files.File((tmp_path / "file").read_bytes()).records()}
    assert saved == {(0, b"cart"), (1, b"changes:0"), (15, b"changes:1")}


@pytest.mark.parametrize(("user", "whole_bytes_max"), [("default", 1 << 20), ("writer", 0)])
def test_a_restore_skips_the_stream_in_an_older_file(source, target, run, tmp_path, monkeypatch, user, whole_bytes_max):
    monkeypatch.setattr(restoring, "READ_PIECE_BYTES", whole_bytes_max)
    records = [
        files.packed_database(each) + files.packed_entry(STREAM.encode(), 0, ask(source, each, "DUMP", STREAM))
        for each in (1, 15)
    ]
    (path := tmp_path / "file").write_bytes(b"".join(files.packed_file(records)))
    assert SKIPPED in run(target, "restore", path, user=user)
    assert ask(target, 1, "XLEN", STREAM) == 1
    assert TAKEN in run(target, "restore", path, "--database", 1, "--into", 15, user=user, code=1)


def test_an_import_skips_the_stream(source, target, run):
    url = f"redis://reader:p@{HOST}:{source.port}"
    assert SKIPPED in run(target, "import", url)
    assert SKIPPED in run(target, "import", f"{url}/15", "--into", 2)
    assert [ask(target, each, "DBSIZE") for each in range(3)] == [1, 1, 0]


def test_an_export_leaves_both_streams_alone(source, target, run):
    url = f"redis://writer:p@{HOST}:{target.port}"
    said = run(source, "export", url, "--replace-all")
    assert SKIPPED in said
    assert "equal (databases 0, 1)" in said
    ask(source, 15, "SET", "lock", "1")
    for into in (15, 2):
        run(source, "export", url, "--database", 15, "--into", into)
    assert ask(target, 2, "KEYS", "*") == [b"lock"]
    assert TAKEN in run(source, "export", url, "--database", 1, "--into", 15, "--replace", code=1)
    ask(source, 3, "XADD", STREAM, "*", "cart", "changed")
    assert SKIPPED in run(source, "export", url, "--database", 3, "--into", 15)
