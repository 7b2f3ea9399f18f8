"""Nodes whose addresses change."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.processes.harness import running_cluster, wait_until

pytestmark = pytest.mark.cluster


def test_cluster_meet_reunites_nodes_whose_addresses_have_all_changed(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3, hosts=["127.0.0.2", "127.0.0.3", "127.0.0.4"]) as cluster:
        assert cluster[0].ask("SET", "kept", "yes") == b"OK"
        cluster.kill_all()
        for number, node in enumerate(cluster.nodes, 12):
            node.host = f"127.0.0.{number}"
            node.start("--bind", node.host)
        wait_until("it answers", lambda: cluster[0].ask("PING"))
        for node in cluster.nodes[1:]:
            assert cluster[0].ask("CLUSTER", "MEET", node.host, node.port, node.cluster_port) == b"OK"
        cluster.wait_ready()
        assert cluster[2].ask("GET", "kept") == b"yes"
