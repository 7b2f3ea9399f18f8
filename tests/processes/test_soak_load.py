"""The clients and the rounds of `tools/soak.py` work on real nodes, and the clients notice wrong data."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tools.cluster.harness import running_cluster, wait_until
from tools.soaking.bursts import Bursts
from tools.soaking.dataset import KINDS
from tools.soaking.load import CLOSED, Client, Tally
from tools.soaking.rounds import Rounds
from tools.soaking.watch import TOLERANCES, measure_node

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release]


def test_client_notices_each_key_that_is_stale_lost_or_back(tmp_path):
    with running_cluster(tmp_path, count=1) as cluster, cluster[0].connect() as wire:
        tally = Tally()
        client = Client(0, keys_count=10 * len(KINDS), ttl_s=1, nodes=lambda: cluster.nodes, tally=tally)
        client.fill()
        client.read_all()
        assert tally.faults_count == 0

        for key in client.keys:
            wire.ask_all([key.kind.delete(key.name), *key.kind.create(key.name, key.version + 1)])
        client.read_all()
        assert tally.faults_count == len(client.keys)

        wire.ask_all([key.kind.delete(key.name) for key in client.keys])
        client.read_all()
        assert tally.faults_count == len(client.keys) + sum(key.exists for key in client.keys)


def test_all_reads_are_right_during_a_round(tmp_path):
    directives = ["--sloppy-quorum", "no", "--archive-url", str(tmp_path / "archive")]
    (tmp_path / "archive").mkdir()
    with running_cluster(tmp_path, count=3, directives=directives) as cluster, ThreadPoolExecutor() as threads:
        stopped, tally, ended = [], Tally(), threading.Event()
        rounds = Rounds(cluster, pause_s=0.1, before_stop=lambda node: stopped.append(node.name))
        # The client uses the node that restarts, so that some of its writes fail.
        client = Client(0, keys_count=200, ttl_s=1, nodes=lambda: [cluster[2]], tally=tally)
        client.fill()
        load = threads.submit(client.run, rate=50, ended=ended)
        try:
            rounds.play(0)
        finally:
            ended.set()
        load.result()
        client.read_all()

        assert stopped == ["n3", "n3", "n4"]
        assert tally.faults_count == 0
        assert tally.errors[CLOSED] > 0
        wait_until("the shipper is measured", lambda: measure_node(cluster[0])["children MB"] > 0)
        assert measure_node(cluster[0]).keys() == TOLERANCES.keys()


def test_a_burst_gets_all_its_replies(tmp_path):
    bursts = Bursts()
    with running_cluster(tmp_path, count=1) as cluster:
        bursts.play(cluster.nodes)
    assert bursts.failures == []
