from __future__ import annotations

import contextlib
import resource
import socket
from types import SimpleNamespace
from typing import Any

from respkv.config.settings import Settings
from respkv.metrics import NodeStatistics
from respkv.server.open_files import ConnectionLimits
from respkv.server.sockets import Channel, Handshakes, Sockets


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


def test_at_the_limit_a_connection_replaces_a_handshake_or_is_closed() -> None:
    node: Any = SimpleNamespace(statistics=NodeStatistics())
    events: list[str] = []
    sockets = Sockets(node=node, settings=Settings(), on_event=lambda _level, text: events.append(text))
    sockets.limits = ConnectionLimits(total=2, clients=1)
    channels: list[Channel] = []

    def refuse(channel: Channel, _reason: str) -> None:
        handshakes.end(channel)
        sockets.remove(channel)

    def accept(connection: socket.socket, _address: str) -> None:
        channels.append(Channel(connection))
        sockets.add(channels[-1])
        if len(channels) == 2:
            handshakes.begin(channels[-1], count_max=100)

    handshakes = Handshakes(sockets, refuse)
    listener = socket.create_server(("127.0.0.1", 0))
    sockets.listen(listener, accept)
    with contextlib.ExitStack() as stack:
        stack.callback(sockets.close)
        ends = []
        for _ in range(5):
            ends.append(stack.enter_context(socket.create_connection(listener.getsockname(), 60)))
            sockets.serve(sockets.epoll.poll(60))
        assert [channel.socket.fileno() >= 0 for channel in channels] == [True, False, True]
        assert [ends[index].recv(1) for index in (1, 3, 4)] == [b"", b"", b""]
        assert (node.statistics.connections_rejected_total, len(events)) == (2, 1)
