"""Nodes get other addresses, or are lost for ever."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest

from tools.cluster.harness import Cluster, NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = [b"key:%d" % number for number in range(200)]


def test_all_nodes_can_get_other_addresses_at_once(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3) as cluster, cluster[0].connect() as wire:
        assert set(wire.ask_all([("SET", key, "v") for key in KEYS])) == {b"OK"}
    # The same directories, with new ports everywhere.
    with running_cluster(tmp_path, count=3) as cluster:
        for node in cluster.nodes:
            with node.connect() as wire:
                assert set(wire.ask_all([("GET", key) for key in KEYS])) == {b"v"}
        assert {each["port"] for each in cluster[0].status()["nodes"]} == {node.port for node in cluster.nodes}


def restarted_elsewhere(cluster: Cluster, node: NodeProcess, *, folder: Path) -> NodeProcess:
    """Start a node with this directory at another address, with the configuration that all nodes have."""
    moved = NodeProcess("moved", folder=folder)
    moved.arguments = [*node.arguments, *moved.arguments]
    moved.log_path = node.folder.with_name("moved.log")
    moved.start()
    cluster.nodes.append(moved)
    return moved


def test_a_new_node_can_use_the_former_address_of_another_one(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3) as cluster:
        first, its_id = cluster[0], cluster[0].id.encode()
        assert first.ask("SET", "key", "v") == b"OK"
        first.signal(signal.SIGTERM)
        assert first.wait_ended() == 0
        moved = restarted_elsewhere(cluster, first, folder=first.folder.rename(tmp_path / "moved"))
        cluster.wait_ready()
        first.start()
        wait_until("it holds data", lambda: first.info("ring").get("respkv_partitions_held") not in {"0", None})
        cluster.wait_ready()
        assert moved.ask("CLUSTER", "MYID") == its_id != first.ask("CLUSTER", "MYID")
        assert {each["port"] for each in cluster[1].status()["nodes"]} == {node.port for node in cluster.nodes}
        assert first.ask("GET", "key") == b"v"


def test_empty_disks_take_new_ids_and_found_no_second_cluster(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3) as cluster:
        with cluster[0].connect() as wire:
            assert set(wire.ask_all([("SET", key, "v") for key in KEYS])) == {b"OK"}
        cluster.wait_replicated()
        first, second, last = cluster.nodes
        former = [node.id for node in cluster.nodes]

        def empty(*nodes: NodeProcess) -> None:
            for node in nodes:
                node.kill()
                shutil.rmtree(node.folder)
                node.start()

        def members() -> set[str]:
            return {each["id"] for each in last.status()["nodes"] if each["standing"] == "member"}

        empty(first)
        wait_until("it takes the place of its former self", lambda: members() == {first.id, second.id, last.id})
        assert first.id != former[0]
        cluster.wait_ready()
        assert first.ask("GET", KEYS[0]) == b"v"

        former = [first.id, second.id]
        empty(first, second)
        wait_until("the log explains it", lambda: "empty nodes ask to join, but 2 of the 3 nodes" in last.log())
        assert all(node_id[:8] in last.status()["cluster"]["problem"] for node_id in former)
        wait_until("others know why they wait", lambda: "belongs to no cluster" in first.status()["cluster"]["problem"])
        assert last.ask("RESPKV", "RECOVER", "WITHOUT", *former) == b"OK"
        wait_until("they have joined", lambda: members() == {first.id, second.id, last.id})
        with first.connect() as wire:
            assert set(wire.ask_all([("GET", key) for key in KEYS])) == {b"v"}


def test_a_copied_directory_is_not_used_beside_the_original(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3) as cluster:
        original = cluster[0]
        assert original.ask("SET", "key", "v") == b"OK"
        cluster.kill_all()
        shutil.copytree(original.folder, tmp_path / "copy")
        cluster.start()
        copy = restarted_elsewhere(cluster, original, folder=tmp_path / "copy")
        assert copy.wait_ended() == 1
        assert "another running node has the id of this one" in copy.log()
        cluster.nodes.remove(copy)
        cluster.wait_ready()
        assert original.ask("GET", "key") == b"v"


def test_two_of_five_nodes_go_on_without_the_others(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=5, directives=["--sloppy-quorum", "no"]) as cluster:
        with cluster[0].connect() as wire:
            assert set(wire.ask_all([("SET", key, "v") for key in KEYS])) == {b"OK"}
        cluster.wait_replicated()
        left, lost = cluster.nodes[:2], cluster.nodes[2:]
        ids = [node.id for node in lost]
        for node in lost:
            node.kill()
            shutil.rmtree(node.folder)
        cluster.wait_seen_down(*lost)
        assert str(left[0].ask("RESPKV", "LEAVE", ids[0])).startswith("NOQUORUM")
        assert left[0].ask("RESPKV", "RECOVER", "WITHOUT", *ids) == b"OK"
        wait_until("two replicas each", lambda: all(node.info("quorum", "ring")["respkv_n"] == "2" for node in left))
        found: list[object] = []
        for node in left:
            with node.connect() as wire:
                found = wire.ask_all([("GET", key) for key in KEYS])
                # One key in ten had all its replicas on the lost nodes.
                assert found.count(b"v") > 0.7 * len(KEYS)
                assert set(found) <= {b"v", None}
        # A lost machine that is set up again with an empty disk joins as a new node.
        lost[0].start()
        wait_until("it holds data", lambda: lost[0].info("ring").get("respkv_partitions_held") not in {"0", None})
        assert lost[0].ask("GET", next(key for key, value in zip(KEYS, found, strict=True) if value)) == b"v"
