"""Transfers and a queue run while nodes are killed, one joins, and S3 is away. Then any time is restored."""

from __future__ import annotations

import itertools
import os
import random
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event
from types import SimpleNamespace

import pytest
import redis

from respkv.backup.archive_words import show_time
from tests.support.archives import kill_and_wait_for_uploaders, now_ms, uploader_of, wait_archived
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.s3 import BUCKET, KEY_ID, SECRET, running_s3

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release, pytest.mark.stock("seaweedfs")]

URL = f"s3://{BUCKET}/shop"
ACCOUNTS, EACH, RESTORES = 20, 1000, 20
AWAY_S = float(os.environ.get("RESPKV_TEST_AWAY_S", "10"))
"""For how long S3 is away."""
TRANSFER = """redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) - 1)
redis.call('SET', KEYS[2], redis.call('GET', KEYS[2]) + 1) redis.call('RPUSH', 'waiting', ARGV[1])
redis.call('SADD', 'jobs', ARGV[1]) redis.call('SET', 'padding', ARGV[2])"""


class Shop:
    """Each transfer adds a job, a worker moves that to another list, and database 0 gets a receipt."""

    def __init__(self, node):
        self._node = node
        self._numbers = itertools.count()
        self.done = Event()
        self.jobs = {}
        """When each was sent and acknowledged. The same for the others."""
        self.receipts = {}

    @contextmanager
    def running(self):
        self.done.clear()
        with ThreadPoolExecutor() as pool:
            load = pool.submit(self._run)
            try:
                yield
            finally:
                self.done.set()
                load.result()

    def _run(self):
        rng = random.Random(1)
        with self._node.client(db=1) as bank, self._node.client() as distributed:
            for number in itertools.takewhile(lambda _: not self.done.wait(0.02), self._numbers):
                job, sent_ms = b"%d" % number, time.time_ns() / 1e6
                self.jobs[job] = self.receipts[job] = sent_ms, float("inf")
                with suppress(redis.RedisError):
                    bank.eval(TRANSFER, 2, *rng.sample(range(ACCOUNTS), 2), job, rng.randbytes(3000))
                    self.jobs[job] = sent_ms, time.time_ns() / 1e6
                    distributed.set(job, 1)
                    self.receipts[job] = sent_ms, time.time_ns() / 1e6
                    if number % 3:
                        bank.lmove("waiting", "done")

    def wait_for_more(self):
        def count():
            return sum(each < float("inf") for _, each in list(self.receipts.values()))

        wanted = count() + 30
        wait_until("the shop works", lambda: count() >= wanted)

    def check(self, node, *, since_ms, until_ms):
        """The node has all that was acknowledged before the one time, and nothing that was sent after the other."""
        with node.client(db=1) as bank, node.client() as distributed:
            assert sum(map(int, bank.mget(range(ACCOUNTS)))) == ACCOUNTS * EACH
            jobs = bank.smembers("jobs")
            assert sorted(bank.lrange("waiting", 0, -1) + bank.lrange("done", 0, -1)) == sorted(jobs)
            for found, history in ((jobs, self.jobs), (set(distributed.keys()), self.receipts)):
                assert {job for job, (_, acknowledged_ms) in history.items() if acknowledged_ms < since_ms} <= found
                assert found <= {job for job, (sent_ms, _) in history.items() if sent_ms <= until_ms + 1}


def bring_faults(cluster, s3, shop):
    for node in cluster.nodes[1:]:
        shop.wait_for_more()
        node.kill()
        shop.wait_for_more()
        cluster.start()
    joined = cluster.add()
    wait_until("it has joined", lambda: len(joined.ring().holders) == 4 and not joined.ring().moves)
    wait_archived(cluster)
    s3.process.send_signal(signal.SIGSTOP)
    wait_until("the age shows", lambda: int(cluster[0].info("respkv")["respkv_archive_age_s"]) >= AWAY_S)
    shop.wait_for_more()
    s3.process.send_signal(signal.SIGCONT)


def restore(wall_ms, node):
    assert respkv("restore", URL, "--at", show_time(wall_ms), "--yes", "-p", node.port) == 0


@pytest.fixture(scope="module")
def disaster(tmp_path_factory):
    """An archive after kills, a join, an outage, an undone flush and the loss of all machines, and a new node."""
    tmp_path = tmp_path_factory.mktemp("disaster")
    directives = ["--archive-url", URL, "--memtable-size", "1mb", "--db1-consistency", "linearizable"]
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        running_s3(tmp_path / "s3") as s3,
        running_cluster(tmp_path / "old", count=3, directives=directives, start=False) as cluster,
        running_cluster(tmp_path / "new", count=1, directives=directives[-2:]) as new,
    ):
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        cluster.start()
        with cluster[0].client(db=1) as bank:
            bank.mset(dict.fromkeys(range(ACCOUNTS), EACH))
        wait_archived(cluster)
        shop, first_ms = Shop(cluster[0]), now_ms()
        with shop.running():
            bring_faults(cluster, s3, shop)
        last_ms = now_ms()
        assert cluster[0].ask("FLUSHALL") == b"OK"
        wait_archived(cluster)
        restore(last_ms, cluster[0])
        shop.check(cluster[0], since_ms=last_ms, until_ms=last_ms)

        shown = [*(node.log() for node in cluster), str(cluster[0].ask("CONFIG", "GET", "*")), str(cluster[0].info())]
        assert not [text for text in shown if KEY_ID in text or SECRET in text]
        wait_archived(cluster)
        with shop.running():
            wait_archived(cluster, reached_ms := now_ms() + 500)
            for node in cluster:
                os.kill(uploader_of(node), signal.SIGKILL)
        lost_ms = now_ms()
        kill_and_wait_for_uploaders(*cluster)
        for node in cluster:
            shutil.rmtree(node.folder)
        yield SimpleNamespace(
            shop=shop, node=new[0], faults_ms=range(first_ms, last_ms), reached_ms=reached_ms, lost_ms=lost_ms
        )


def test_the_latest_time_is_restored(disaster, capsys):
    code = respkv("restore", URL, "--at", "latest", "--yes", "-p", disaster.node.port)
    # Whether one node has shipped more than the others depends on the moment of the kill.
    assert code == int("so these are left out" in "".join(capsys.readouterr()))
    disaster.shop.check(disaster.node, since_ms=disaster.reached_ms, until_ms=disaster.lost_ms)
    assert respkv("archive", URL, "--verify") == 0, capsys.readouterr()


@pytest.mark.parametrize("seed", range(RESTORES))
def test_any_time_during_the_faults_is_restored(disaster, seed):
    wall_ms = random.Random(seed).choice(disaster.faults_ms)
    restore(wall_ms, disaster.node)
    disaster.shop.check(disaster.node, since_ms=wall_ms, until_ms=wall_ms)


@pytest.mark.usefixtures("disaster")
def test_a_wrong_secret_is_reported_without_the_key(monkeypatch, capsys):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another secret")
    assert respkv("archive", URL) == 1
    said = capsys.readouterr().err
    assert "SignatureDoesNotMatch" in said
    assert KEY_ID not in said
