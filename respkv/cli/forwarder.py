"""The process of the slow link: forwards connections between regions, and delays, counts or holds their bytes.

It reads one `Plan` from each line of its input, answers with a `Report`, and ends with its input.

Rule 1: it behaves like TCP over a long line without loss. Bytes keep their order, opening a connection takes a round
trip, and only a window of bytes is under way.
Rule 2: a cut is silent. What meets it is sent again after pauses that double, so an old connection may stay silent
long after the cut has ended. If the sender closes it or dies meanwhile, its bytes are lost, as those of a dead
machine.
Rule 3: it shares the processor with the nodes that it measures, so it uses epoll directly, without tasks.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import os
import resource
import select
import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random

import msgspec

READ_BYTES = 1 << 18
WINDOW_BYTES = 4 << 20
"""The default limit of Linux for the send buffer of a connection."""
RETRANSMISSION_MIN_S = 0.2
RETRANSMISSION_MAX_S = 120.0
FULL_PAUSE_S = 0.002
"""When to write again to a receiver whose buffer is full."""


class Way(msgspec.Struct, frozen=True, kw_only=True):
    """How the nodes of one region reach one node of another."""

    gateway: str
    source_region: str
    host: str
    port: int
    target_region: str


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What the link is to do."""

    round_trip_s: float = 0.0
    jitter_s: float = 0.0
    """A round trip is up to so much shorter or longer."""
    ways: frozenset[Way] = frozenset()
    cuts: frozenset[tuple[str, str]] = frozenset()
    """Nothing passes from the first region of each pair to the second."""
    cut_paths: dict[str, str] = {}
    """Nothing passes to or from a region while its file exists."""

    def is_cut(self, regions: tuple[str, str]) -> bool:
        """Look for the files each time: what is sent after a `touch` must not cross, however short the link is."""
        paths = (self.cut_paths[region] for region in regions if region in self.cut_paths)
        return regions in self.cuts or any(os.access(path, os.F_OK) for path in paths)


class Report(msgspec.Struct, kw_only=True):
    """The answer to a plan."""

    carried_bytes: int
    problem: str = ""


class Direction:
    """The bytes that are under way from one end of a connection to the other."""

    def __init__(self, *, source: socket.socket, target: socket.socket, regions: tuple[str, str]) -> None:
        self.source = source
        self.target = target
        self.regions = regions
        self.chunks: deque[tuple[float, bytes]] = deque()
        """With the time at which each arrives. An empty one is the end of the connection."""
        self.held_bytes = 0
        self.is_reading = False
        self.has_ended = False
        self.is_reset = False
        self.pause_s = 0.0
        """The last pause before a retransmission, or 0 if bytes pass."""


class Connection:
    """A connection from a node to a node of another region."""

    def __init__(self, forwarder: Forwarder, accepted: socket.socket, way: Way) -> None:
        self._forwarder = forwarder
        self._way = way
        self._is_connected = False
        self._is_closed = False
        far = socket.socket()
        for end in (accepted, far):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            end.setblocking(False)
        self._there = Direction(source=accepted, target=far, regions=(way.source_region, way.target_region))
        self._back = Direction(source=far, target=accepted, regions=(way.target_region, way.source_region))
        self._opens_at = time.monotonic() + forwarder.plan.round_trip_s
        self._watch(self._there)

    def _watch(self, direction: Direction) -> None:
        """Read from the source while the window has room."""
        is_wanted = not direction.has_ended and direction.held_bytes < WINDOW_BYTES
        if is_wanted != direction.is_reading:
            direction.is_reading = is_wanted
            self._forwarder.watch(direction.source, partial(self._read, direction) if is_wanted else None)

    def _read(self, direction: Direction) -> None:
        try:
            data = direction.source.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data, direction.is_reset = b"", True
        if not data and (direction.pause_s or self._forwarder.plan.is_cut(direction.regions)):
            if not self._is_connected:
                self._close()
                return
            direction.chunks = deque((due, b"") for due, _ in direction.chunks)
            direction.is_reset = True
        self._send(direction, data)

    def _send(self, direction: Direction, data: bytes) -> None:
        due = max(time.monotonic(), self._opens_at) + self._forwarder.one_way_s()
        if not direction.chunks:
            self._forwarder.call_at(due, partial(self._deliver, direction))
        direction.chunks.append((due, data))
        direction.held_bytes += len(data)
        direction.has_ended = not data
        self._watch(direction)

    def _deliver(self, direction: Direction) -> None:
        """Pass on the chunks that are due, and come back for the others."""
        if self._is_closed:
            return
        forwarder, chunks, now = self._forwarder, direction.chunks, time.monotonic()
        if forwarder.plan.is_cut(direction.regions):
            first_s = forwarder.plan.round_trip_s + RETRANSMISSION_MIN_S
            direction.pause_s = min(2 * direction.pause_s or first_s, RETRANSMISSION_MAX_S)
            forwarder.call_at(now + direction.pause_s, partial(self._deliver, direction))
            return
        direction.pause_s = 0.0
        due = [chunks.popleft()[1]]
        while chunks and chunks[0][0] <= now:
            due.append(chunks.popleft()[1])
        rest = self._write(direction, b"".join(due))
        if not due[-1] and not rest:
            self._close(is_orderly=not direction.is_reset)
            return
        if rest:
            chunks.extendleft((now + FULL_PAUSE_S, data) for data in ([rest] if due[-1] else [b"", rest]))
        if chunks:
            forwarder.call_at(chunks[0][0], partial(self._deliver, direction))
        self._watch(direction)

    def _write(self, direction: Direction, data: bytes) -> bytes:
        """Return what the receiver has no room for. If it is gone, the bytes are lost, and the sender gets a reset."""
        try:
            if not self._is_connected:
                self._is_connected = True
                # On the loopback interface, the first write tells whether that has worked.
                direction.target.connect_ex((self._way.host, self._way.port))
                self._watch(self._back)
            count = direction.target.send(data)
            self._forwarder.carried_bytes += count
        except BlockingIOError:
            count = 0
        except OSError:
            count = len(data)
            (self._back if direction is self._there else self._there).is_reset = True
        direction.held_bytes -= count
        return data[count:]

    def _close(self, *, is_orderly: bool = False) -> None:
        self._is_closed = True
        for direction in (self._there, self._back):
            direction.has_ended = True
            self._watch(direction)
            if not is_orderly:
                direction.source.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            direction.source.close()


class Forwarder:
    """The sockets and the timers."""

    def __init__(self) -> None:
        self.plan = Plan()
        self.carried_bytes = 0
        self._random = Random()
        self._epoll = select.epoll()
        self._readers: dict[int, Callable[[], None]] = {}
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self._listeners: dict[Way, socket.socket] = {}
        self._input = b""

    def one_way_s(self) -> float:
        return max(0.0, self.plan.round_trip_s + self.plan.jitter_s * self._random.uniform(-1, 1)) / 2

    def call_at(self, due: float, callback: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (due, next(self._numbers), callback))

    def watch(self, source: socket.socket, on_readable: Callable[[], None] | None) -> None:
        """Begin to watch a socket, or end that."""
        if on_readable is None:
            del self._readers[source.fileno()]
            self._epoll.unregister(source)
        else:
            self._readers[source.fileno()] = on_readable
            self._epoll.register(source, select.EPOLLIN)

    def run(self) -> None:
        self._readers[sys.stdin.fileno()] = self._read_plans
        self._epoll.register(sys.stdin, select.EPOLLIN)
        timers = self._timers
        while True:
            events = self._epoll.poll(max(0.0, timers[0][0] - time.monotonic()) if timers else None)
            for descriptor, _ in events:
                if on_readable := self._readers.get(descriptor):
                    on_readable()
            now = time.monotonic()
            while timers and timers[0][0] <= now:
                heapq.heappop(timers)[2]()

    def _read_plans(self) -> None:
        data = os.read(sys.stdin.fileno(), READ_BYTES)
        if not data:
            sys.exit()
        *lines, self._input = (self._input + data).split(b"\n")
        for line in lines:
            self.plan = msgspec.json.decode(line, type=Plan)
            report = Report(carried_bytes=self.carried_bytes, problem=self._listen())
            os.write(sys.stdout.fileno(), msgspec.json.encode(report) + b"\n")

    def _listen(self) -> str:
        """Listen for the ways of the plan and no others, and return what prevents that."""
        for way in self._listeners.keys() - self.plan.ways:
            with self._listeners.pop(way) as listener:
                self.watch(listener, None)
        for way in self.plan.ways - self._listeners.keys():
            try:
                listener = self._listeners[way] = socket.create_server((way.gateway, way.port))
            except OSError as error:
                return f"cannot listen on {way.gateway}:{way.port}: {os.strerror(error.errno or 0)}"
            listener.setblocking(False)
            self.watch(listener, partial(self._accept, listener, way))
        return ""

    def _accept(self, listener: socket.socket, way: Way) -> None:
        # Without descriptors, or if the dialler has given up, that node tries again.
        with contextlib.suppress(OSError):
            Connection(self, listener.accept()[0], way)


if __name__ == "__main__":
    # Ten nodes in a cut need more than the usual 1,024.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    Forwarder().run()
