"""A node under an init system: its Unix socket, its pid file, going into the background, and sd_notify."""

from __future__ import annotations

import contextlib
import grp
import os
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tools.cluster.harness import PATIENCE_S, ROOT, NodeProcess, running_cluster, wait_until
from tools.cluster.wire import Wire, is_error, packed

pytestmark = pytest.mark.cluster

SERVER = (sys.executable, "-m", "respkv", "server")
ONLY_UNIX = ("--port", "0", "--unixsocket", "s")


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder with a short path, because that of a Unix socket has at most 107 bytes."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def wire_at(path: Path) -> Wire:
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(PATIENCE_S)
        connection.connect(str(path))
        stack.pop_all()
    return Wire(connection)


def answers(path: Path) -> bool:
    with contextlib.suppress(OSError), wire_at(path) as wire:
        return bool(wire.ask("SET", "ready", "yes") == b"OK")
    return False


def environment(**variables: str) -> dict[str, str]:
    """Leave out the supervisor of the tests themselves."""
    inherited = {name: text for name, text in os.environ.items() if name not in {"NOTIFY_SOCKET", "UPSTART_JOB"}}
    return {**inherited, "PYTHONPATH": str(ROOT), **variables}


def run(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*SERVER, *arguments], cwd=folder, env=environment(), capture_output=True, text=True, timeout=120, check=False
    )


@contextlib.contextmanager
def started(folder: Path, *arguments: str, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*SERVER, "--dir", ".", "--logfile", "respkv.log", *arguments]
    with subprocess.Popen(command, cwd=folder, env=environment(**variables)) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.stock("redis-cli")
def test_clients_of_the_unix_socket_are_local_and_shown_as_in_redis(folder: Path) -> None:
    path, group = folder / "s", grp.getgrgid(os.getgid()).gr_name
    directives = ["--unixsocket", str(path), "--unixsocketperm", "660", "--unixsocketgroup", group]
    with running_cluster(folder, count=1, directives=[*directives, "--enable-debug-command", "local"]) as cluster:
        node = cluster[0]
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
        assert node.ask("CONFIG", "GET", "unixsocketperm") == [b"unixsocketperm", b"660"]
        assert subprocess.check_output(["redis-cli", "-s", str(path), "PING"], timeout=PATIENCE_S) == b"PONG\n"
        with wire_at(path) as wire, node.connect() as monitor:
            fields = dict(field.split("=") for field in wire.ask("CLIENT", "INFO").decode().split())
            assert (fields["addr"], fields["laddr"], fields["flags"]) == (f"{path}:0", f"{path}:0", "U")
            assert not is_error(wire.ask("DEBUG", "HELP"))
            assert monitor.ask("MONITOR") == b"OK"
            assert wire.ask("ECHO", "x") == b"x"
            assert monitor.reply().endswith(f'[0 unix:{path}] "ECHO" "x"'.encode())
        assert node.ask("CONFIG", "SET", "requirepass", "word") == b"OK"
        with wire_at(path) as wire:
            assert is_error(wire.ask("GET", "k"), "NOAUTH")
            wire.send(packed("AUTH", "word") + packed("SHUTDOWN"))
            assert node.wait_ended() == 0
        assert not path.exists()


@pytest.mark.slow
def test_only_a_stale_socket_is_replaced(folder: Path) -> None:
    path = folder / "s"
    node = NodeProcess("node", folder=folder / "node", directives=["--unixsocket", str(path)])

    def refusal(*directives: str) -> str:
        node.start(*directives)
        assert node.wait_ended() == 1
        return node.log().splitlines()[-1]

    try:
        assert "has no group no-such-group" in refusal("--unixsocketgroup", "no-such-group")
        assert not path.exists()
        assert "path too long" in refusal("--unixsocket", "s" * 108)
        path.write_text("precious")
        assert "is not a socket" in refusal()
        assert path.read_text() == "precious"
        path.unlink()
        with socket.socket(socket.AF_UNIX) as other:
            other.bind(str(path))
            other.listen()
            assert "another server is listening" in refusal()
        node.start("--pidfile", "missing/pid")
        wait_until("the node answers", lambda: answers(path))
        assert "cannot write the pidfile" in node.log()
    finally:
        node.kill()


@pytest.mark.slow
def test_a_member_of_a_cluster_needs_a_tcp_port(folder: Path) -> None:
    with running_cluster(folder, count=2) as cluster:
        cluster[0].kill()
        done = run(folder, *ONLY_UNIX, "--dir", str(cluster[0].folder))
        assert done.returncode == 1
        assert "this node belongs to a cluster" in done.stdout
        with started(folder, *ONLY_UNIX):
            wait_until("the node answers", lambda: answers(folder / "s"))
            with wire_at(folder / "s") as wire:
                reply = wire.ask("CLUSTER", "MEET", cluster[1].host, cluster[1].port, cluster[1].cluster_port)
            assert is_error(reply, "ERR others cannot reach this node")
    assert "cluster-nodes needs a port" in run(folder, *ONLY_UNIX, "--cluster-nodes", "127.0.0.1:1").stderr


@pytest.mark.slow
def test_a_daemon_listens_when_the_command_returns(folder: Path) -> None:
    arguments = (*ONLY_UNIX, "--daemonize", "yes", "--dir", "data", "--pidfile", "pid")
    pidfile, path = folder / "data/pid", folder / "data/s"
    try:
        done = run(folder, *arguments)
        assert (done.returncode, done.stdout) == (0, "")
        assert "the log is discarded" in done.stderr
        pid = int(pidfile.read_text())
        assert os.getsid(pid) == pid
        with wire_at(path) as wire:
            info = wire.ask("INFO", "server").decode().split()
        assert {f"process_id:{pid}", "tcp_port:0", "process_supervised:no"} <= set(info)
        wait_until("the node takes writes", lambda: answers(path))
        descriptors = {str(Path(f"/proc/{pid}/fd/{number}").readlink()) for number in range(3)}
        assert descriptors == {os.devnull}

        second = run(folder, *arguments, "--logfile", "respkv.log")
        assert second.returncode == 1
        assert "respkv: cannot start: " in second.stderr
        assert "cannot start: " in (folder / "respkv.log").read_text()
        assert int(pidfile.read_text()) == pid
        assert answers(path)

        os.kill(pid, signal.SIGTERM)
        wait_until("the files are removed", lambda: not pidfile.exists() and not path.exists())
    finally:
        with contextlib.suppress(OSError):
            os.kill(int(pidfile.read_text()), signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["systemd", "auto"])
def test_systemd_learns_when_the_node_is_ready_and_when_it_stops(folder: Path, mode: str) -> None:
    address = str(folder / "notify") if mode == "systemd" else f"@respkv-{uuid.uuid4()}"
    arguments = (*ONLY_UNIX, "--supervised", mode, "--daemonize", "yes")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address.replace("@", "\0"))
        systemd.settimeout(PATIENCE_S)
        with started(folder, *arguments, NOTIFY_SOCKET=address) as process:
            assert systemd.recv(4096) == b"STATUS=Loading the data\n"
            assert systemd.recv(4096) == b"STATUS=Ready to accept connections\nREADY=1\n"
            with wire_at(folder / "s") as wire:
                info = wire.ask("INFO", "server").decode().split()
            assert {f"process_id:{process.pid}", "process_supervised:systemd"} <= set(info)
            with started(folder, *arguments, NOTIFY_SOCKET=address) as second:
                assert systemd.recv(4096).startswith(b"STATUS=cannot start: ")
                assert second.wait(PATIENCE_S) == 1
            process.terminate()
            assert systemd.recv(4096).endswith(b"STOPPING=1\n")
            assert process.wait(PATIENCE_S) == 0


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["SHUTDOWN", "SIGTERM"])
def test_systemd_learns_of_a_stop_when_it_begins(folder: Path, cause: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(folder / "notify"))
        systemd.settimeout(PATIENCE_S)
        # The log goes to the same socket, which keeps the order.
        command = [*SERVER, "--dir", ".", *ONLY_UNIX, "--supervised", "systemd"]
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
            log.connect(str(folder / "notify"))
            variables = environment(NOTIFY_SOCKET=str(folder / "notify"))
            process = subprocess.Popen(command, cwd=folder, env=variables, stdout=log.fileno())
        with process:
            try:
                while b"READY=1" not in systemd.recv(4096):
                    pass
                with wire_at(folder / "s") as wire:
                    if cause == "SIGTERM":
                        process.terminate()
                    else:
                        wire.send(packed("SHUTDOWN"))
                    told = b""
                    while not told.endswith(b"stopped\n"):
                        told += systemd.recv(4096)
                assert told.count(b"STOPPING=1\n") == 1
                assert process.wait(PATIENCE_S) == 0
            finally:
                process.kill()


@pytest.mark.slow
def test_upstart_sees_the_node_stop_itself_when_it_is_ready(folder: Path) -> None:
    with started(folder, *ONLY_UNIX, "--supervised", "upstart", UPSTART_JOB="respkv") as process:
        state = Path(f"/proc/{process.pid}/status")
        wait_until("the node has stopped itself", lambda: "State:\tT" in state.read_text())
        with wire_at(folder / "s") as wire:
            process.send_signal(signal.SIGCONT)
            assert b"process_supervised:upstart" in wire.ask("INFO", "server")


@pytest.mark.slow
def test_a_node_runs_without_the_supervisor_that_it_expects(folder: Path) -> None:
    with started(folder, *ONLY_UNIX, "--supervised", "systemd"):
        wait_until("the node answers", lambda: answers(folder / "s"))
    assert "NOTIFY_SOCKET is not set" in (folder / "respkv.log").read_text()
