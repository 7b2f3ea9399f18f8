from __future__ import annotations

import resource
import socket
from typing import Any

from respkv.config.settings import Settings
from respkv.server.sockets import Sockets


def test_the_longest_keepalive_is_no_obstacle_for_new_connections() -> None:
    """The kernel refuses more than nine hours, and the node stopped with an error."""
    node: Any = None
    sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, _text: None)
    sockets.settings.update({"tcp-keepalive": "2147483647"})
    accepted: list[socket.socket] = []
    listener = socket.create_server(("127.0.0.1", 0))
    sockets.listen(listener, lambda connection, _address: accepted.append(connection))
    with socket.create_connection(listener.getsockname()):
        sockets.serve(sockets.epoll.poll(10))
        (connection,) = accepted
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        connection.close()
    sockets.close()


def test_a_port_pauses_while_no_file_can_be_opened() -> None:
    node: Any = None
    sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, _text: None)
    accepted: list[socket.socket] = []
    listener = socket.create_server(("127.0.0.1", 0))
    sockets.listen(listener, lambda connection, _address: accepted.append(connection))
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.create_connection(listener.getsockname()):
        events = sockets.epoll.poll(10)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            sockets.serve(events)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert (accepted, sockets.epoll.poll(0)) == ([], [])
        sockets.resume_listeners()
        sockets.serve(sockets.epoll.poll(10))
        (connection,) = accepted
        connection.close()
    sockets.close()
