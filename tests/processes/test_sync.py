"""`redis-cli --rdb` and other clients of SYNC."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from respkv.datatypes.rdb import files
from respkv.engine.syncs import SYNCS_MAX
from respkv.moments.taking import LEASE_S
from tests.support.certificates import Authority
from tests.support.sample_data import LIBRARY
from tests.support.snapshots import is_running, keys_in, snapshot_child
from tests.support.stock import StockConnection, stock_server
from tools import programs
from tools.cluster.harness import PATIENCE_S, free_ports, running_cluster, wait_until
from tools.cluster.wire import packed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEYS = [b"a", b"long"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Its file is longer than the buffers of a connection."""
    with running_cluster(tmp_path_factory.mktemp("sync"), count=1) as cluster:
        assert cluster[0].ask("MSET", "a", 1, "long", os.urandom(16 << 20)) == b"OK"
        cluster[0].ask("FUNCTION", "LOAD", LIBRARY)
        yield cluster[0]


def cli(*arguments, program="redis-cli"):
    return subprocess.run(
        [program, *map(str, arguments)], capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )


def begin_sync(node):
    wire = node.connect(timeout_s=PATIENCE_S)
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
    assert wire.ask("REPLCONF", "rdb-only", 1) == b"OK"
    wire.send(packed("SYNC"))
    return wire


def first_line(wire):
    """Return the line after the newlines."""
    line = b""
    while not line.endswith(b"\r\n"):
        byte = wire.read_exactly(1)
        assert byte
        line += byte
    return line.strip()


def wait_clean(node):
    wait_until("no file is left", lambda: not list(node.folder.glob("holds/*")), within_s=LEASE_S / 2)


def open_files_of(node):
    return [str(each.resolve()) for each in Path(f"/proc/{node.pid}/fd").iterdir()]


@pytest.mark.release_cases
@pytest.mark.parametrize(
    "server",
    [
        pytest.param(each, marks=pytest.mark.stock(each))
        for each in ("redis-server", "redis-7.2", "redis-8", "valkey-9")
    ],
)
def test_each_cli_gets_all_keys_or_only_the_functions(node, tmp_path, server):
    program, path = str(programs.find(server)).removesuffix("-server") + "-cli", tmp_path / "got.rdb"
    for option, keys in (("--rdb", KEYS), ("--functions-rdb", [])):
        ended = cli("-p", node.port, option, path, program=program)
        assert ended.returncode == 0, ended.stderr
        assert keys_in(path) == keys
        assert sum(isinstance(each, files.Library) for each in files.File(path.read_bytes()).records()) == 1
    printed = subprocess.check_output([program, "-p", str(node.port), "--functions-rdb", "-"], timeout=PATIENCE_S)
    assert list(files.File(printed).records()) == list(files.File(path.read_bytes()).records())
    wait_clean(node)


def test_slow_readers_count_towards_the_limit_and_those_that_vanish_leave_nothing(node):
    assert node.ask("BGSAVE") == b"Background saving started"
    wires = [begin_sync(node) for _ in range(SYNCS_MAX)]
    sizes = [int(first_line(wire).removeprefix(b"$")) for wire in wires]
    with begin_sync(node) as further:
        assert b"snapshots already" in first_line(further)
    wait_until("BGSAVE has ended", lambda: node.info("persistence")["rdb_bgsave_in_progress"] == "0")
    assert keys_in(node.folder / "dump.rdb") == KEYS
    wait_clean(node)
    assert int(node.info("clients")["client_recent_max_output_buffer"]) < 1 << 20
    for wire in wires[1:]:
        wire.socket.close()
    with wires[0]:
        content = wires[0].bytes_until_close()
    assert len(content) == sizes[0]
    assert sorted(each.key for each in files.File(content).records() if isinstance(each, files.Entry)) == KEYS
    wait_until("the files are closed", lambda: not any("holds/sync" in each for each in open_files_of(node)))


@pytest.mark.parametrize("victim", ["client", "child"])
def test_newlines_come_until_the_client_or_the_child_is_gone(node, victim):
    with begin_sync(node) as wire:
        child = snapshot_child(node)
        wait_until("it has begun a backup", lambda: list(node.folder.glob("holds/backup-*")))
        os.kill(child, signal.SIGSTOP)
        assert wire.read_exactly(2) == b"\n\n"
        if victim == "child":
            os.kill(child, signal.SIGKILL)
            assert first_line(wire) == b"-ERR cannot send a snapshot: its process has ended with the status -9"
            assert wire.ask("PING") == b"PONG"
    wait_until("the child has ended", lambda: not is_running(child))
    wait_clean(node)


@pytest.mark.stock("redis-server")
def test_a_replica_keeps_its_keys_and_both_logs_say_why(node, tmp_path):
    log = tmp_path / "replica.log"
    with stock_server(tmp_path, "--logfile", str(log)) as path, StockConnection(path) as replica:
        replica.ask("SET own 1", f"REPLICAOF 127.0.0.1 {node.port}")
        wait_until("it was refused twice", lambda: log.read_text().count("with an error: ERR respkv sends no") >= 2)
        assert replica.ask("GET own") == b"$1\r\n1\r\n"
    assert "as a replica: respkv sends no stream of changes" in node.log()


@pytest.mark.stock("redis-cli", "openssl")
def test_a_user_with_few_commands_gets_it_over_tls(tmp_path):
    authority = Authority(tmp_path / "ca")
    authority.issue("own")
    ca, cert, key = map(authority.path, ("ca.crt", "own.crt", "own.key"))
    (port,) = free_ports(1)
    directives = ["--tls-port", str(port), "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key]
    with running_cluster(tmp_path, count=1, directives=directives) as cluster:
        cluster[0].ask("MSET", "a", 1, "long", os.urandom(8 << 20))
        cluster[0].ask("ACL", "SETUSER", "saver", "on", ">x", "%R~*", "+sync", "+replconf", "+select")
        tls = ("--tls", "--cacert", ca, "--cert", cert, "--key", key)
        ended = cli("-p", port, *tls, "--user", "saver", "--pass", "x", "--rdb", tmp_path / "got.rdb")
        assert ended.returncode == 0, ended.stderr
    assert keys_in(tmp_path / "got.rdb") == KEYS
