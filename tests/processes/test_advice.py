"""An operator who obeys `respkv status` during a network cut does no harm."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tools.cluster.harness import NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def respkv(node: NodeProcess, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "respkv", *words, "--port", str(node.port)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_nodes_that_run_behind_a_cut_are_not_given_up(tmp_path: Path) -> None:
    with running_cluster(tmp_path, count=3, directives=["--enable-debug-command", "yes"]) as cluster:
        alone, *others = cluster.nodes
        ids = {node.port: node.info("respkv")["respkv_node_id"] for node in cluster.nodes}
        for other in others:
            assert alone.ask("DEBUG", "IGNORE", ids[other.port], "3600") == b"OK"
            assert other.ask("DEBUG", "IGNORE", ids[alone.port], "3600") == b"OK"
        wait_until("both are down", lambda: alone.info("respkv")["respkv_nodes_down"] == "2")
        wait_until("it is down", lambda: others[0].info("respkv")["respkv_nodes_down"] == "1")
        shown = respkv(alone, "status").stdout
        assert "Start them, or repair the network" in shown
        assert "recover " not in shown

        recovery = ("recover", "--yes", "--without", *(ids[other.port] for other in others))
        for refused in (respkv(alone, *recovery), respkv(others[0], "leave", "--yes", ids[alone.port])):
            assert (refused.returncode, "a network partition" in refused.stderr) == (1, True)
        assert {node.ring().epoch for node in cluster.nodes} == {1}

        for other in others:
            other.kill()
        assert respkv(alone, *recovery).returncode == 0
