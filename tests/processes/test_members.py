"""Nodes join and leave with the commands of redis-cli."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tools.cluster.harness import HOST, ROOT, Cluster, NodeProcess, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.stock("redis-cli")]

KEYS = [f"key:{number}" for number in range(300)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with running_cluster(tmp_path / "cluster", count=3) as cluster:
        yield cluster


@pytest.fixture
def lone(tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that was told of no others."""
    node = NodeProcess("lone", folder=tmp_path / "lone")
    node.start()
    try:
        yield node
    finally:
        node.kill()


def manage(command: str, *arguments: str, code: int = 0) -> str:
    """Run `redis-cli --cluster`, check its exit code, and return its output."""
    done = subprocess.run(
        ["redis-cli", "--cluster", command, *arguments], capture_output=True, text=True, timeout=100, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def standings(cluster: Cluster) -> list[str]:
    """Return whether each node is a member or has left, or nothing while data moves."""
    seen = cluster[0].status()
    is_moving = seen["cluster"]["change"] or seen["cluster"]["waits"]
    return [] if is_moving else sorted(node["standing"] for node in seen["nodes"])


@pytest.mark.slow
def test_a_lone_node_is_added_and_removed(cluster: Cluster, lone: NodeProcess) -> None:
    with cluster[0].connect() as wire:
        assert set(wire.ask_all([("SET", key, "theirs") for key in KEYS])) == {b"OK"}
    wait_until("it serves", lambda: lone.ask("PING") == b"PONG")
    # Nothing of this may reach the cluster.
    assert lone.ask("CONFIG", "SET", "read-quorum", "1") == b"OK"
    assert lone.ask("SET", KEYS[0], "mine") == b"OK"
    assert lone.ask("DEL", KEYS[0]) == 1
    assert lone.ask("FLUSHALL") == b"OK"
    existing, new = f"{HOST}:{cluster[0].port}", f"{HOST}:{lone.port}"

    assert "[OK] New node added correctly." in manage("add-node", new, existing)
    wait_until("it holds data", lambda: standings(cluster) == ["member"] * 4)
    with lone.connect() as wire:
        assert set(wire.ask_all([("GET", key) for key in KEYS])) == {b"theirs"}
        assert wire.ask("DBSIZE") == len(KEYS)
        assert wire.ask("CONFIG", "GET", "read-quorum") == [b"read-quorum", b"quorum"]

    assert "is not empty!" in manage("del-node", existing, lone.id, code=1)
    reshard = ("--cluster-from", lone.id, "--cluster-to", cluster[0].id, "--cluster-slots", "1", "--cluster-yes")
    assert "RESPKV LEAVE empties one" in manage("reshard", existing, *reshard, code=1)
    command = [sys.executable, "-m", "respkv", "leave", lone.id, "--yes", "-p", str(cluster[1].port)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    wait_until("it has left", lambda: standings(cluster) == ["left", *["member"] * 3])

    manage("del-node", existing, lone.id)
    for node in cluster.nodes:
        wait_until(f"{node.name} has forgotten it", lambda node=node: len(node.status()["nodes"]) == 3)
    # The state may be "fail" before the node has started again, which closes its connections.
    wait_until("it knows nobody", lambda: b"cluster_known_nodes:1\r\n" in lone.ask("CLUSTER", "INFO"))
    assert b"cluster_state:fail" in lone.ask("CLUSTER", "INFO")
    assert str(lone.ask("GET", KEYS[0])).startswith("NOQUORUM")

    assert "[OK] New node added correctly." in manage("add-node", new, existing)
    wait_until("it holds data again", lambda: standings(cluster) == ["member"] * 4)
    assert lone.ask("GET", KEYS[0]) == b"theirs"
