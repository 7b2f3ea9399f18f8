"""What scripts and test fixtures around redis-server rely on."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
import redis

from tests.support.command_line import respkv
from tools.cluster.harness import ROOT, NodeProcess, running_cluster, wait_until

pytestmark = pytest.mark.cluster


def server(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "respkv", "server", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, cwd=ROOT, check=False)


@pytest.mark.slow
def test_options_of_redis_server_that_start_no_server() -> None:
    assert re.match(r"Redis server v=\d+\.\d+\.\d+ .* respkv=", server("-v").stdout)
    assert server("--test-memory", "2").stdout == "Your memory passed this test.\n"
    refused = server("--test-memory")
    assert (refused.returncode, "number of megabytes" in refused.stderr) == (1, True)


@pytest.mark.slow
def test_a_fixture_finds_a_node_ready_and_tools_reach_its_unix_socket(tmp_path, capsys) -> None:
    node = NodeProcess("n1", folder=tmp_path / "n1")
    node.folder.mkdir()
    (node.folder / "users.acl").write_text("user app on nopass\n")
    path = str(node.folder / "s")
    relative = "../" * len(ROOT.parts) + str(node.folder).removeprefix("/")
    node.start("--port", "0", "--cluster-port", "0", "--unixsocket", path, "--dir", relative, "--aclfile", "users.acl")
    try:
        wait_until("it is ready", lambda: "Ready to accept connections unix" in node.log())
        with redis.Redis(unix_socket_path=path, decode_responses=True) as client:
            assert client.config_set("db1-maxmemory", "1gb")
            assert client.config_get("dir") == {"dir": str(node.folder.resolve())}
            assert client.acl_users() == ["app", "default"]
            assert client.set("k", "v")
        assert respkv("key", "k", "-s", path) == 0
        assert respkv("backup", str(tmp_path / "b.rdb"), "-s", path) == 0
        assert "1 key" in capsys.readouterr().out
    finally:
        node.kill()


def test_a_node_alone_cannot_promise_replicas(tmp_path) -> None:
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        cluster[0].start("--min-replicas-to-write", "1")
        assert cluster[0].wait_ended() == 1
        assert "min-replicas-to-write 1 asks for 2 copies" in cluster[0].log()
