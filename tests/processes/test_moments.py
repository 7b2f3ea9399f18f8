"""Backups of one moment, across real processes. `simulation/test_moments.py` has the rules of a cut."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event

import pytest
import redis

from respkv.datatypes.dumps import restored
from respkv.datatypes.rdb import files
from tests.cli.running import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ACCOUNTS, EACH, MEMBERS = 50, 1000, 5000
TRANSFER = """redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) - 1)
redis.call('SET', KEYS[2], redis.call('GET', KEYS[2]) + 1) return redis.call('INCR', 'transfers')"""


def values_in(path):
    entries = [each for each in files.File(path.read_bytes()).records() if isinstance(each, files.Entry)]
    return {(each.database, each.key): restored(each.payload).elements for each in entries}


def test_backups_under_load_have_the_right_sum_and_all_that_was_acknowledged(tmp_path, capsys):
    path, done, acknowledged = tmp_path / "dump.rdb", Event(), [0]

    def transfer(client):
        rng = random.Random(1)
        while not done.is_set():
            with suppress(redis.ResponseError):
                acknowledged[0] = client.eval(TRANSFER, 2, *rng.sample(range(ACCOUNTS), 2))

    def check_backup():
        before = acknowledged[0]
        assert respkv("backup", path, "-p", cluster[0].port) == 0
        values = values_in(path)
        assert sum(int(values[1, b"%d" % each][0]) for each in range(ACCOUNTS)) == ACCOUNTS * EACH
        assert int(values[1, b"transfers"][0]) >= before
        assert len(values[0, b"large"]) == MEMBERS - 1
        assert (0, b"deleted") not in values
        return capsys.readouterr().out

    # Tables are written, and the log is deleted, again and again.
    with running_cluster(tmp_path, count=3, directives=["--memtable-size", "1mb"]) as cluster:
        assert cluster[0].ask("CONFIG", "SET", "db1-consistency", "linearizable") == b"OK"
        with cluster[0].client() as spread, cluster[0].client(db=1) as bank, ThreadPoolExecutor() as pool:
            bank.mset(dict.fromkeys(range(ACCOUNTS), EACH))
            spread.sadd("large", *range(MEMBERS))
            spread.set("deleted", bytes(2 << 20))
            wait_until("tables exist", lambda: all(list(each.folder.glob("tables/*.sst")) for each in cluster))
            spread.srem("large", 7)
            spread.delete("deleted")
            load = pool.submit(transfer, bank)
            try:
                wait_until("transfers run", lambda: acknowledged[0])
                assert "warning" not in check_backup()
                cluster[2].kill()
                assert "warning: made without node" in check_backup()
            finally:
                done.set()
            load.result()
        wait_until("the shares are deleted", lambda: not list(cluster[0].folder.glob("holds/*")))


def test_a_user_who_may_not_take_a_moment_gets_the_keys_one_by_one(tmp_path, capsys):
    with running_cluster(tmp_path, count=1) as cluster:
        cluster[0].ask("MSET", "mine", 1, "secret", 2)
        cluster[0].ask("ACL", "SETUSER", "reader", "on", ">x", "~*", "+@all", "-@admin")
        cluster[0].ask("ACL", "SETUSER", "narrow", "on", ">x", "~mine", "+@all")
        url = f"redis://{{}}:x@127.0.0.1:{cluster[0].port}"
        assert respkv("backup", tmp_path / "dump.rdb", "--url", url.format("reader")) == 0
        assert "not of one moment: the user needs +respkv|moment" in capsys.readouterr().out
        assert respkv("backup", tmp_path / "narrow.rdb", "--url", url.format("narrow")) == 1
        assert not (tmp_path / "narrow.rdb").exists()
    assert values_in(tmp_path / "dump.rdb") == {(0, b"mine"): [b"1"], (0, b"secret"): [b"2"]}
