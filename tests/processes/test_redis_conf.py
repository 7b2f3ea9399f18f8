"""Nodes start with the files and the options that people have for Redis."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from respkv.server.main import EXIT_REFUSED
from tests.processes.namespaces import ip, needs_namespace, run_in_namespace
from tests.support.stock_conf import STOCK_FILES
from tools.cluster.harness import HOST, NodeProcess, wait_until
from tools.cluster.wire import Wire

pytestmark = pytest.mark.cluster


@contextmanager
def serving(node: NodeProcess, *directives: str) -> Iterator[None]:
    node.start(*directives)
    try:
        wait_until("the node serves", lambda: "serves clients" in node.log() or not node.is_running)
        assert node.is_running, node.log_tail()
        wait_until("the node takes writes", lambda: node.ask("SET", "k", "v") == b"OK")
        yield
    finally:
        node.kill()


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", STOCK_FILES)
def test_a_stock_file_starts_a_node_and_one_line_names_what_has_no_meaning(name: str, tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text(STOCK_FILES[name] + "save 60 1\nmasterauth hush\n")
    node = NodeProcess("n1", folder=tmp_path / "n1")
    node.arguments.insert(0, str(conf))
    # The test has to remain the parent of the process.
    with serving(node, "--daemonize", "no", "--logfile", "", "--pidfile", str(tmp_path / "pid")):
        assert node.ask("CONFIG", "GET", "hz", "slave-read-only") == [b"hz", b"10", b"slave-read-only", b"yes"]
        assert node.ask("CONFIG", "SET", "hz", "50") == b"OK"
        assert node.ask("CONFIG", "REWRITE") == b"OK"
        wait_until("the log has the notice", lambda: "no meaning here" in node.log())
    (notice,) = [line for line in node.log().splitlines() if "no meaning here" in line]
    for part in ("save (no snapshots are scheduled)", "appendonly (the log stays on)", " hz,", " masterauth,"):
        assert part in notice
    assert "hush" not in node.log()
    changed = {line.split()[0] for line in set(STOCK_FILES[name].splitlines()) - set(conf.read_text().splitlines())}
    assert changed <= {"hz", "bind", "port", "dir", "daemonize", "logfile", "pidfile"}


def test_a_start_names_bad_users_together_with_other_bad_lines(tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text("hz 10\nreplicaof 127.0.0.1 1\nuser alice on >hush +@nosuch\nuser bob on\n")
    node = NodeProcess("n1", folder=tmp_path / "n1")
    node.arguments.insert(0, str(conf))
    node.start()
    try:
        assert node.wait_ended() == EXIT_REFUSED
    finally:
        node.kill()
    said = node.log()
    assert [number for number in range(1, 5) if f"{conf}, at line {number}\n" in said] == [2, 3]
    assert "hush" not in said


@pytest.mark.slow
def test_the_log_mentions_an_append_only_file_of_redis(tmp_path: Path) -> None:
    node = NodeProcess("n1", folder=tmp_path / "n1")
    (node.folder / "appendonlydir").mkdir(parents=True)
    with serving(node):
        assert "appendonlydir is not loaded" in node.log()


def alone_on_all_addresses(folder: Path) -> None:
    address = "192.0.2.1"
    ip(f"address add {address} dev lo")
    node = NodeProcess("n1", folder=folder / "n1")
    with serving(node, "--bind", "*", "-::*", "--protected-mode", "no"):
        with Wire(socket.create_connection((address, node.port), timeout=60)) as wire:
            assert wire.ask("GET", "k") == b"v"
        socket.create_connection((HOST, node.cluster_port)).close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((address, node.cluster_port))
        assert "set cluster-secret" in node.log()


@pytest.mark.slow
@needs_namespace
def test_without_a_secret_only_the_port_for_clients_is_open_to_other_machines(tmp_path: Path) -> None:
    run_in_namespace(alone_on_all_addresses, tmp_path)
