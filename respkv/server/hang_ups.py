"""Finds out from the kernel when a client sent its last byte, and when it closed its connection.

`node.clients.gaps` decides from that whether the client had given up. Where a time is unknown, the longest possible
wait is reported: dropping a write that was never acknowledged is better than undoing one that was.
"""

from __future__ import annotations

import errno
import fcntl
import math
import socket
import struct
import termios

from respkv.node.turns import ClientHungUp
from respkv.server.tls import TlsSocket

_LAST_RECEIVED = struct.Struct("52xII")
"""`tcpi_last_data_recv` and `tcpi_last_ack_recv` of Linux's `struct tcp_info`: ages in milliseconds."""


def read_hang_up(client_id: int, connection: socket.socket, *, was_reset: bool) -> ClientHungUp:
    """Describe a connection that its client has closed. `was_reset` tells whether a call has failed for that reason."""
    if connection.family == socket.AF_UNIX:
        # It has no times at all, and is the usual way of scripts that send and close at once.
        return ClientHungUp(client_id, sent_ago_s=0.0, closed_ago_s=0.0)
    # The segment with the FIN counts as an acknowledgement. A reset does not.
    sent_ms, closed_ms = _LAST_RECEIVED.unpack(
        connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_RECEIVED.size)
    )
    if was_reset or connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNRESET:
        closed_ms = 0
    sent_ago_s = math.inf if _may_end_with_alert(connection) else sent_ms / 1000
    return ClientHungUp(client_id, sent_ago_s=sent_ago_s, closed_ago_s=closed_ms / 1000)


def _may_end_with_alert(connection: socket.socket) -> bool:
    """Return whether the last bytes may be the `close_notify` of TLS, whose time hides that of the last command."""
    if not isinstance(connection, TlsSocket):
        return False
    (unread_bytes,) = struct.unpack("i", fcntl.ioctl(connection, termios.FIONREAD, bytes(4)))
    return connection.has_close_notify or bool(unread_bytes)
