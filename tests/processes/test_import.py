"""`respkv import` copies a running redis-server into a cluster."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.support.stock import stock_server
from tools.cluster.harness import Cluster, free_ports

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.stock("redis-server")]


def test_keys_are_copied_from_a_server_with_a_password(cluster: Cluster, tmp_path: Path) -> None:
    """`cli/test_importing.py` compares values of all types."""
    (port,) = free_ports(1)
    source: Any
    with (
        stock_server(tmp_path, "--port", str(port), "--requirepass", "secret"),
        redis.Redis(port=port, password="secret") as source,
    ):
        words = [b"%d" % number for number in range(1000)]
        source.mset({b"import:%b" % word: word for word in words})
        source.rpush("import:list", *words)
        command = [
            sys.executable,
            "-m",
            "respkv",
            "import",
            f"redis://:secret@127.0.0.1:{port}",
            "--port",
            str(cluster[0].port),
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.startswith("1001 keys copied"), done.stdout
    with cluster[1].client() as ours:
        assert ours.mget([b"import:%b" % word for word in words]) == ours.lrange("import:list", 0, -1) == words


@pytest.mark.slow
def test_keys_of_another_cluster_are_copied_once(cluster: Cluster) -> None:
    # They were copied once for each node, because every node is a master and returns all keys. Only Redis was tested as
    # a source.
    with cluster[0].client() as ours:
        ours.mset({f"once:{number}": number for number in range(10)})
    source = f"redis://127.0.0.1:{cluster[1].port}"
    command = [
        sys.executable,
        "-m",
        "respkv",
        "import",
        source,
        "--match",
        "once:*",
        "--prefix",
        "2:",
        "--port",
        str(cluster[0].port),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.startswith("10 keys copied"), done.stdout + done.stderr
