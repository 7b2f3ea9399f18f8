"""The upgrade from format 6, in which the later of two concurrent `ZADD GT` stays."""

from __future__ import annotations

import signal

import pytest

from respkv import formats
from respkv.storage.disk.format_file import read_format
from tests.processes.mixed_load import PATIENT, MixedLoad
from tests.upgrades.releases import FORMAT_6
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.release]
KEYS = [f"board{number}" for number in range(12)]
"""Each node leads some of them."""
LATER_MS = 4_000_000_000_000


def test_a_cluster_is_upgraded_under_load_keeps_its_data_and_can_go_back_until_the_switch(tmp_path, release):
    earlier = [*release(FORMAT_6), "server"]
    with running_cluster(tmp_path, count=3, directives=PATIENT, start=False) as cluster:
        (first, second, third), present = cluster.nodes, cluster[0].entry
        for node in cluster.nodes:
            node.entry = earlier
        cluster.start()
        assert first.ask("ZADD", "large", *[word for number in range(1000) for word in (number, f"m{number}")]) == 1000
        assert first.ask("HSETEX", "hash", "PXAT", LATER_MS, "FIELDS", 1, "f", "v") == 1
        assert first.client(db=1).set("other", "v")

        def raise_scores(node, score):
            for key in KEYS:
                assert node.ask("ZADD", key, "GT", "CH", score, "ada") == 1
            assert node.ask("ZADD", "large", "GT", "CH", 1000 + score, "m0") == 1
            assert node.ask("HPEXPIREAT", "hash", LATER_MS + score, "GT", "FIELDS", 1, "f") == [1]

        def check(score):
            for node in cluster.nodes:
                assert [node.ask("ZSCORE", key, "ada") for key in KEYS] == [b"%d" % score] * len(KEYS)
                assert node.ask("ZRANGE", "large", -2, -1) == [b"m999", b"m0"]
                assert node.ask("HPEXPIRETIME", "hash", "FIELDS", 1, "f") == [LATER_MS + score]
                assert node.client(db=1).get("other") == b"v"

        def directory_formats():
            return {read_format(node.folder) for node in cluster.nodes}

        restarts = []
        with MixedLoad(cluster, pause_s=0.01) as load:
            load.wait_more(50)
            steps = [(first, present), (second, present), (first, earlier), (third, present)]
            for score, (node, entry) in enumerate(steps, start=1):
                restarts.append(load.restart(node, lambda node=node: node.signal(signal.SIGTERM), entry=entry))
                raise_scores(node, score)
                check(score)
                assert directory_formats() == {6}
            restarts.append(load.restart(first, lambda: first.signal(signal.SIGTERM), entry=present))
            scores = iter(range(10, 10**6))
            wait_until(
                "the switch",
                lambda: (
                    first.ask("ZADD", "wanted", "GT", next(scores), "m") is not None
                    and {node.info("respkv")["respkv_format"] for node in cluster.nodes} == {str(formats.BOUNDS.format)}
                ),
            )
            raise_scores(second, 9)
            load.wait_more(50)
        failed = [entry for entry in load.entries if not entry.is_acknowledged]
        assert [entry for entry in failed if not any(restart.has_closed(entry) for restart in restarts)] == []
        load.check_ledger(may_be_done=lambda _: False)
        cluster.kill_all()
        cluster.start()
        check(9)
        assert directory_formats() == {formats.BOUNDS.format}
