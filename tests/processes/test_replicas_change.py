"""Data moves between real nodes while clients write: N changes, and a node is rebuilt."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.processes.load import Load
from tools.cluster.harness import Cluster, running_cluster, wait_until

pytestmark = pytest.mark.cluster


def resize(cluster: Cluster, n: int) -> None:
    with cluster[0].client() as client:
        assert client.config_set("replication-factor", n)


def wait_resized(cluster: Cluster, n: int) -> None:
    for node in cluster.nodes:
        wait_until(
            f"{node.name} counts {n} replicas",
            lambda node=node: (
                (info := node.info("quorum", "ring"))["respkv_ring_change"] == "" and info["respkv_n"] == str(n)
            ),
        )


def check_copies(cluster: Cluster, load: Load, n: int) -> None:
    """Check that every node holds only its own keys, and answers for all keys."""
    cluster.wait_replicated()
    load.check_replicas(cluster, n=n)
    keys = cluster[0].ask("KEYS", "*")
    for node in cluster.nodes:
        with node.client() as client:
            assert client.dbsize() == len(keys)
            assert len(list(client.scan_iter(count=100))) == len(keys)
        own = sum(node in cluster.preference_list(key)[:n] for key in keys)
        wait_until(
            f"{node.name} holds only its {own} keys",
            lambda node=node, own=own: (
                [each["keys"] for each in node.status()["nodes"] if each["id"] == node.id] == [own]
            ),
        )


@pytest.mark.slow
def test_n_changes_while_clients_write(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=4, directives=["--replication-factor", "1"]) as cluster:
        with Load(cluster.nodes, writers_count=3) as load:
            load.wait_more(500)
            for n in (3, 2):
                resize(cluster, n)
                load.wait_more(200)
                wait_resized(cluster, n)
            load.wait_more(200)
            load.stop()
        assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
        check_copies(cluster, load, 2)


@pytest.mark.slow
@pytest.mark.stock("redis-benchmark")
def test_redis_benchmark_sees_no_error_while_n_grows(tmp_path: Path) -> None:
    """It would end at the first error."""
    with running_cluster(tmp_path, count=3, directives=["--replication-factor", "2"]) as cluster:
        command = [
            "redis-benchmark",
            "-p",
            str(cluster[0].port),
            "-c",
            "10",
            "-r",
            "5000",
            "-t",
            "set,get",
            "-n",
            "1000",
            "-l",
        ]

        def wait_for_requests() -> None:
            """Wait for a few rounds of both tests."""
            wanted = int(cluster[0].info("stats")["total_commands_processed"]) + 4000
            wait_until(
                "redis-benchmark goes on", lambda: int(cluster[0].info("stats")["total_commands_processed"]) > wanted
            )

        with (
            (tmp_path / "benchmark").open("wb") as output,
            subprocess.Popen(command, stdout=output, stderr=output) as benchmark,
        ):
            try:
                wait_for_requests()
                resize(cluster, 3)
                wait_resized(cluster, 3)
                wait_for_requests()
                assert benchmark.poll() is None
            finally:
                benchmark.kill()
        assert cluster[0].info("stats")["total_error_replies"] == "0"


@pytest.mark.slow
def test_a_node_that_was_down_for_too_long_is_rebuilt_without_its_old_data(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=4, directives=["--max-downtime", "3"]) as cluster:
        victim, others = cluster[1], [cluster[0], *cluster.nodes[2:]]
        keys = [b"old:%d" % number for number in range(100)]
        with cluster[0].connect() as wire:
            assert set(wire.ask_all([("SET", key, "x") for key in keys])) == {b"OK"}
        cluster.wait_replicated()
        victim.kill()
        cluster.wait_seen_down(victim)
        with cluster[0].connect() as wire:
            assert wire.ask("DEL", *keys) == len(keys)
        for node in others:
            wait_until(
                f"{node.name} knows the mark", lambda node=node: node.info("respkv")["respkv_nodes_to_rebuild"] == "1"
            )
        with Load(others, writers_count=2) as load:
            load.wait_more(300)
            victim.start()
            cluster.wait_ready()
            load.wait_more(200)
            load.stop()
        assert set(load.outcomes()) == {"acknowledged"}, load.outcomes()
        for node in cluster.nodes:
            wait_until(
                f"{node.name} knows the end", lambda node=node: node.info("respkv")["respkv_nodes_to_rebuild"] == "0"
            )
        assert (victim.folder / "tables.set-aside").exists()
        assert victim.log().count("serves clients on port") == 3
        check_copies(cluster, load, 3)
        with victim.connect() as wire:
            assert set(wire.ask_all([("GET", key) for key in keys])) == {None}
