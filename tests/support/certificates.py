"""Makes a CA and certificates with openssl."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path

from tools.cluster.harness import HOST

EC = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]


class Authority:
    """A CA with its certificates, in a folder: ca.crt, NAME.crt and NAME.key."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()
        usage = "keyUsage=critical,keyCertSign,cRLSign"
        self._openssl(
            "req", "-x509", *EC, "-nodes", "-subj", "/CN=CA", "-addext", usage, "-keyout", "ca.key", "-out", "ca.crt"
        )

    def issue(self, name: str, *, days: int = 20, passphrase: str = "") -> None:
        """Make a certificate and its key. With -1 day it has expired."""
        secrecy = ["-passout", f"pass:{passphrase}"] if passphrase else ["-nodes"]
        names = f"subjectAltName=IP:{HOST},URI:spiffe://tests/any,URI:spiffe://tests/{name}"
        self._openssl(
            "req",
            *EC,
            *secrecy,
            "-subj",
            f"/CN={name}",
            "-addext",
            names,
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.csr",
        )
        signer = ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-copy_extensions", "copy"]
        self._openssl("x509", "-req", "-in", f"{name}.csr", *signer, "-days", str(days), "-out", f"{name}.crt")

    def _openssl(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.folder, check=True, capture_output=True)

    def path(self, name: str) -> str:
        return str(self.folder / name)

    def context(self, name: str = "") -> ssl.SSLContext:
        """Return the context of a client with this certificate, or with none."""
        context = ssl.create_default_context(cafile=self.path("ca.crt"))
        if name:
            context.load_cert_chain(self.path(f"{name}.crt"), self.path(f"{name}.key"))
        return context
