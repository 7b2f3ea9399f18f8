"""Real processes: only an index that is created after the switch is approximate, and a restore changes none."""

from __future__ import annotations

import signal

import pytest

from tests.support.command_line import respkv
from tests.upgrades.releases import FORMAT_7
from tools.cluster.harness import running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def create(node, name, algorithm="HNSW", option=""):
    line = f"FT.CREATE {name} {option} SCHEMA v VECTOR {algorithm} 6 TYPE FLOAT32 DIM 256 DISTANCE_METRIC COSINE"
    assert node.ask(*line.split()) == b"OK"


def approximate_by_name(node):
    def options_of(name):
        info = node.ask("FT.INFO", name)
        return info[info.index(b"index_options") + 1]

    return {name.decode(): b"APPROXIMATEVECTORS" in options_of(name) for name in node.ask("FT._LIST")}


def test_indexes_keep_the_kind_of_search_that_they_were_created_with(tmp_path, release):
    directives = ["--ring-size", "16", "--request-timeout", "20000"]
    with running_cluster(tmp_path / "cluster", count=1, directives=directives, start=False) as cluster:
        node = cluster[0]
        present, node.entry = node.entry, [*release(FORMAT_7), "server"]
        cluster.start()
        create(node, "old")
        assert respkv("backup", tmp_path / "old.rdb", "-p", node.port) == 0
        assert node.ask("FT.DROPINDEX", "old") == b"OK"
        assert respkv("restore", tmp_path / "old.rdb", "-p", node.port) == 0
        node.signal(signal.SIGTERM)
        assert node.wait_ended() == 0

        node.entry = present
        cluster.start()
        create(node, "early")
        assert node.info("respkv")["respkv_format"] == "7"
        create(node, "vamana", "SVS-VAMANA")
        assert node.info("respkv")["respkv_format"] == "8"
        create(node, "new")
        create(node, "flat", "FLAT")
        create(node, "asked", option="EXACTVECTORS")
        expected = {"old": False, "early": False, "vamana": True, "new": True, "flat": False, "asked": False}
        assert approximate_by_name(node) == expected

        assert respkv("backup", tmp_path / "new.rdb", "-p", node.port) == 0
        for name in ("old", "early", "vamana", "new"):
            assert node.ask("FT.DROPINDEX", name) == b"OK"
        create(node, "old")
        assert respkv("restore", tmp_path / "new.rdb", "-p", node.port) == 0
        assert approximate_by_name(node) == expected
