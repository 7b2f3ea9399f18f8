"""What the TLS directives allow, shown by handshakes in memory."""

from __future__ import annotations

import contextlib
import os
import ssl
import subprocess
import sys
import time

import pytest
import trio
import trio.testing

from respkv.config.checks import combination_problems
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from respkv.server.tls import Certificates, Contexts, reload_certificates
from tests.support.certificates import Authority
from tools.cluster.harness import HOST, ROOT

pytestmark = pytest.mark.stock("openssl")

AES_128, AES_256 = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    authority = Authority(tmp_path_factory.mktemp("tls") / "ca")
    authority.issue("node")
    authority.issue("client")
    authority.issue("link", passphrase="of the link")
    return authority


def directives(authority: Authority, **changes: str) -> dict[str, str]:
    files = {"cert_file": "node.crt", "key_file": "node.key", "ca_cert_file": "ca.crt"}
    chosen = {"replication": "yes", **{name: authority.path(file) for name, file in files.items()}, **changes}
    return {f"tls-{name.replace('_', '-')}": text for name, text in chosen.items()}


def contexts(authority: Authority, **changes: str) -> Contexts:
    settings = Settings()
    settings.update(directives(authority, **changes))
    if problem := next(combination_problems(settings), ""):
        raise ConfigurationError(problem)
    return Certificates(settings).contexts


def connect(*, client: ssl.SSLContext, server: ssl.SSLContext) -> ssl.SSLObject:
    """Return the server's end of a connection. Raises SSLError if the handshake fails."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname=HOST), server.wrap_bio(up, down, server_side=True)
    for end in ends * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert ends[1].version()
    return ends[1]


@pytest.mark.slow
@pytest.mark.parametrize(("allowed", "other"), [("TLSv1.2", "TLSv1.3"), ("TLSv1.3", "TLSv1.2")])
def test_protocols_bind_clients_and_both_ends_of_links(authority: Authority, allowed: str, other: str) -> None:
    strict = contexts(authority, protocols=f"tlsv1.1 {allowed}")
    usual, opposite = contexts(authority), contexts(authority, protocols=other)
    for server in (strict.clients, strict.nodes):
        assert connect(client=usual.links, server=server).version() == allowed
        with pytest.raises(ssl.SSLError):
            connect(client=opposite.links, server=server)
    assert connect(client=strict.links, server=usual.nodes).version() == allowed


@pytest.mark.slow
def test_ciphers_bind_clients_and_both_ends_of_links(authority: Authority) -> None:
    strict, usual = contexts(authority, ciphers=AES_128), contexts(authority, protocols="TLSv1.2")
    for client, server in ((usual.links, strict.clients), (usual.links, strict.nodes), (strict.links, usual.nodes)):
        assert connect(client=client, server=server).cipher()[0] == AES_128
    with pytest.raises(ssl.SSLError):
        connect(client=contexts(authority, protocols="TLSv1.2", ciphers=AES_256).links, server=strict.clients)


@pytest.mark.parametrize(("choice", "cipher"), [("yes", AES_128), ("no", AES_256)])
def test_whose_order_of_ciphers_decides(authority: Authority, choice: str, cipher: str) -> None:
    server = contexts(authority, ciphers=f"{AES_128}:{AES_256}", prefer_server_ciphers=choice).clients
    client = contexts(authority, ciphers=f"{AES_256}:{AES_128}", protocols="TLSv1.2").links
    assert connect(client=client, server=server).cipher()[0] == cipher


def test_links_show_the_client_certificate(authority: Authority) -> None:
    files = {"client_cert_file": authority.path("link.crt"), "client_key_file": authority.path("link.key")}
    mine = contexts(authority, **files, client_key_file_pass="of the link")
    assert connect(client=mine.links, server=mine.nodes).getpeercert()["subject"] == ((("commonName", "link"),),)
    with pytest.raises(ConfigurationError, match="cannot use tls-client-cert-file"):
        contexts(authority, **files)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"protocols": "TLSv1 TLSv1.1"}, "must name TLSv1.2 or TLSv1.3"),
        ({"ciphers": "nonsense"}, "selects no cipher"),
        ({"ciphersuites": "TLS_CHACHA20_POLY1305_SHA256"}, "cannot turn off TLS_AES_256_GCM_SHA384"),
        ({"client_cert_file": "link.crt"}, "must be set together"),
        ({"dh_params_file": os.devnull}, "cannot use tls-dh-params-file"),
        ({"ca_cert_file": "", "auth_clients": "no"}, "tls-replication yes needs tls-ca-cert-file"),
    ],
)
def test_what_cannot_be_enforced_is_refused(authority: Authority, changes: dict[str, str], reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason):
        contexts(authority, **changes)


def test_cipher_suites_are_accepted_if_they_exclude_nothing(authority: Authority) -> None:
    usual = contexts(authority)
    suites = [cipher["name"] for cipher in usual.clients.get_ciphers() if cipher["protocol"] == "TLSv1.3"]
    server = contexts(authority, ciphersuites=":".join(suites)).clients
    assert connect(client=usual.links, server=server).cipher()[0] in suites
    server = contexts(authority, ciphersuites=suites[0], protocols="TLSv1.2").clients
    assert connect(client=usual.links, server=server).version() == "TLSv1.2"


@pytest.mark.slow
def test_the_file_of_the_manual_restricts_cipher_suites(authority: Authority) -> None:
    blocks = (ROOT / "docs/reference/configuration.md").read_text().split("```")
    (text,) = [block.removeprefix("text\n") for block in blocks if "Ciphersuites =" in block]
    file = authority.folder / "openssl.cnf"
    file.write_text(text)
    program = f"""
from respkv.server.tls import Certificates, Settings
settings = Settings()
settings.update({directives(authority, ciphersuites="TLS_AES_256_GCM_SHA384")!r})
for context in Certificates(settings).contexts[:3]:
    print(*(cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] == "TLSv1.3"))
"""
    environment = {**os.environ, "OPENSSL_CONF": str(file)}
    shown = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment, text=True, timeout=120)
    assert shown.split() == ["TLS_AES_256_GCM_SHA384"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "client_"])
def test_an_expired_certificate_replaces_no_other(authority: Authority, prefix: str) -> None:
    def settings_with(name: str) -> Settings:
        files = {
            f"{prefix}cert_file": authority.path(f"{name}.crt"),
            f"{prefix}key_file": authority.path(f"{name}.key"),
        }
        settings = Settings()
        settings.update(directives(authority, **files))
        return settings

    authority.issue("expired", days=-1)
    now = time.time_ns() // 1_000_000
    good, expired = Certificates(settings_with("node")), Certificates(settings_with("expired"))
    with pytest.raises(ConfigurationError, match=r"cert-file .*expired\.crt has expired on 20"):
        good.read(settings_with("expired"), wall_ms=now)
    assert (len(good.contexts.expired(now)), len(expired.contexts.expired(now))) == (0, 1)
    assert expired.read(settings_with("expired"), wall_ms=now).expired(now), "other directives can still be changed"

    async def logged() -> list[str]:
        lines: list[str] = []
        with trio.move_on_after(5):
            await reload_certificates(expired, settings_with("expired"), lambda _, text: lines.append(text))
        return lines

    (line,) = trio.run(logged, clock=trio.testing.MockClock(autojump_threshold=0))
    assert "expired.crt has expired" in line
    assert not expired.read(settings_with("node"), wall_ms=now).expired(now)
