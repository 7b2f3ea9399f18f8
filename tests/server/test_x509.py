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
        assert x509.read_file(path) == [(ssl.cert_time_to_seconds(end), serial)]
    assert x509.read_folder(str(authority.folder)) == []
    subprocess.run(["openssl", "rehash", authority.folder], check=True, capture_output=True)
    assert len({each.serial for each in x509.read_folder(str(authority.folder))}) == 3


@pytest.mark.parametrize("content", [b"", b"MA==", b"MAA=", b"MIT/////", b"A"])
def test_a_malformed_certificate_is_left_out(content: bytes) -> None:
    assert x509.certificates_in(b"-----BEGIN CERTIFICATE-----\n%b\n-----END CERTIFICATE-----" % content) == []
