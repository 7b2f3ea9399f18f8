"""The kernel's times tell a client that has waited from one that closed at once."""

from __future__ import annotations

import socket
import time

import pytest

from respkv.server.hang_ups import read_hang_up

WAIT_S = 0.3


@pytest.mark.slow
@pytest.mark.parametrize("has_waited", [False, True])
def test_a_later_reply_does_not_move_the_hang_up(has_waited):
    """A half-closed client acknowledges that reply, and a closed one answers it with a reset."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        connection, _ = listener.accept()
    with client, connection:
        client.sendall(b"PING\r\n")
        if not has_waited:
            client.shutdown(socket.SHUT_WR)
        time.sleep(WAIT_S)
        if has_waited:
            client.close()
        connection.sendall(b"+PONG\r\n")
        time.sleep(WAIT_S)
        hang_up = read_hang_up(1, connection, was_reset=False)
    assert (hang_up.active_ago_s - hang_up.closed_ago_s > 0.9 * WAIT_S) == has_waited
    assert hang_up.is_exact


@pytest.mark.slow
def test_a_client_whose_close_is_stuck_behind_its_pipeline_has_not_waited():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        connection, _ = listener.accept()
    with connection:
        client.send(bytes(16 << 20), socket.MSG_DONTWAIT)
        client.close()
        time.sleep(5 * WAIT_S)
        connection.sendall(b"+OK\r\n")
        hang_up = read_hang_up(1, connection, was_reset=True)
    assert hang_up.active_ago_s < 2 * WAIT_S
