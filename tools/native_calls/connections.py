"""The paths through OpenSSL and obstore. Their other side is on this machine."""

from __future__ import annotations

import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from respkv.backup.archive.storage import MissingError, StorageUnreachableError
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from respkv.server.tls import Certificates, TlsSocket
from tools.cluster.s3 import BUCKET, running_s3
from tools.native_calls.paths import CallPath, calling, raising

_DATA = b"some bytes " * 20
_HANDSHAKE_STEPS_MAX = 10
_REQUESTS_MAX = 20_000


def _settings(folder: Path, name: str) -> Settings:
    """Return settings with a new certificate, which is its own CA."""
    certificate, key = str(folder / f"{name}.crt"), str(folder / f"{name}.key")
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    subprocess.run(
        [*command, "-subj", f"/CN={name}", "-keyout", key, "-out", certificate], check=True, capture_output=True
    )
    settings = Settings()
    settings.update(
        {"tls-port": "6380", "tls-cert-file": certificate, "tls-key-file": key, "tls-ca-cert-file": certificate}
    )
    return settings


@contextmanager
def _connected(*, server: ssl.SSLContext, client: ssl.SSLContext) -> Iterator[tuple[TlsSocket, TlsSocket]]:
    left, right = socket.socketpair()
    with TlsSocket(left, server, is_server=True) as accepted, TlsSocket(right, client, is_server=False) as dialled:
        assert any(dialled.shake_hands() & accepted.shake_hands() for _ in range(_HANDSHAKE_STEPS_MAX))
        yield accepted, dialled


def ssl_paths(folder: Path) -> Iterator[CallPath]:
    settings = _settings(folder, "node")
    ours, foreign = Certificates(settings).contexts, Certificates(_settings(folder, "stranger")).contexts

    def exchange(accepted: TlsSocket, dialled: TlsSocket, data: bytes) -> None:
        dialled.send(data)
        accepted.send(accepted.recv(1 << 16))
        assert dialled.recv(1 << 16) == data

    def connect(client: ssl.SSLContext, forged: bytes = b"") -> None:
        with _connected(server=ours.clients, client=client) as (accepted, dialled):
            socket.socket.send(dialled, forged)
            exchange(accepted, dialled, _DATA)

    def greet(data: bytes) -> None:
        left, right = socket.socketpair()
        with TlsSocket(left, ours.clients, is_server=True) as accepted, right:
            right.send(data)
            right.shutdown(socket.SHUT_WR)
            while not accepted.shake_hands():
                pass

    with _connected(server=ours.nodes, client=ours.links) as (accepted, dialled):
        yield calling("send and receive", exchange, accepted, dialled, _DATA)
        yield raising("receive, nothing has arrived", BlockingIOError, accepted.recv, 1 << 16)
    yield calling("connect and close", connect, ours.links)
    yield raising("connect with another CA", ssl.SSLError, connect, foreign.links)
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname, anonymous.verify_mode = False, ssl.CERT_NONE
    yield raising("connect without a certificate", ssl.SSLError, connect, anonymous)
    yield raising("damaged record", ssl.SSLError, connect, ours.links, b"\x17\x03\x03\x00\x20" + bytes(32))
    yield raising("plain text instead of a handshake", ssl.SSLError, greet, b"*1\r\n$4\r\nPING\r\n")
    yield raising("connection ends within the handshake", ConnectionResetError, greet, b"\x16\x03\x01")
    yield calling("read the certificates again", Certificates, settings)
    settings.update({"tls-key-file": str(folder / "stranger.key")})
    yield raising("read a key that does not match", ConfigurationError, Certificates, settings)


@contextmanager
def _only_variables(variables: dict[str, str]) -> Iterator[None]:
    """Replace the environment for a while, so that no variable of the user leads to another endpoint."""
    saved = dict(os.environ)
    os.environ.clear()
    os.environ.update(variables)
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(saved)


def obstore_paths(folder: Path) -> Iterator[CallPath]:
    from respkv.backup.archive.bucket import Bucket  # noqa: PLC0415 - obstore is an extra

    with running_s3(folder) as s3, _only_variables(s3.environment):
        url = f"s3://{BUCKET}/leaks"
        bucket = Bucket(url)
        bucket.put("folder/object", _DATA)
        os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
        refused = Bucket(url)
        paths = (
            calling("put", bucket.put, "folder/object", _DATA),
            calling("get", bucket.get, "folder/object"),
            raising("get a missing object", MissingError, bucket.get, "folder/missing"),
            calling("list objects", lambda: list(bucket.objects("folder"))),
            calling("list objects after a name", lambda: list(bucket.objects("folder", after="a"))),
            calling("list folders", bucket.folders, ""),
            calling("delete", bucket.delete, ["folder/missing"]),
            raising("put with a wrong secret", StorageUnreachableError, refused.put, "folder/object", _DATA),
            calling("create a client", Bucket, url),
        )
        for path in paths:
            yield path._replace(calls_max=_REQUESTS_MAX)
        s3.kill()
        # Each call waits between its retries.
        yield raising("put while S3 is down", StorageUnreachableError, bucket.put, "object", _DATA)._replace(
            calls_max=100
        )
