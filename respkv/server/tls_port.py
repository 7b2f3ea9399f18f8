"""Accepts TLS connections. Clients and nodes see a connection when its handshake is complete."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import Final

from respkv.server.open_files import CLIENTS_PER_HANDSHAKE
from respkv.server.sockets import READ, Channel, Handshakes, Sockets
from respkv.server.tls import TlsSocket, reason_of

PLAIN_TEXT_REASONS: Final = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "HTTPS_PROXY_REQUEST"})


class HandshakeChannel(Channel):
    """A new connection, until its handshake is complete."""

    __slots__ = ("_port", "address", "connection")

    def __init__(self, port: TlsPort, connection: TlsSocket, *, address: str) -> None:
        super().__init__(connection)
        self._port = port
        self.connection = connection
        self.address = address

    def ready(self, mask: int) -> None:
        try:
            if self.connection.shake_hands():
                self._port.adopt(self)
        except ssl.SSLError as error:
            is_plain = error.reason in PLAIN_TEXT_REASONS
            self._port.refuse(
                self, "it sent plain text to a port with TLS" if is_plain else f"TLS handshake: {reason_of(error)}"
            )
        except OSError as error:
            # Load balancers look in this way whether a port is open.
            self._port.refuse(self, str(error), level="verbose")


class TlsPort:
    """The new connections of a port, and what comes after their handshake."""

    def __init__(
        self, sockets: Sockets, accept: Callable[[socket.socket, str], None], *, context: Callable[[], ssl.SSLContext]
    ) -> None:
        """`accept` gets each connection and its address. `context` returns the certificates in force."""
        self._sockets = sockets
        self._accept = accept
        self._context = context
        self._handshakes = Handshakes(sockets, self.refuse)

    def accept(self, accepted: socket.socket, address: str) -> None:
        channel = HandshakeChannel(self, TlsSocket(accepted, self._context(), is_server=True), address=address)
        self._handshakes.begin(channel, count_max=self._sockets.settings.maxclients // CLIENTS_PER_HANDSHAKE + 1)
        self._sockets.add(channel)

    def adopt(self, channel: HandshakeChannel) -> None:
        """Pass on a connection whose handshake is complete."""
        self._handshakes.end(channel)
        self._sockets.release(channel)
        self._accept(channel.connection, channel.address)
        # The first request may have arrived together with the end of the handshake. epoll does not report it again.
        self._sockets.serve([(channel.descriptor, READ)])

    def refuse(self, channel: HandshakeChannel, reason: str, *, level: str = "warning") -> None:
        """Close a connection before its handshake is complete."""
        self._handshakes.end(channel)
        self._sockets.remove(channel)
        self._sockets.on_event(level, f"closing connection from {channel.address}: {reason}")
