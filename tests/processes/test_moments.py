"""Backups of one moment, across real processes. `tests/backup/test_backups_with_faults.py` has the rules of a cut."""

from __future__ import annotations

import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest
import redis

from respkv.datatypes.dumps import restored
from respkv.datatypes.rdb import files
from respkv.moments.taking import SHARES_MAX
from tests.support.command_line import respkv
from tests.support.snapshots import children_of
from tools.benchmarks.changes import members_at_rest
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ACCOUNTS, EACH, MEMBERS, JOBS = 50, 1000, 5000, 100
TRANSFER = """redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) - 1)
redis.call('SET', KEYS[2], redis.call('GET', KEYS[2]) + 1) return redis.call('INCR', 'transfers')"""
QUEUES = (b"waiting", b"running", b"done")


def values_in(path):
    entries = [each for each in files.File(path.read_bytes()).records() if isinstance(each, files.Entry)]
    return {(each.database, each.key): restored(each.payload).elements for each in entries}


@contextmanager
def busy_bank(node, path):
    """Move money and jobs in a linearizable database. Yields a function that makes a backup and checks it."""
    done, acknowledged = Event(), [0]

    def work():
        rng = random.Random(1)
        while not done.is_set():
            with suppress(redis.ResponseError):
                acknowledged[0] = bank.eval(TRANSFER, 2, *rng.sample(range(ACCOUNTS), 2))
                bank.lmove(*rng.sample(QUEUES, 2))

    def check_backup():
        before = acknowledged[0]
        assert respkv("backup", path, "-p", node.port) == 0
        values = values_in(path)
        assert sum(int(values[1, b"%d" % each][0]) for each in range(ACCOUNTS)) == ACCOUNTS * EACH
        assert int(values[1, b"transfers"][0]) >= before
        assert sorted(int(job) for queue in QUEUES for job in values.get((1, queue), ())) == list(range(JOBS))
        return values

    assert node.ask("CONFIG", "SET", "db1-consistency", "linearizable") == b"OK"
    with node.client(db=1) as bank, ThreadPoolExecutor() as pool:
        bank.mset(dict.fromkeys(range(ACCOUNTS), EACH))
        bank.rpush(QUEUES[0], *range(JOBS))
        load = pool.submit(work)
        try:
            wait_until("transfers run", lambda: acknowledged[0])
            yield check_backup
        finally:
            done.set()
        load.result()


def test_backups_under_load_have_the_right_sum_each_job_once_and_all_that_was_acknowledged(tmp_path, capsys):
    def check():
        values = check_backup()
        assert len(values[0, b"large"]) == MEMBERS - 1
        assert (0, b"deleted") not in values
        return capsys.readouterr().out

    path = tmp_path / "dump.rdb"
    # Tables are written, and the log is deleted, again and again.
    with running_cluster(tmp_path, count=3, directives=["--memtable-size", "1mb"]) as cluster:
        with cluster[0].client() as distributed:
            distributed.sadd("large", *range(MEMBERS))
            distributed.set("deleted", bytes(2 << 20))
            wait_until("tables exist", lambda: all(list(each.folder.glob("tables/*.sst")) for each in cluster))
            distributed.srem("large", 7)
            distributed.delete("deleted")
        with busy_bank(cluster[0], path) as check_backup:
            assert "warning" not in check()
            cluster[2].kill()
            assert "warning: made without node" in check()
        wait_until("the shares are deleted", lambda: not list(cluster[0].folder.glob("holds/*")))


@pytest.mark.release
def test_backups_are_whole_while_a_node_joins_and_another_leaves(tmp_path, capsys):
    with running_cluster(tmp_path, count=3) as cluster:
        first = cluster[0]
        first.ask("MSET", *[word for number in range(MEMBERS) for word in (number, 1)])

        def is_done(count):
            is_at_rest = members_at_rest(first) == count
            assert sum(database == 0 for database, _ in check_backup()) == MEMBERS
            return is_at_rest

        with busy_bank(first, tmp_path / "dump.rdb") as check_backup:
            cluster.add()
            wait_until("a node has joined", lambda: is_done(4))
            first.ask("RESPKV", "LEAVE", cluster[1].id)
            wait_until("a node has left", lambda: is_done(3))
    assert "one by one" not in capsys.readouterr().out


def test_a_backup_has_both_regions_and_warns_while_the_link_is_cut(tmp_path, capsys):
    path = tmp_path / "dump.rdb"
    with running_cluster(tmp_path, count=2, regions=("eu", "us")) as cluster:
        near, far = cluster.nodes
        assert far.ask("SET", "far", 1) == b"OK"
        assert respkv("backup", path, "-p", near.port) == 0
        assert (values_in(path), "warning" in capsys.readouterr().out) == ({(0, b"far"): [b"1"]}, False)
        wait_until("the key has crossed", lambda: near.ask("GET", "far"))
        cluster.link.cut("us")
        assert near.ask("SET", "near", 2) == b"OK"
        assert respkv("backup", path, "-p", near.port) == 0
        assert "writes that only these nodes have are not in the file" in capsys.readouterr().out
    assert values_in(path) == {(0, b"far"): [b"1"], (0, b"near"): [b"2"]}


def test_a_backup_begins_again_if_a_node_that_it_needs_restarts(tmp_path, capsys):
    path, keys = tmp_path / "dump.rdb", {(0, b"%d" % number) for number in range(50)}
    directives = ["--replication-factor", "1"]
    with running_cluster(tmp_path, count=2, directives=directives) as cluster, ThreadPoolExecutor() as pool:
        assert cluster[0].ask("MSET", *[word for _, key in keys for word in (key, 1)]) == b"OK"
        backup = pool.submit(respkv, "backup", path, "-p", cluster[0].port)
        wait_until("a share is being built", lambda: children_of(cluster[1]), every_s=0.001)
        cluster[1].kill()
        cluster.start()
        assert backup.result() == 0
    assert (set(values_in(path)), "warning" in capsys.readouterr().out) == (keys, False)


def test_a_backup_waits_while_the_nodes_take_part_in_too_many_others(tmp_path, capsys):
    with running_cluster(tmp_path, count=1) as cluster, ThreadPoolExecutor() as pool:
        node = cluster[0]
        others = [json.loads(node.ask("RESPKV", "MOMENT", "BEGIN"))["backup"] for _ in range(SHARES_MAX)]
        node.ask("CONFIG", "RESETSTAT")
        backup = pool.submit(respkv, "backup", tmp_path / "dump.rdb", "-p", node.port)
        wait_until("it has tried", lambda: "cmdstat_respkv|moment" in node.info("commandstats"))
        for other in others:
            node.ask("RESPKV", "MOMENT", "END", other)
        assert backup.result() == 0
    assert "warning" not in capsys.readouterr().out


def test_a_user_who_may_not_take_a_moment_gets_the_keys_one_by_one(tmp_path, capsys, monkeypatch):
    with running_cluster(tmp_path, count=1) as cluster:
        cluster[0].ask("MSET", "mine", 1, "secret", 2)
        cluster[0].ask("ACL", "SETUSER", "reader", "on", ">x", "~*", "+@all", "-@admin")
        cluster[0].ask("ACL", "SETUSER", "narrow", "on", ">x", "~mine", "+@all")
        monkeypatch.setenv("RESPKV_USER", "reader")
        assert respkv("backup", tmp_path / "dump.rdb", "-p", cluster[0].port, "-a", "x") == 0
        assert "not of one moment: the user needs +respkv|moment" in capsys.readouterr().out
        monkeypatch.setenv("RESPKV_USER", "narrow")
        assert respkv("backup", tmp_path / "narrow.rdb", "-p", cluster[0].port, "-a", "x") == 1
        assert not (tmp_path / "narrow.rdb").exists()
    assert values_in(tmp_path / "dump.rdb") == {(0, b"mine"): [b"1"], (0, b"secret"): [b"2"]}
