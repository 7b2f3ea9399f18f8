"""`tls-auth-clients-user`: a certificate logs a client in. The replies are those of Valkey 9.1."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.certificates import Authority
from tools.cluster.harness import HOST, ROOT, NodeProcess, free_ports, running_cluster
from tools.cluster.wire import Wire, wire_to

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.stock("openssl")]


class Secured(NamedTuple):
    node: NodeProcess
    authority: Authority
    ports: list[int]
    """`tls-port`, and a `standalone-port` with TLS."""

    def ask(self, name: str, *commands: str, port: int = 0) -> list[Any]:
        """Run commands with the certificate of this name."""
        plain = wire_to(port or self.ports[0]).socket
        with Wire(self.authority.context(name).wrap_socket(plain, server_hostname=HOST)) as wire:
            return [wire.ask(*command.split()) for command in commands]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    folder, ports = tmp_path_factory.mktemp("login"), free_ports(2)
    authority = Authority(folder / "ca")
    for name in ("node", "app", "locked", "unknown"):
        authority.issue(name)
    directives = [
        *("--tls-cert-file", authority.path("node.crt"), "--tls-key-file", authority.path("node.key")),
        *("--tls-ca-cert-file", authority.path("ca.crt"), "--tls-port", str(ports[0])),
        *("--standalone-port", str(ports[1]), "tls", "--tls-auth-clients", "optional", "--tls-auth-clients-user", "cn"),
    ]
    with running_cluster(folder, count=1, directives=directives) as cluster:
        with cluster[0].connect() as wire:
            for rules in ("app on", "node on", "locked off", "spiffe://tests/app on", "default off"):
                assert wire.ask("ACL", "SETUSER", *rules.split(), "~*", "+@all") == b"OK"
        yield Secured(cluster[0], authority, ports)


def test_the_common_name_is_the_user_until_reset(secured: Secured) -> None:
    for port in secured.ports:
        user, _, after_reset = secured.ask("app", "ACL WHOAMI", "RESET", "ACL WHOAMI", port=port)
        assert user == b"app"
        assert "NOAUTH" in str(after_reset)


def test_other_names_are_not_logged_in_and_appear_in_the_log(secured: Secured) -> None:
    for name in ("locked", "unknown", ""):
        assert "NOAUTH" in str(secured.ask(name, "ACL WHOAMI"))
    log, stats = secured.ask("app", "ACL LOG", "INFO stats")
    entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in log]
    assert [(each[b"reason"], each[b"object"], each[b"username"]) for each in entries] == [
        (b"tls-cert", b"", b"unknown"),
        (b"tls-cert", b"", b"locked"),
    ]
    assert b"acl_access_denied_tls_cert:2\r\n" in stats


def test_the_first_uri_that_names_a_user_counts(secured: Secured) -> None:
    changed = secured.ask("app", "CONFIG SET tls-auth-clients-user uri", "CONFIG GET tls-auth-clients-user")
    assert changed == [b"OK", [b"tls-auth-clients-user", b"URI"]]
    assert secured.ask("app", "ACL WHOAMI", "CONFIG SET tls-auth-clients-user CN") == [b"spiffe://tests/app", b"OK"]


def test_the_commands_of_respkv_need_no_password(secured: Secured, tmp_path: Path) -> None:
    path, port = secured.authority.path, str(secured.ports[0])
    conf = tmp_path / "respkv.conf"
    conf.write_text(
        f"port 0\ntls-port {port}\ntls-auth-clients optional\ntls-auth-clients-user CN\n"
        f"tls-cert-file {path('node.crt')}\ntls-key-file {path('node.key')}\ntls-ca-cert-file {path('ca.crt')}\n"
    )
    tls = ["--tls", "--cacert", path("ca.crt"), "--cert", path("app.crt"), "-p", port]
    assert secured.ask("app", "SET a 1") == [b"OK"]
    for command in (
        ["status", *tls],
        ["backup", str(tmp_path / "b"), *tls],
        ["ready", *tls],
        ["ready", "--conf", conf],
    ):
        done = subprocess.run(
            [sys.executable, "-m", "respkv", *command],
            cwd=ROOT,
            env=os.environ | {"RESPKV_KEY": path("app.key")},
            capture_output=True,
            check=False,
        )
        assert done.returncode == 0, (command, done.stdout, done.stderr)
