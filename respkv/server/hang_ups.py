"""Finds out from the kernel when a client sent its last byte, and when it closed its connection.

`node.clients.gaps` decides from that whether the client had given up.
"""

from __future__ import annotations

import errno
import math
import socket
import struct

from respkv.node.turns import ClientHungUp
from respkv.server import kernel
from respkv.server.tls import TlsSocket

_TCP_INFO = struct.Struct("B43xI4xII8xI")
"""Of Linux's `struct tcp_info`: the state, the ages in milliseconds of the last data sent, the last data received and
the last acknowledgement received, and the round trip in microseconds."""
_CLOSE_WAIT = 8
"""The state after a FIN, as long as no reset has followed it."""


def read_hang_up(client_id: int, connection: socket.socket, *, was_reset: bool) -> ClientHungUp:
    """Describe a connection that its client has closed. `was_reset` tells whether a call has failed for that reason."""
    if connection.family == socket.AF_UNIX:
        # It has no times at all, and is the usual way of scripts that send and close at once.
        return ClientHungUp(client_id, active_ago_s=0.0, closed_ago_s=0.0)
    # A kernel that reports no times gives zeros, so each of its clients counts as such a script.
    info = kernel.tcp_info(connection, _TCP_INFO.size)
    state, replied_ms, received_ms, acknowledged_ms, round_trip_us = _TCP_INFO.unpack(info)
    # The `close_notify` of TLS is data, so its time hides that of the last command.
    has_alert = isinstance(connection, TlsSocket) and connection.has_close_notify
    active_ago_s = math.inf if has_alert else received_ms / 1000
    if was_reset or kernel.pending_error(connection) == errno.ECONNRESET:
        # The kernel does not keep the time of a reset. It may answer a reply to a client that closed long before.
        active_ago_s = min(active_ago_s, replied_ms / 1000)
        return ClientHungUp(client_id, active_ago_s=active_ago_s, closed_ago_s=0.0, is_exact=False)
    # The FIN is the last acknowledgement, unless a half-closed client has received replies since.
    if state == _CLOSE_WAIT:
        active_ago_s = min(active_ago_s, replied_ms / 1000 - round_trip_us / 1_000_000)
    return ClientHungUp(
        client_id, active_ago_s=active_ago_s, closed_ago_s=acknowledged_ms / 1000, is_exact=not has_alert
    )
