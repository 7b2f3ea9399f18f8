"""The archive in a folder, with real nodes. `test_archive_in_s3.py` has faults under load."""

from __future__ import annotations

import io
import os
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from threading import Event

import pytest

from respkv.backup.archive_words import show_time
from respkv.copying.redis_target import Writer
from respkv.storage.disk.files import free_disk_bytes
from tests.support.archives import now_ms, uploader_of, wait_archived
from tests.support.command_line import respkv
from tools.cluster.harness import NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LIBRARY = "#!lua name=shop\nredis.register_function('price', function() return 7 end)"


def contents(node):
    found = {}
    for number in range(3):
        with node.client(db=number) as client:
            found |= {(number, key): (client.dump(key), client.pexpiretime(key)) for key in client.scan_iter()}
    return found


def fill(node):
    with node.client() as distributed, node.client(db=1) as bank, node.client(db=2) as other:
        distributed.function_load(LIBRARY)
        distributed.set("long", os.urandom(3 << 20), ex=9000)
        distributed.rpush("list", *range(3000))
        distributed.set("deleted", 1)
        distributed.delete("deleted")
        bank.incrby("account", 5)
        other.set("kept", 1)


def go_back(node, url, *, at, before, capsys, monkeypatch):
    """Refuse, restore into a spare database, interrupt, and restore all."""
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    assert respkv("restore", url, "--at", at, "-p", node.port) == 1
    said = capsys.readouterr().out
    assert "fencing tokens" in said
    assert "deletes all 1 keys" in said
    assert node.ask("ACL", "SETUSER", "default", "-restore") == b"OK"
    assert respkv("restore", url, "--at", at, "--yes", "-p", node.port) == 1
    assert node.ask("ACL", "SETUSER", "default", "+@all") == b"OK"
    assert list(contents(node)) == [(1, b"later")]
    assert node.ask("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("7", "8")) == b"shop"
    assert respkv("restore", url, "--at", at, "--database", 1, "--into", 2, "-p", node.port) == 0
    assert "into these databases: 2 (1 keys)" in capsys.readouterr().out
    assert node.ask("FCALL", "price", 0) == 8
    assert sorted(contents(node)) == [(1, b"later"), (2, b"account")]
    with monkeypatch.context() as patch:
        patch.setattr(Writer, "write", lambda *_: signal.raise_signal(signal.SIGINT))
        assert respkv("restore", url, "--at", at, "--yes", "-p", node.port) == 130
    assert f"half done. Run it again with --at {at}" in capsys.readouterr().err
    assert node.ask("SET", "later", 1) == b"OK"
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert respkv("restore", url, "--at", at, "-p", node.port) == 0
    assert contents(node) == before
    assert respkv("restore", url, "--at", "2020-01-01T00:00Z", "-p", node.port) == 1
    assert "These times can be restored" in capsys.readouterr().err


def test_a_flush_is_undone_and_a_new_cluster_gets_the_data_the_users_and_the_directives(tmp_path, capsys, monkeypatch):
    url = tmp_path / "archive"
    directives = ["--archive-url", str(url), "--memtable-size", "1mb", "--appendfsync", "no"]
    with running_cluster(tmp_path / "old", count=3, directives=directives) as cluster:
        node = cluster[0]
        assert node.ask("CONFIG", "SET", "db1-consistency", "linearizable") == b"OK"
        assert node.ask("ACL", "SETUSER", "shop", "on", ">word", "~shop:*", "+get", "(~log:* +xadd)") == b"OK"
        assert isinstance(node.ask("CONFIG", "SET", "archive-url", str(tmp_path)), Exception)
        wait_archived(cluster)
        fill(node)
        before, at = contents(node), show_time(now_ms())
        with node.client(db=1) as bank:
            bank.flushall()
            bank.set("later", 1)
        wait_archived(cluster)
        wait_until(
            "gossip has brought the state of all archives",
            lambda: (respkv("status", "-p", node.port), capsys.readouterr().out.count("s old")) == (0, 3),
        )
        assert respkv("archive", url, "--verify") == 0
        assert ": flush of " in capsys.readouterr().out

        go_back(node, url, at=at, before=before, capsys=capsys, monkeypatch=monkeypatch)

        # A node that stops in order ships the rest.
        assert node.ask("SET", "last", 1) == b"OK"
        before, users = contents(node), node.ask("ACL", "LIST")
        for each in cluster:
            each.signal(signal.SIGTERM)
        assert [each.wait_ended() for each in cluster] == [0, 0, 0]

    assert respkv("archive", url, "--conf") == 0
    (tmp_path / "new.conf").write_text(f"{capsys.readouterr().out}archive-url {url}\n")
    new = NodeProcess("new", folder=tmp_path / "new")
    new.arguments.insert(0, str(tmp_path / "new.conf"))
    new.start()
    try:
        wait_archived([new])
        assert respkv("restore", url, "--at", "latest", "-p", new.port) == 0
        assert contents(new) == before
        assert (new.ask("ACL", "LIST"), new.ask("FCALL", "price", 0)) == (users, 7)
        assert respkv("restore", url, "--at", "latest", "-p", new.port) == 1
        assert "choose one with --cluster" in capsys.readouterr().err
    finally:
        new.kill()


def test_a_flush_that_deletes_key_by_key_is_listed_with_a_time_before_its_first_deletion(tmp_path, capsys):
    url = tmp_path / "archive"
    directives = ["--archive-url", str(url), "--scan-scope", "primary"]
    with running_cluster(tmp_path / "nodes", count=2, directives=directives) as cluster:
        node = cluster[0]
        assert node.ask("CONFIG", "SET", "db1-consistency", "linearizable") == b"OK"
        wait_archived(cluster)
        for number in range(2):
            with node.client(db=number) as client:
                client.mset(dict.fromkeys(range(50), 1))
        wait_archived(cluster)
        assert node.ask("FLUSHALL") == b"OK"
        wait_archived(cluster)
    assert respkv("archive", url) == 0
    flushes = re.findall(r"(.+): flush of (.+)", capsys.readouterr().out)
    assert [flushed for _, flushed in flushes][:2] == ["database 1", "database 0"]
    just_before = datetime.fromisoformat(flushes[0][0]) - timedelta(milliseconds=1)
    assert respkv("archive", url, "--rdb", tmp_path / "before.rdb", "--at", just_before.isoformat()) == 0
    assert "100 keys saved" in capsys.readouterr().out


def test_the_archive_outlives_kills_and_a_folder_that_is_away_and_never_fills_the_disk(tmp_path, capsys):
    url, unreachable = tmp_path / "archive", tmp_path / "away"
    directives = ["--archive-url", str(url), "--memtable-size", "1mb"]

    def write(name):
        for number in range(4):
            assert node.ask("SET", f"{name}:{number}", os.urandom(600_000)) == b"OK"

    def names_at(wall_ms):
        assert spare[0].ask("SET", "bystander", 1) == b"OK"
        assert respkv("restore", url, "--at", show_time(wall_ms), "--into", 1, "--yes", "-p", spare[0].port) == 0
        assert spare[0].ask("DEL", "bystander") == 1, "--into empties no other database"
        return sorted({key.partition(b":")[0] for _, key in contents(spare[0])})

    def held():
        return [path for path in node.folder.glob("holds/*/log/*") if path.stat().st_nlink == 1]

    with (
        running_cluster(tmp_path / "one", count=1, directives=directives) as cluster,
        running_cluster(tmp_path / "spare", count=1) as spare,
    ):
        node = cluster[0]
        wait_archived(cluster)
        os.kill(uploader_of(node), signal.SIGKILL)
        write("a")
        url.rename(unreachable)
        write("b")
        wait_until("the problem shows", lambda: "is no folder" in node.info("respkv")["respkv_archive_problem"])
        respkv("status", "-p", node.port)
        assert f"{url} is no folder" in capsys.readouterr().out
        during = now_ms()
        write("c")
        node.kill()
        cluster.start()
        assert not url.exists()
        unreachable.rename(url)
        wait_archived(cluster)
        assert names_at(during) == [b"a", b"b"]
        assert len(list(url.glob("*/*/*"))) == 1

        url.rename(unreachable)
        write("d")
        lost = now_ms()
        write("d")
        wait_until("only the hold keeps some segments", held)
        assert node.ask("CONFIG", "SET", "min-free-disk", 2 * free_disk_bytes(tmp_path)) == b"OK"
        wait_until("they are given up", lambda: "was given up" in node.log() and not held())
        assert node.ask("CONFIG", "SET", "min-free-disk", "1mb") == b"OK"
        shutil.copytree(unreachable, url, dirs_exist_ok=True)
        wait_until("a new chain has a base", lambda: len({path.parent for path in url.glob("*/*/*/base/*")}) == 2)
        wait_archived(cluster)
        wait_archived(cluster, again := now_ms())
        assert names_at(again) == [b"a", b"b", b"c", b"d"]
        assert respkv("restore", url, "--at", show_time(lost), "--yes", "-p", spare[0].port) == 1

        node.kill()
        node.start("--archive-url", "")
        wait_until("a node without an archive keeps nothing for it", lambda: not list(node.folder.glob("holds/*")))


def test_a_held_file_that_cannot_be_measured_stops_neither_the_archive_nor_the_node(tmp_path):
    with running_cluster(tmp_path, count=1, directives=["--archive-url", str(tmp_path / "archive")]) as cluster:
        node = cluster[0]
        wait_archived(cluster)
        uploader = uploader_of(node)
        (loop := node.folder / "holds/archive/tables/1.sst").parent.mkdir()
        loop.symlink_to(loop)
        wait_archived(cluster, now_ms() + 1000)
        assert uploader_of(node) == uploader
        assert "the archive is not written" not in node.log()


def test_latest_of_a_busy_cluster_waits_for_the_writes_that_only_some_nodes_have_shipped(tmp_path):
    url, done, written = tmp_path / "archive", Event(), []

    def write(node):
        with node.connect() as wire:
            while not done.wait(0.02):
                written.append(wire.ask("INCR", "count"))

    with running_cluster(tmp_path, count=3, directives=["--archive-url", str(url)]) as cluster:
        wait_archived(cluster)
        with ThreadPoolExecutor() as pool:
            pool.submit(write, cluster[0])
            try:
                wait_until("it counts", lambda: written)
                wait_archived(cluster.nodes[:1])
                code = respkv("restore", url, "--at", "latest", "--database", 0, "--into", 1, "-p", cluster[0].port)
            finally:
                done.set()
        assert code == 0
        with cluster[0].client(db=1) as client:
            assert int(client.get("count")) >= 1
