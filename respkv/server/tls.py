"""TLS: the certificates of a node, and sockets that encrypt.

`Certificates` reads the configured files, and provides the contexts for new connections. `TlsSocket` wraps a connected
socket.

Rule 1: Channels use a `TlsSocket` like any other non-blocking socket. So plain connections pay nothing for TLS.
Rule 2: `recv` decrypts all that it has received, except for an incomplete record. epoll would not report what was left.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import trio

from respkv.config.directives import BY_NAME
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from respkv.server import x509
from respkv.server.config_file import located

RECORD_BYTES = 1 << 14
"""The longest content of a TLS record."""
ENCRYPTED_RECORD_BYTES_MAX = RECORD_BYTES + 2048 + 5
HANDSHAKE_READ_BYTES = 1 << 14
UNSENT_ANSWERS_BYTES_MAX = 1 << 16
"""OpenSSL queues an answer to each change of keys. Above this limit the connection is closed, or such changes could
fill the memory."""
RELOAD_CHECK_S = 1.0
VERIFY_MODES = {"yes": ssl.CERT_REQUIRED, "optional": ssl.CERT_OPTIONAL, "no": ssl.CERT_NONE}


class Contexts(NamedTuple):
    """What new connections use. They hold no certificates if the directives turn TLS off."""

    clients: ssl.SSLContext
    """Accepts clients."""
    nodes: ssl.SSLContext
    """Accepts other nodes."""
    links: ssl.SSLContext
    """Connects to other nodes."""
    loaded: dict[str, list[x509.Certificate]]
    """The node's certificates as `server` and as `client`, and those that it trusts as `ca`."""
    expires_unix_s: int
    """When the first of the node's certificates or of their issuers expires. 0 without TLS."""
    warning_s: int
    """How long before that the first of them is late."""

    def first_to_expire(self, role: str) -> x509.Certificate | None:
        return min(self.loaded.get(role, ()), default=None)

    def expired(self, wall_ms: int) -> dict[str, x509.Certificate]:
        """Return the node's own certificates that have expired, by their directives."""
        return {
            directive: certificate
            for role, directive in (("server", "tls-cert-file"), ("client", "tls-client-cert-file"))
            for certificate in self.loaded.get(role, ())
            if certificate.expires_at * 1000 < wall_ms
        }


class Certificates:
    """The certificates in force.

    CONFIG SET reads them again, and replaces `contexts` if all other changes were accepted.
    """

    def __init__(self, settings: Settings) -> None:
        """Raise ConfigurationError if a file cannot be used."""
        self.contexts = _contexts(settings)

    def read(self, settings: Settings, *, wall_ms: int) -> Contexts:
        """Read all files again. Raises ConfigurationError, also for an expired certificate that is not in force yet."""
        contexts, in_force = _contexts(settings), self.contexts.expired(wall_ms)
        for directive, certificate in contexts.expired(wall_ms).items():
            if in_force.get(directive) != certificate:
                raise ConfigurationError(_expiry_text(settings, directive, certificate))
        return contexts

    def prepare(self, settings: Settings, *, wall_ms: int) -> Callable[[], None]:
        """Like `read`, but return a function that puts the result in force."""
        contexts = self.read(settings, wall_ms=wall_ms)

        def use() -> None:
            self.contexts = contexts

        return use


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


def _expiry_text(settings: Settings, directive: str, certificate: x509.Certificate) -> str:
    moment = time.strftime("%Y-%m-%d at %H:%M UTC", time.gmtime(certificate.expires_at))
    return f"{directive} {settings.show(directive)} has expired on {moment}"


def _contexts(settings: Settings) -> Contexts:
    found = _read_files(settings)
    own = {role: chain[:1] for role, chain in found.items() if role != "ca"}
    needed = [link for role in own for each in own[role] for link in x509.chain_of(each, found[role][1:] + found["ca"])]
    expires_at = min([each.expires_at for each in needed], default=0)
    return Contexts(
        clients=_context(settings, ssl.PROTOCOL_TLS_SERVER, VERIFY_MODES[settings.tls_auth_clients]),
        nodes=_context(settings, ssl.PROTOCOL_TLS_SERVER, ssl.CERT_REQUIRED),
        links=_context(settings, ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED),
        loaded=found | own,
        expires_unix_s=max(expires_at, 1) if needed else 0,
        warning_s=max([0, *(expires_at - each.late_at for each in needed)]),
    )


async def reload_certificates(certificates: Certificates, settings: Settings, log: Callable[[str, str], None]) -> None:
    """Read the files again every `tls-auto-reload-interval`, which CONFIG SET may change. Warn of expired ones."""
    read_at = trio.current_time()
    reported: dict[str, x509.Certificate] = {}
    while True:
        if (expired := certificates.contexts.expired(_wall_ms())) != reported:
            reported = expired
            for directive, certificate in expired.items():
                log("warning", f"{_expiry_text(settings, directive, certificate)}: clients and nodes refuse it")
        await trio.sleep(RELOAD_CHECK_S)
        if 0 < settings.tls_auto_reload_interval <= trio.current_time() - read_at:
            read_at = trio.current_time()
            try:
                certificates.contexts = certificates.read(settings, wall_ms=_wall_ms())
            except ConfigurationError as error:
                log("warning", f"keeping the certificates in force: {error}")


def _context(settings: Settings, protocol: int, verify_mode: ssl.VerifyMode) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    # Like Redis, nodes accept every certificate of the CA, because addresses change. They also prove that they know
    # cluster-secret.
    context.check_hostname = False
    context.verify_mode = verify_mode
    if not settings.tls_ports() and not settings.encrypts_links:
        return context
    settings = _with_located_files(settings)
    _choose_protocols(context, settings)
    _choose_ciphers(context, settings)
    _load_certificate(context, settings)
    file, folder = settings.tls_ca_cert_file, settings.tls_ca_cert_dir
    if file or folder:
        try:
            context.load_verify_locations(file or None, folder or None)
        except OSError as error:
            raise ConfigurationError(
                f"cannot use tls-ca-cert-file {file or '(none)'} and tls-ca-cert-dir {folder or '(none)'}: "
                f"{reason_of(error)}"
            ) from None
    return context


def _read_files(settings: Settings) -> dict[str, list[x509.Certificate]]:
    if not settings.tls_ports() and not settings.encrypts_links:
        return {}
    settings = _with_located_files(settings)
    return {
        "server": x509.read_file(settings.tls_cert_file),
        "client": x509.read_file(settings.tls_client_cert_file),
        "ca": x509.read_file(settings.tls_ca_cert_file) + x509.read_folder(settings.tls_ca_cert_dir),
    }


def _with_located_files(settings: Settings) -> Settings:
    found = settings.copy()
    names = [name for name in BY_NAME if name.startswith("tls-") and name.endswith(("-file", "-dir"))]
    found.update({name: located(settings.show(name), settings) for name in names})
    return found


def _choose_protocols(context: ssl.SSLContext, settings: Settings) -> None:
    """Python's contexts begin with TLS 1.2 and 1.3."""
    allowed = {name.lower() for name in settings.tls_protocols}
    if allowed and "tlsv1.2" not in allowed:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if allowed and "tlsv1.3" not in allowed:
        context.maximum_version = ssl.TLSVersion.TLSv1_2


def _choose_ciphers(context: ssl.SSLContext, settings: Settings) -> None:
    if not settings.tls_prefer_server_ciphers:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    if settings.tls_ciphers:
        try:
            context.set_ciphers(settings.tls_ciphers)
        except ssl.SSLError, ValueError:
            raise ConfigurationError(f"tls-ciphers {settings.tls_ciphers} selects no cipher of TLS 1.2") from None
    if settings.tls_ciphersuites and context.maximum_version != ssl.TLSVersion.TLSv1_2:
        allowed = {name.strip() for name in settings.tls_ciphersuites.split(":")}
        enabled = [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] == "TLSv1.3"]
        if unwanted := [name for name in enabled if name not in allowed]:
            raise ConfigurationError(
                f"tls-ciphersuites cannot be enforced, because Python cannot turn off {' and '.join(unwanted)}: "
                "set Ciphersuites in the file that OPENSSL_CONF names, as docs/security.md shows"
            )
    if settings.tls_dh_params_file:
        try:
            context.load_dh_params(settings.tls_dh_params_file)
        except OSError as error:
            raise ConfigurationError(
                f"cannot use tls-dh-params-file {settings.tls_dh_params_file}: {reason_of(error)}"
            ) from None


def _load_certificate(context: ssl.SSLContext, settings: Settings) -> None:
    is_for_links = context.protocol == ssl.PROTOCOL_TLS_CLIENT and settings.tls_client_cert_file
    prefix = "tls-client" if is_for_links else "tls"
    file, key, password = (settings.show(f"{prefix}-{name}") for name in ("cert-file", "key-file", "key-file-pass"))
    try:
        # Without a password OpenSSL would ask for it on the terminal, and wait.
        context.load_cert_chain(file, key, password.encode("utf-8", "surrogateescape"))
    except (OSError, ValueError) as error:
        raise ConfigurationError(
            f"cannot use {prefix}-cert-file {file} with {prefix}-key-file {key}: {reason_of(error)}"
        ) from None


def reason_of(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    return getattr(error, "strerror", None) or str(error)


class TlsSocket(socket.socket):
    """A non-blocking socket that encrypts and decrypts. It takes the place of a connected socket."""

    def __init__(self, connection: socket.socket, context: ssl.SSLContext, *, is_server: bool) -> None:
        """Call `shake_hands` before anything else."""
        super().__init__(connection.family, connection.type, connection.proto, fileno=connection.detach())
        self.setblocking(False)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._unsent = b""
        """Encrypted bytes that the kernel has not accepted yet."""
        self._unsent_size = 0
        """How many of the bytes that the caller has to send again are in `_unsent` already."""
        self.created_at = time.monotonic()
        self.has_close_notify = False
        """Whether the other side has announced the end of the connection."""

    def shake_hands(self) -> bool:
        """Continue the handshake with what has arrived, and return whether it is complete.

        Raises OSError if it has failed.
        """
        with contextlib.suppress(BlockingIOError):
            data = super().recv(HANDSHAKE_READ_BYTES)
            if not data:
                raise ConnectionResetError("closed during the TLS handshake")
            self._incoming.write(data)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        finally:
            # The buffer of a new connection has room for it. After a failure it tells the other side why.
            self._send_outgoing()
        return True

    def peer_names(self, field: str) -> list[bytes]:
        """Return the common name (`CN`) or the URIs (`URI`) in the verified certificate of the other side."""
        certificate: Any = None
        with contextlib.suppress(ValueError, OSError):
            certificate = self._tls.getpeercert()
        if not certificate:
            return []
        if field == "CN":
            names = [text for part in certificate.get("subject", ()) for key, text in part if key == "commonName"][:1]
        else:
            names = [text for kind, text in certificate.get("subjectAltName", ()) if kind == field]
        return [name.encode() for name in names]

    def recv(self, bufsize: int, flags: int = 0) -> bytes:
        """Return what has arrived, up to a record more than `bufsize`, or nothing at the end of the connection."""
        incoming, tls = self._incoming, self._tls
        has_ended = False
        try:
            data = super().recv(bufsize, flags)
            incoming.write(data)
            has_ended = not data
        except BlockingIOError:
            pass  # The first request may have arrived together with the end of the handshake.
        received = []
        with contextlib.suppress(ssl.SSLWantReadError):
            while incoming.pending:
                content = tls.read(RECORD_BYTES)
                if not content:
                    has_ended = self.has_close_notify = True
                    break
                received.append(content)
        if self._outgoing.pending > UNSENT_ANSWERS_BYTES_MAX:
            raise ConnectionAbortedError("too many changes of keys")
        if not received and not has_ended:
            raise BlockingIOError
        return received[0] if len(received) == 1 else b"".join(received)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Receive into a buffer that is longer than a record."""
        data = self.recv((nbytes or len(buffer)) - ENCRYPTED_RECORD_BYTES_MAX, flags)
        buffer[: len(data)] = data
        return len(data)

    def send(self, data: Any, flags: int = 0) -> int:
        """Send data, and return how much of it has left completely. The next call has to begin with the rest."""
        rest = memoryview(data)
        size, sent = len(rest), 0
        while sent < size:
            if not self._unsent:
                self._unsent_size = self._tls.write(rest[sent:])
                self._unsent = self._outgoing.read()
            try:
                count = super().send(self._unsent, flags)
            except BlockingIOError:
                return sent
            self._unsent = self._unsent[count:]
            if self._unsent:
                return sent
            sent += self._unsent_size
            self._unsent_size = 0
        return sent

    def close(self) -> None:
        """Tell the other side that this is the end, and not an attacker who cuts the connection."""
        if not self._unsent:
            with contextlib.suppress(OSError):
                self._tls.unwrap()
            self._send_outgoing()
        super().close()

    def _send_outgoing(self) -> None:
        """Send the messages that OpenSSL has made itself, such as alerts."""
        self._unsent += self._outgoing.read()
        with contextlib.suppress(OSError):
            self._unsent = self._unsent[super().send(self._unsent) :]
