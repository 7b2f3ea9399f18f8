"""A cluster without regions gets a second one, loses it, and gets it again, while its clients go on."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.load import Load
from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = [b"key:%d" % number for number in range(500)]


def respkv(node: NodeProcess, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "respkv", *words, "--port", str(node.port), "--yes"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def copies(node: NodeProcess) -> dict[str, int]:
    ring = node.ring()
    return {} if ring.stage else {name: ring.regional(name).replica_count for name in ring.regions}


def add_region(cluster: Cluster) -> list[NodeProcess]:
    added = [cluster.add(region="us") for _ in range(2)]
    wait_until("both regions have two copies", lambda: copies(cluster[0]) == {"default": 2, "us": 2}, within_s=120.0)
    return added


def values_at(node: NodeProcess, keys: list[bytes]) -> list[object]:
    with node.connect() as wire:
        return wire.ask_all([("GET", key) for key in keys])


def test_a_running_cluster_gets_a_second_region_loses_it_and_gets_it_again(tmp_path: Path) -> None:
    directives = ["--request-timeout", "10000"]
    with running_cluster(tmp_path, count=2, regions=("default",), directives=directives) as cluster:
        first = cluster[0]
        with first.connect() as wire:
            assert set(wire.ask_all([("SET", key, "v") for key in KEYS])) == {b"OK"}
        with Load(cluster.nodes[:2], writers_count=2, pause_s=0.02) as load:
            lost = add_region(cluster)
            assert set(values_at(lost[0], KEYS)) == {b"v"}
            refused = respkv(first, "recover", "--without", "us")
            assert (refused.returncode, "region us is not lost" in refused.stderr) == (1, True)
            cluster.link.cut("us")
            for node in lost:
                node.kill()
            wait_until("it is down", lambda: first.info("respkv")["respkv_nodes_down"] == "2")
            recovered = respkv(first, "recover", "--without", "us")
            assert recovered.returncode == 0, recovered.stderr
            assert f"forget -p {first.port} us" in recovered.stdout
            wait_until("it is forgotten", lambda: respkv(first, "forget", "us").returncode == 0)
            assert first.ring().regions == ("default",)
            load.wait_more(20)
            cluster.link.heal()
            added = add_region(cluster)
            load.wait_more(20)
        assert load.outcomes().keys() == {"acknowledged"}
        written = [key for writer in load.clients for key in writer.acknowledged]
        expected = values_at(first, KEYS + written)
        assert not load.wrong_in({key: [value] for key, value in zip(written, expected[len(KEYS) :], strict=True)})
        for node in added:
            wait_until("the new region has all", lambda node=node: values_at(node, KEYS + written) == expected)
