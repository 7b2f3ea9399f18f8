"""TLS between clients and nodes, and between nodes, with certificates from the openssl program."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from respkv.server.open_files import CLIENTS_PER_HANDSHAKE
from respkv.server.sockets import HANDSHAKE_S
from tests.support.certificates import Authority
from tools.cluster.harness import HOST, ROOT, Cluster, NodeProcess, free_ports, running_cluster, wait_until
from tools.cluster.wire import Wire, is_error, packed, wire_to

pytestmark = [pytest.mark.cluster, pytest.mark.stock("openssl", "redis-cli")]

PASSPHRASE = "the passphrase of the key"
MB = 1 << 20


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    authority = Authority(tmp_path_factory.mktemp("tls") / "ca")
    authority.issue("node", passphrase=PASSPHRASE)
    authority.issue("client")
    authority.issue("expired", days=-1)
    return authority


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[Cluster]:
    """Three nodes that talk with TLS. Each has a plain port and one with TLS for clients."""
    files = ["--tls-cert-file", authority.path("node.crt"), "--tls-key-file", authority.path("node.key")]
    directives = [
        *files,
        "--tls-key-file-pass",
        PASSPHRASE,
        "--tls-ca-cert-file",
        authority.path("ca.crt"),
        "--tls-cluster",
        "yes",
    ]
    with running_cluster(tmp_path_factory.mktemp("secure"), count=3, directives=directives, start=False) as cluster:
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.arguments += ["--tls-port", str(port)]
        cluster.start()
        yield cluster


def tls_port(node: NodeProcess) -> int:
    return int(node.arguments[-1])


def secure_wire(port: int, context: ssl.SSLContext) -> Wire:
    return Wire(context.wrap_socket(wire_to(port).socket, server_hostname=HOST))


def redis_cli(port: int, *arguments: str) -> str:
    done = subprocess.run(
        ["redis-cli", "-p", str(port), *arguments], capture_output=True, text=True, timeout=60, check=False
    )
    return done.stdout + done.stderr


def test_only_certificates_of_the_ca_are_accepted(secure: Cluster, authority: Authority, tmp_path: Path) -> None:
    node, port = secure[0], tls_port(secure[0])
    stranger = Authority(tmp_path / "other")
    stranger.issue("client")
    ca = ["--tls", "--cacert", authority.path("ca.crt")]

    def answer(owner: Authority, name: str) -> str:
        return redis_cli(port, *ca, "--cert", owner.path(f"{name}.crt"), "--key", owner.path(f"{name}.key"), "PING")

    assert answer(authority, "client") == "PONG\n"
    assert "PONG" not in answer(authority, "expired") + answer(stranger, "client") + redis_cli(
        port, *ca, "PING"
    ) + redis_cli(port, "PING")
    assert "PONG" not in redis_cli(node.port, *ca, "PING")
    for reason in (
        "certificate has expired",
        "unable to get local issuer certificate",
        "peer did not return a certificate",
        "it sent plain text to a port with TLS",
        "TLS on a port without TLS",
    ):
        # The client may have ended before the node logs why.
        wait_until(f"the log says: {reason}", lambda reason=reason: reason in node.log())
    assert node.ask("CONFIG", "SET", "tls-auth-clients", "optional") == b"OK"
    assert redis_cli(port, *ca, "PING") == "PONG\n"
    assert "PONG" not in answer(authority, "expired")
    assert node.ask("CONFIG", "SET", "tls-auth-clients", "yes") == b"OK"


def test_nodes_only_talk_to_nodes_with_a_certificate(secure: Cluster, authority: Authority) -> None:
    node = secure[0]
    with wire_to(node.cluster_port) as wire:
        wire.send(b"respkv\x00\x01" + bytes(100))
        wire.bytes_until_close()
    with (
        contextlib.suppress(ssl.SSLError, ConnectionError),
        secure_wire(node.cluster_port, authority.context()) as wire,
    ):
        assert wire.bytes_until_close() == b""
    # With a certificate, the nodes' own handshake begins.
    with secure_wire(node.cluster_port, authority.context("client")) as wire:
        wire.send(b"PING\r\n")
        assert wire.bytes_until_close() == b""
    wait_until("the refusals are logged", lambda: node.log().count("closing connection from") >= 2)
    assert {each.ask("SET", "k", "x") for each in secure.nodes} == {b"OK"}


@pytest.mark.slow
def test_cluster_clients_learn_the_ports_with_tls(secure: Cluster, authority: Authority) -> None:
    files: dict[str, Any] = {
        "ssl_ca_certs": authority.path("ca.crt"),
        "ssl_certfile": authority.path("client.crt"),
        "ssl_keyfile": authority.path("client.key"),
    }
    client: Any = redis.RedisCluster(host=HOST, port=tls_port(secure[0]), ssl=True, **files)
    with client:
        assert {node.port for node in client.get_nodes()} == {tls_port(node) for node in secure.nodes}
        for number in range(100):
            assert client.set(f"key:{number}", number)
        assert [int(client.get(f"key:{number}")) for number in range(100)] == list(range(100))


def test_certificates_of_the_manual_pass_the_strict_check_of_python_3_13(tmp_path: Path) -> None:
    (commands,) = [
        block for block in (ROOT / "docs/security.md").read_text().split("```") if block.startswith("sh\nopenssl req")
    ]
    check = "openssl verify -x509_strict -CAfile ca.crt node.crt client.crt"
    done = subprocess.run(
        ["sh", "-ec", commands.removeprefix("sh") + check], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.stdout == "node.crt: OK\nclient.crt: OK\n", done.stderr


@pytest.mark.slow
def test_the_command_line_connects_with_tls(secure: Cluster, authority: Authority) -> None:
    files = {"RESPKV_CERT": authority.path("client.crt"), "RESPKV_KEY": authority.path("client.key")}
    command = ["status", "--tls", "--cacert", authority.path("ca.crt"), "-p", str(tls_port(secure[1]))]
    done = subprocess.run(
        [sys.executable, "-m", "respkv", *command], cwd=ROOT, env=os.environ | files, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr
    # `respkv console` connects to the others at these ports.
    assert all(f"{HOST}:{tls_port(node)} ".encode() in done.stdout for node in secure.nodes)


def send_until_blocked(wire: Wire, data: bytes) -> None:
    """Send data, and take replies only when the node reads no more.

    Two threads must not use the same TLS connection at once.
    """
    connection, left = wire.socket, memoryview(data)
    timeout_s = connection.gettimeout()
    connection.setblocking(False)
    while left:
        try:
            left = left[connection.send(left[:MB]) :]
        except ssl.SSLWantWriteError:
            select.select([connection], [connection], [], 1.0)
            with contextlib.suppress(ssl.SSLWantReadError):
                wire.reader.feed(connection.recv(MB))
    connection.settimeout(timeout_s)


@pytest.mark.slow
def test_long_pipelines_arrive_whole(secure: Cluster, authority: Authority) -> None:
    """The client reads only when it must, so both sides are blocked in the middle of records."""
    value = os.urandom(MB)
    with secure_wire(tls_port(secure[0]), authority.context("client")) as wire:
        assert wire.ask("SET", "long", value) == b"OK"
        commands = b"".join(
            packed("ECHO", f"{number:06}" * (number % 50)) + packed("GET", "long") * (number % 100 == 0)
            for number in range(5000)
        )
        send_until_blocked(wire, commands)
        for number in range(5000):
            assert wire.reply() == f"{number:06}".encode() * (number % 50)
            if number % 100 == 0:
                assert wire.reply() == value


def test_certificates_are_read_again(secure: Cluster, authority: Authority) -> None:
    """CONFIG SET of the same path is enough, as after a renewal."""
    node, context = secure[2], authority.context("client")

    def serial(wire: Wire) -> object:
        assert isinstance(wire.socket, ssl.SSLSocket)
        certificate = wire.socket.getpeercert()
        assert certificate
        return certificate["serialNumber"]

    with secure_wire(tls_port(node), context) as before:
        old = serial(before)
        authority.issue("node", passphrase=PASSPHRASE)
        refusal = before.ask("CONFIG", "SET", "tls-key-file-pass", "wrong passphrase", "timeout", 77)
        assert is_error(
            refusal,
            "ERR CONFIG SET failed (possibly related to argument 'tls-key-file-pass') - cannot use tls-cert-file",
        )
        assert node.ask("CONFIG", "GET", "timeout") == [b"timeout", b"0"]
        with secure_wire(tls_port(node), context) as wire:
            assert serial(wire) == old
        assert before.ask("CONFIG", "SET", "tls-cert-file", authority.path("node.crt")) == b"OK"
        with secure_wire(tls_port(node), context) as wire:
            assert serial(wire) != old
        assert before.ask("PING") == b"PONG"
    # The passphrase and the wrong one are nowhere to be seen.
    assert node.ask("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"OK"
    assert node.ask("CONFIG", "SET", "tls-key-file-pass", PASSPHRASE) == b"OK"
    shown = [node.ask(*words) for words in (("CONFIG", "GET", "*"), ("INFO", "everything"), ("SLOWLOG", "GET", -1))]
    assert node.ask("CONFIG", "SET", "slowlog-log-slower-than", 10000) == b"OK"
    assert "passphrase" not in f"{shown}{refusal}{node.log()}".replace("tls-key-file-pass", "")


@pytest.mark.slow
def test_restrictions_and_renewals_reach_new_connections(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    for name in ("node", "link"):
        authority.issue(name)
    files = {"cert": "node.crt", "key": "node.key", "ca-cert": "ca.crt", "client-cert": "link.crt"}
    directives = [f"--tls-{name}-file {authority.path(file)}" for name, file in files.items()]
    directives += ["--tls-client-key-file", authority.path("link.key"), "--tls-replication", "yes"]
    context = authority.context("link")

    def seen(port: int) -> tuple[str, str]:
        with secure_wire(port, context) as wire:
            return wire.socket.version(), wire.socket.getpeercert()["serialNumber"]

    with running_cluster(tmp_path, count=2, directives=directives, start=False) as cluster:
        node = cluster[0]
        node.arguments += ["--tls-port", str(*free_ports(1))]
        cluster.start()
        ports = tls_port(node), node.cluster_port
        version, serial = seen(ports[0])
        assert version == "TLSv1.3"
        assert is_error(node.ask("CONFIG", "SET", "tls-ciphersuites", "TLS_AES_256_GCM_SHA384"), "ERR CONFIG SET")
        assert node.ask("CONFIG", "SET", "tls-protocols", "TLSv1.2", "tls-auto-reload-interval", 1) == b"OK"
        assert {seen(port) for port in ports} == {("TLSv1.2", serial)}
        Path(authority.path("node.crt")).unlink()
        wait_until("the missing file is logged", lambda: "keeping the certificates in force" in node.log())
        assert seen(ports[0]) == ("TLSv1.2", serial)
        authority.issue("node")
        wait_until("the new certificate is used", lambda: seen(ports[0])[1] != serial)


@pytest.mark.slow
def test_silent_connections_keep_nobody_out(secure: Cluster, authority: Authority) -> None:
    node, context = secure[1], authority.context("client")
    incoming, hello = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(incoming, hello, server_hostname=HOST).do_handshake()
    half = hello.read()[:100]
    assert node.ask("CONFIG", "SET", "maxclients", 50 * CLIENTS_PER_HANDSHAKE) == b"OK"
    with contextlib.ExitStack() as stack:
        silent: list[socket.socket] = []
        for _ in range(60):
            silent.append(
                stack.enter_context(socket.create_connection((HOST, tls_port(node)), timeout=HANDSHAKE_S + 20))
            )
            silent[-1].sendall(half)
        with secure_wire(tls_port(node), context) as wire:
            assert wire.ask("PING") == b"PONG"
        for each in silent:
            with contextlib.suppress(ConnectionResetError):
                assert each.recv(1) == b""
    assert "too many handshakes" in node.log()
    assert "no complete handshake within 5 s" in node.log()
