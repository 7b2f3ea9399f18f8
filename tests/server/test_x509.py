"""The fields of certificates, compared with what openssl prints."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path

import pytest

from respkv.server import x509
from tests.support.certificates import Authority


@pytest.mark.slow
def test_serial_and_expiry_are_those_that_openssl_prints(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    # Dates from 2050 on have another encoding.
    for name, days in (("soon", 2), ("late", 20000)):
        authority.issue(name, days=days)
        path = authority.path(f"{name}.crt")
        printed = subprocess.check_output(["openssl", "x509", "-noout", "-serial", "-enddate", "-in", path], text=True)
        serial, end = (line.partition("=")[2] for line in printed.splitlines())
        assert [each[:2] for each in x509.read_file(path)] == [(ssl.cert_time_to_seconds(end), serial)]
    assert x509.read_folder(str(authority.folder)) == []
    subprocess.run(["openssl", "rehash", authority.folder], check=True, capture_output=True)
    assert len({each.serial for each in x509.read_folder(str(authority.folder))}) == 3


@pytest.mark.parametrize("content", [b"", b"MA==", b"MAA=", b"MIT/////", b"A"])
def test_a_malformed_certificate_is_left_out(content: bytes) -> None:
    assert x509.certificates_in(b"-----BEGIN CERTIFICATE-----\n%b\n-----END CERTIFICATE-----" % content) == []


def test_a_chain_expires_with_its_first_link_and_other_authorities_do_not_count() -> None:
    def made(expires_at: int, subject: bytes, issuer: bytes) -> x509.Certificate:
        return x509.Certificate(expires_at, "1", issuer=issuer, subject=subject)

    node, middle, root = made(90, b"node", b"middle"), made(80, b"middle", b"root"), made(70, b"root", b"root")
    others = [made(10, b"other", b"other"), made(20, b"root", b"root")]
    chains = [x509.chain_of(node, issuers) for issuers in (others, [middle], [root, middle, *others])]
    assert chains == [[node], [node, middle], [node, middle, root]]


@pytest.mark.stock("openssl")
@pytest.mark.parametrize(("days", "warning_hours"), [(7, 42), (90, 14 * 24)])
def test_a_certificate_is_late_in_the_last_quarter_of_its_lifetime(tmp_path, days, warning_hours):
    authority = Authority(tmp_path / "ca")
    authority.issue("node", days=days)
    (found,) = x509.read_file(authority.path("node.crt"))
    assert (found.expires_at - found.late_at) / 3600 == pytest.approx(warning_hours, abs=0.01)
