"""The connection of `respkv ready`. Its errors have the same texts as those of `client.connection`."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final

from respkv.cli.probe_target import Target
from respkv.client.replies import password_refusal, refusal_of, with_tls_advice
from respkv.errors import RespkvError

TIMEOUT_S: Final = 3.0
LINE_BYTES_MAX: Final = 1 << 16
REPLY_BYTES_MAX: Final = 64 << 20
_OF_PASSWORDS: Final = ("WRONGPASS ", "NOAUTH ", "ERR invalid password", "ERR AUTH <password> called without")
_OF_CONNECTIONS: Final = ("LOADING ", "ERR max number of clients")


class NoAnswerError(RespkvError):
    """The node gave no answer that can be used."""


class PasswordRefusedError(NoAnswerError):
    """The node has refused the login, or needs one."""


class CommandRefusedError(NoAnswerError):
    """The node has answered with an error. The connection is still usable."""


class ProbeConnection:
    """Sends commands whose reply is one string. All methods raise NoAnswerError."""

    def __init__(self, target: Target) -> None:
        self._target = target
        try:
            self._socket = _with_tls(target) if target.has_tls else _connected(target)
        except TimeoutError:
            raise self._silent("Timeout connecting to server") from None
        except (OSError, UnicodeError) as error:
            first, *others = error.args
            cause = f" {others[0]}." if others else ""
            raise self._silent(f"Error {first} connecting to {target}.{cause}") from None
        self._replies = self._socket.makefile("rb")

    def close(self) -> None:
        self._replies.close()
        self._socket.close()

    def log_in(self) -> None:
        if user := self._target.user:
            self.execute_command("AUTH", user, self._target.password)
        elif self._target.password:
            self.execute_command("AUTH", self._target.password)
        # This makes a shard port or a standalone port answer like `port`. Redis and older nodes lack the command.
        with suppress(CommandRefusedError):
            self.execute_command("RESPKV", "REDIRECT", "NO")

    def execute_command(self, *words: str) -> bytes:
        encoded = [word.encode("utf-8", "surrogateescape") for word in words]
        try:
            self._socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in encoded))
            return self._reply()
        except TimeoutError:
            raise self._silent(f"Timeout reading from {self._target}") from None
        except OSError as error:
            raise self._silent(f"Error while reading from {self._target} : {error.args}") from None

    def strange(self, what: str) -> NoAnswerError:
        return NoAnswerError(
            f"{self._target} sent a reply of another form ({what}): is it respkv, and of this version?"
        )

    def _reply(self) -> bytes:
        line = self._replies.readline(LINE_BYTES_MAX)
        kind, rest = line[:1], line[1:].removesuffix(b"\r\n")
        if kind == b"+":
            return rest
        if kind == b"-":
            raise self._refused(rest.decode("utf-8", "replace"))
        if kind == b"$" and rest.isdigit() and int(rest) <= REPLY_BYTES_MAX:
            if len(reply := self._replies.read(int(rest) + 2)) == int(rest) + 2:
                return reply[:-2]
        elif line:
            raise self.strange(repr(line[:40]))
        raise self._silent("Connection closed by server.")

    def _refused(self, error: str) -> NoAnswerError:
        code, _, text = error.partition(" ")
        if error.startswith(_OF_PASSWORDS):
            advice = self._target.password_advice
            return PasswordRefusedError(password_refusal(text, server=str(self._target), advice=advice))
        if error.startswith(_OF_CONNECTIONS):
            return self._silent(text)
        refusal = refusal_of(text if code in {"ERR", "NOPERM"} else error)
        return CommandRefusedError(f"{self._target} answered: {refusal}")

    def _silent(self, why: str) -> NoAnswerError:
        return NoAnswerError(f"no answer from {self._target}: {with_tls_advice(why, has_tls=self._target.has_tls)}")


def _connected(target: Target) -> socket.socket:
    if not target.socket:
        return socket.create_connection((target.host, target.port), TIMEOUT_S)
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(TIMEOUT_S)
    try:
        connection.connect(target.socket)
    except OSError:
        connection.close()
        raise
    return connection


def _with_tls(target: Target) -> socket.socket:
    """Like redis-cli, check who signed the certificate, but not the name in it."""
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if target.cert_file:
        context.load_cert_chain(target.cert_file, target.key_file or None, target.passphrase or None)
    for file in filter(None, (target.ca_file, target.node_cert_file)):
        context.load_verify_locations(file)
    if target.ca_dir:
        context.load_verify_locations(capath=target.ca_dir)
    if target.ca_file or target.node_cert_file:
        try:
            return context.wrap_socket(_connected(target), server_hostname=target.host)
        except ssl.SSLCertVerificationError:
            pass
    # The CAs of the system come last, because loading them takes longer than the whole probe.
    context.load_default_certs()
    return context.wrap_socket(_connected(target), server_hostname=target.host)
