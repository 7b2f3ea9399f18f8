"""Reads a few fields of X.509 certificates (RFC 5280), which the ssl module shows only for those of the other side.

Nothing here decides whether a certificate is valid. OpenSSL does that.
"""

from __future__ import annotations

import base64
import contextlib
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from respkv.cluster.overview import CERTIFICATE_WARNING_S_MAX

LATE_SHARE = 4
"""A certificate is late in this last part of its lifetime."""
_PEM = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")
_REHASHED_NAME = re.compile(r"[0-9a-f]{8}\.\d+")
_VERSION_TAG = 0xA0
_UTC_TIME_TAG = 0x17
_LONG_LENGTH = 0x80


class Certificate(NamedTuple):
    """What a node needs to know about a certificate."""

    expires_at: int
    """In unix seconds."""
    serial: str
    """In hexadecimal, as `openssl x509 -serial` prints it."""
    issuer: bytes
    subject: bytes
    """The names, in DER."""
    starts_at: int = 0

    @property
    def late_at(self) -> int:
        """When it should have been renewed. That usually happens after two thirds of its lifetime."""
        return self.expires_at - min((self.expires_at - self.starts_at) // LATE_SHARE, CERTIFICATE_WARNING_S_MAX)


def chain_of(certificate: Certificate, issuers: Iterable[Certificate]) -> list[Certificate]:
    """Return a certificate and its issuers.

    A file of CAs may hold unrelated and outdated ones. So only issuers count, and of those with one name the last.
    """
    by_subject = {each.subject: each for each in sorted(issuers)}
    chain = [certificate]
    while issuer := by_subject.pop(chain[-1].issuer, None):
        chain.append(issuer)
    return chain


def certificates_in(text: bytes) -> list[Certificate]:
    """Return the certificates in a text in PEM format. Malformed ones are left out."""
    found = []
    for block in _PEM.findall(text):
        with contextlib.suppress(ValueError, IndexError):
            found.append(_parse(base64.b64decode(block)))
    return found


def read_file(path: str) -> list[Certificate]:
    """Return the certificates in a file, or none if it cannot be read."""
    try:
        return certificates_in(Path(path).read_bytes()) if path else []
    except OSError:
        return []


def read_folder(path: str) -> list[Certificate]:
    """Return the certificates that OpenSSL finds in a directory: those that `openssl rehash` has linked."""
    try:
        files = [file for file in Path(path).iterdir() if _REHASHED_NAME.fullmatch(file.name)] if path else []
    except OSError:
        return []
    return [certificate for file in files for certificate in read_file(str(file))]


def _parse(der: bytes) -> Certificate:
    signed_part = _elements(_elements(der)[0][1])[0][1]
    fields = [content for tag, content in _elements(signed_part) if tag != _VERSION_TAG]
    serial, _algorithm, issuer, validity, subject = fields[:5]
    not_before, not_after = _elements(validity)
    return Certificate(
        expires_at=_unix_s(*not_after),
        starts_at=_unix_s(*not_before),
        serial=serial.lstrip(b"\0").hex().upper() or "0",
        issuer=issuer,
        subject=subject,
    )


def _unix_s(tag: int, text: bytes) -> int:
    if tag == _UTC_TIME_TAG:
        text = (b"19" if text >= b"50" else b"20") + text
    return int(datetime.strptime(text.decode(), "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp())


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the content of each element in a sequence of DER."""
    found, place = [], 0
    while place < len(der):
        tag, length, place = der[place], der[place + 1], place + 2
        if length & _LONG_LENGTH:
            end = place + length - _LONG_LENGTH
            length, place = int.from_bytes(der[place:end]), end
        found.append((tag, der[place : place + length]))
        place += length
    return found
