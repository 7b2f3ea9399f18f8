"""The tools of the command line against servers with `rename-command`."""

from __future__ import annotations

import pytest
import redis

from tests.support.command_line import respkv
from tests.support.sample_data import LIBRARY
from tests.support.snapshots import forbid_moments
from tests.support.stock import stock_server
from tools.cluster.harness import free_ports, running_cluster
from tools.cluster.wire import is_error

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_tools_work_without_config_and_name_a_command_that_they_miss(tmp_path, capsys, monkeypatch):
    with running_cluster(tmp_path / "cluster", count=1, directives=["--rename-command", "CONFIG", ""]) as cluster:
        node, backup = cluster[0], tmp_path / "dump.rdb"
        assert is_error(node.ask("CONFIG", "GET", "port"), "ERR unknown command")
        assert node.ask("SET", "a", "1") == b"OK"
        assert respkv("backup", backup, "-p", node.port) == 0
        assert node.ask("DEL", "a") == 1
        assert respkv("restore", backup, "-p", node.port) == 0
        assert node.ask("GET", "a") == b"1"

        node.kill()
        node.start("--rename-command", "SCAN", "")
        cluster.wait_ready()
        forbid_moments(cluster, monkeypatch)
        assert respkv("backup", tmp_path / "other.rdb", "-p", node.port) == 2
        assert "unknown command 'SCAN'. This tool needs it" in " ".join(capsys.readouterr().err.split())


@pytest.mark.stock("redis-server")
def test_an_import_that_cannot_read_the_functions_says_so(tmp_path, capsys):
    (port,) = free_ports(1)
    with (
        stock_server(tmp_path, "--port", str(port), "--rename-command", "FUNCTION", "hush"),
        redis.Redis(port=port) as source,
        running_cluster(tmp_path / "cluster", count=1) as cluster,
    ):
        source.execute_command("hush", "LOAD", LIBRARY)
        assert respkv("import", f"redis://127.0.0.1:{port}", "-p", cluster[0].port) == 1
        assert "unknown command 'FUNCTION'. This tool needs it" in " ".join("".join(capsys.readouterr()).split())
