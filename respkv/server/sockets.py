"""All sockets of a node, in one epoll object, and what has arrived on them since the last turn."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from respkv.config.founders import host_and_port, unix_address
from respkv.config.settings import Settings
from respkv.node import turns
from respkv.node.node import Node
from respkv.server.kernel import set_option
from respkv.server.open_files import connection_limits

READ: Final = select.EPOLLIN
WRITE: Final = select.EPOLLOUT
HUNG_UP: Final = select.EPOLLRDHUP
BROKEN: Final = select.EPOLLHUP | select.EPOLLERR
"""epoll reports these events whatever a channel waits for."""
ACCEPTS_PER_TURN_MAX: Final = 64
HANDSHAKE_S: Final = 5.0
FULL_WARNING_S: Final = 60.0
"""How often the log says that connections are refused for lack of open files."""
KEEP_ALIVE_S_MAX: Final = 32767
"""The kernel refuses a longer interval."""


class Channel:
    """A socket, and what happens when it can be read or written."""

    __slots__ = ("descriptor", "interest", "socket")

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.descriptor = connection.fileno()
        self.interest: int = READ

    def ready(self, mask: int) -> None:
        raise NotImplementedError


class ListenerChannel(Channel):
    """A listening socket."""

    __slots__ = ("_accept", "_sockets")

    def __init__(self, sockets: Sockets, listener: socket.socket, accept: Callable[[socket.socket, str], None]) -> None:
        super().__init__(listener)
        self._sockets = sockets
        self._accept = accept

    def ready(self, mask: int) -> None:
        self.accept(ACCEPTS_PER_TURN_MAX)

    def accept(self, count_max: int) -> None:
        for _ in range(count_max):
            try:
                accepted, address = self.socket.accept()
            except BlockingIOError:
                return
            except OSError as error:
                # No file descriptor is left. Pause until `resume_listeners`, or epoll would report this socket in every
                # turn.
                self._sockets.on_event("warning", f"cannot accept a connection: {error}")
                self._sockets.modify(self, 0)
                return
            if not self._sockets.make_room():
                accepted.close()
                self._sockets.note_refused()
                continue
            accepted.setblocking(False)
            if accepted.family == socket.AF_UNIX:
                self._accept(accepted, unix_address(self._sockets.settings.unixsocket))
                continue
            set_option(accepted, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(accepted, self._sockets.settings.tcp_keepalive)
            self._accept(accepted, host_and_port(*address[:2]))


class Handshakes:
    """The connections of a port whose handshake is not complete, the oldest first."""

    def __init__(self, sockets: Sockets, refuse: Callable[[Any, str], None]) -> None:
        """`refuse` closes a connection for a reason, and calls `end`."""
        self._refuse = refuse
        self._begun: dict[Channel, float] = {}
        sockets.handshakes.append(self)

    def begin(self, channel: Channel, *, count_max: int) -> None:
        """Add a connection. If there are too many, refuse the oldest, so that silent ones keep nobody out."""
        if len(self._begun) >= count_max:
            self.refuse_oldest()
        self._begun[channel] = time.monotonic()

    def count(self) -> int:
        return len(self._begun)

    def refuse_oldest(self) -> None:
        self._refuse(next(iter(self._begun)), "too many handshakes at the same time")

    def end(self, channel: Channel) -> None:
        self._begun.pop(channel, None)

    def refuse_late(self, now: float) -> None:
        for channel in [each for each, begun_at in self._begun.items() if now - begun_at > HANDSHAKE_S]:
            self._refuse(channel, f"no complete handshake within {HANDSHAKE_S:g} s")


class Sockets:
    """Watches the sockets, and collects arrivals for the node."""

    def __init__(self, *, node: Node, settings: Settings, on_event: Callable[[str, str], None]) -> None:
        """`on_event` writes (level, text) to the log file."""
        self.node = node
        self.settings = settings
        self.on_event = on_event
        self.epoll = select.epoll()
        self.frames: list[turns.Arrival] = []
        """What other nodes have sent."""
        self.arrivals: list[turns.Arrival] = []
        """Everything else."""
        self.handshakes: list[Handshakes] = []
        """The handshakes in progress, for each port."""
        self.limits = connection_limits(settings)
        self._warn_at = 0.0
        self._channels: dict[int, Channel] = {}
        self._listeners: list[ListenerChannel] = []
        self._from_threads: deque[turns.Arrival] = deque()
        self._is_woken = False
        self._wake_descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.epoll.register(self._wake_descriptor, READ)

    def make_room(self) -> bool:
        """Return whether another connection may be added. At the limit, end handshakes of the port that has most."""
        while len(self._channels) - len(self._listeners) >= self.limits.total:
            busiest = max(self.handshakes, key=lambda each: each.count(), default=None)
            if busiest is None or not busiest.count():
                return False
            busiest.refuse_oldest()
        return True

    def note_refused(self) -> None:
        """Count a connection that was closed at once because of `limits`."""
        self.node.statistics.connections_received_total += 1
        self.node.statistics.connections_rejected_total += 1
        if time.monotonic() >= self._warn_at:
            self._warn_at = time.monotonic() + FULL_WARNING_S
            self.on_event("warning", "refusing connections: the limit on open files allows no more (ulimit -Hn)")

    def add(self, channel: Channel) -> None:
        self._channels[channel.descriptor] = channel
        self.epoll.register(channel.descriptor, channel.interest)

    def modify(self, channel: Channel, interest: int) -> None:
        if channel.interest != interest:
            channel.interest = interest
            self.epoll.modify(channel.descriptor, interest)

    def release(self, channel: Channel) -> bool:
        """Stop watching a socket, which stays open. Return whether it was watched."""
        if self._channels.pop(channel.descriptor, None) is None:
            return False
        with contextlib.suppress(OSError):
            self.epoll.unregister(channel.descriptor)
        return True

    def remove(self, channel: Channel) -> None:
        """Stop watching a socket, and close it."""
        if self.release(channel):
            channel.socket.close()

    def serve(self, events: list[tuple[int, int]]) -> None:
        """Let the channels read and write."""
        for descriptor, mask in events:
            channel = self._channels.get(descriptor)
            if channel is not None:
                channel.ready(mask)
            elif descriptor == self._wake_descriptor:
                self._is_woken = False
                with contextlib.suppress(BlockingIOError):
                    os.eventfd_read(descriptor)
                while self._from_threads:
                    self.arrivals.append(self._from_threads.popleft())

    def take(self) -> list[turns.Arrival]:
        """Return what has arrived since the last turn.

        Frames come first: a client that reads through this node, right after the reply to its write through another
        one, then finds it.
        """
        if not self.frames:
            arrivals, self.arrivals = self.arrivals, []
            return arrivals
        arrivals, self.frames = self.frames, []
        arrivals += self.arrivals
        self.arrivals.clear()
        return arrivals

    def post(self, arrival: turns.Arrival) -> None:
        """Add an arrival, and wake the reactor if it waits."""
        self.arrivals.append(arrival)
        if not self._is_woken:
            self._is_woken = True
            os.eventfd_write(self._wake_descriptor, 1)

    def post_from_thread(self, arrival: turns.Arrival) -> None:
        """Add an arrival from any thread."""
        self._from_threads.append(arrival)
        os.eventfd_write(self._wake_descriptor, 1)

    def listen(self, listener: socket.socket, accept: Callable[[socket.socket, str], None]) -> None:
        listener.setblocking(False)
        channel = ListenerChannel(self, listener, accept)
        self._listeners.append(channel)
        self.add(channel)

    def accept_all(self) -> None:
        """Accept all connections that the kernel has opened for this process."""
        for channel in self._listeners:
            channel.accept(self.settings.tcp_backlog + 1)

    def resume_listeners(self) -> None:
        for channel in self._listeners:
            self.modify(channel, READ)

    def close(self) -> None:
        """Close every socket. Peers still receive what was sent."""
        for channel in list(self._channels.values()):
            self.remove(channel)
        self.epoll.close()
        os.close(self._wake_descriptor)


def keep_alive(connection: socket.socket, interval_s: int) -> None:
    """Notice after about twice this time that the other side has vanished, or never if the interval is 0."""
    interval_s = min(interval_s, KEEP_ALIVE_S_MAX)
    if interval_s:
        set_option(connection, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        set_option(connection, socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, interval_s)
        set_option(connection, socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(interval_s // 3, 1))
        set_option(connection, socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
