"""Measures how long a system does not serve, with an open-loop client.

A client that waits for each reply measures its own timeout once a server hangs. So a *probe* is sent at fixed
intervals, whatever has become of the earlier ones, on an idle connection or a new one. A client of Redis asks for the
master before each probe, so no cached map delays it either.

The client has the IP address of its machine, so network faults hit it too. It uses the node or the Sentinel on that
machine.
"""

from __future__ import annotations

import contextlib
import json
import math
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, NamedTuple

import hiredis
import trio

from tools.cluster.harness import NodeProcess, wait_until
from tools.cluster.wire import Word, is_error, packed

INTERVAL_S = 0.05
SLOW_S = 0.25
"""A probe that has not succeeded after this time counts as missed."""
ABANDONED_S = 10.0
"""A probe without a reply fails after this time. That limits the number of connections, and delays no later probe.
It is longer than respkv and etcd wait for a leader, so that their own errors are seen."""
NUMBER = b"########"
"""In a request, each probe replaces this with its own number."""
IDLE_CONNECTIONS_MAX = 16

Address = tuple[str, int]
Reader = Callable[[trio.SocketStream], Awaitable[Any]]


async def _received(stream: trio.SocketStream) -> bytes:
    if not (data := await stream.receive_some()):
        raise ConnectionError("closed by the server")
    return data


async def read_resp(stream: trio.SocketStream) -> Any:
    parser = hiredis.Reader()
    while (reply := parser.gets()) is False:
        parser.feed(await _received(stream))
    return reply


async def read_revision(stream: trio.SocketStream) -> int:
    """Return the revision in a response of etcd's JSON gateway. Like a result of INCR, it must be unique."""
    data = b""
    while b"\r\n\r\n" not in data:
        data += await _received(stream)
    head, _, body = data.partition(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200"):
        raise ConnectionError(head)
    while len(body) < int(head.partition(b"Content-Length:")[2].split()[0]):
        body += await _received(stream)
    return int(json.loads(body)["header"]["revision"])


class Lookup(NamedTuple):
    """How a client finds the server of its key."""

    command: Sequence[Word]
    server_in: Callable[[Any], Address]


@dataclass(frozen=True, eq=False)
class Target:
    """A request that a client sends again and again."""

    home: NodeProcess
    """The client runs on the machine of this process, and sends it the lookup, or without one the request."""
    request: bytes
    read: Reader = read_resp
    database: int = 0
    lookup: Lookup | None = None
    source: str = ""
    """The IP address of the client, if it is not that of `home`."""


def resp(home: NodeProcess, *words: Word, database: int = 0, lookup: Lookup | None = None) -> Target:
    return Target(home, packed(*words), database=database, lookup=lookup)


@dataclass
class Probe:
    """One request, and when it has succeeded."""

    sent_s: float
    succeeded_s: float = math.inf
    result: object = None
    error: str = ""
    """Why it has failed: an error reply, a broken connection, or no reply."""


def numbered(data: bytes, number: int) -> bytes:
    return data.replace(NUMBER, b"%0*d" % (len(NUMBER), number))


class Pause(NamedTuple):
    """A time in which a client was not served."""

    seconds: float
    is_open: bool = False
    """Whether it lasted until the end of the measurement, so that it is only a lower bound."""

    def __str__(self) -> str:
        return f"> {self.seconds:.0f}" if self.is_open else f"{self.seconds:.{1 if self.seconds >= 1 else 2}f}"


def longest_pause(probes: Sequence[Probe], *, ended_s: float) -> Pause:
    """Return the longest time from the sending of a probe until it, or any later probe, has succeeded."""
    longest, served_s = Pause(0.0), ended_s
    for probe in reversed(probes):
        served_s = min(served_s, probe.succeeded_s)
        seconds = served_s - probe.sent_s
        longest = max(longest, Pause(seconds, is_open=served_s == ended_s and seconds >= 1))
    return longest


def missed_share(probes: Sequence[Probe], *, ended_s: float) -> float:
    """Return the share of the probes that failed, or took longer than `SLOW_S`."""
    due = [probe for probe in probes if probe.sent_s + SLOW_S <= ended_s]
    return sum(probe.succeeded_s > probe.sent_s + SLOW_S for probe in due) / max(1, len(due))


def errors_since(probes: Sequence[Probe], began_s: float) -> Counter[str]:
    """Count the errors by their text. A probe that was sent earlier counts if it may still have been waiting."""
    return Counter(probe.error for probe in probes if probe.error and probe.sent_s >= began_s - SLOW_S)


class Prober:
    """Sends the probes of some targets, until `end` is called in another thread. Then it waits for their replies."""

    def __init__(self, targets: Sequence[Target]) -> None:
        self.probes: dict[Target, list[Probe]] = {target: [] for target in targets}
        self.ended_s = math.inf
        self.delay_s = 0.0
        """The longest delay of this client itself. A long one shows that the machine was too busy."""
        self._has_ended = threading.Event()
        self._idle: dict[tuple[Target, Address], list[trio.SocketStream]] = defaultdict(list)

    def end(self) -> None:
        self.ended_s = time.monotonic()
        self._has_ended.set()

    def is_served(self) -> bool:
        """Return whether a probe of each target has succeeded."""
        return all(any(probe.succeeded_s < math.inf for probe in probes) for probes in self.probes.values())

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while not self._has_ended.is_set():
                now = time.monotonic()
                for target, probes in self.probes.items():
                    probes.append(Probe(now))
                    nursery.start_soon(self._send, target, probes[-1], numbered(target.request, len(probes) - 1))
                await trio.sleep(INTERVAL_S)
                self.delay_s = max(self.delay_s, time.monotonic() - now - INTERVAL_S)
        for streams in self._idle.values():
            for stream in streams:
                stream.socket.close()

    async def _send(self, target: Target, probe: Probe, request: bytes) -> None:
        server = target.home.host, target.home.port
        try:
            with trio.fail_after(ABANDONED_S):
                if target.lookup:
                    server = target.lookup.server_in(await self._ask(target, server, packed(*target.lookup.command)))
                probe.result = await self._ask(target, server, request)
                probe.succeeded_s = time.monotonic()
        except trio.TooSlowError:
            probe.error = "no reply"
        except (OSError, trio.BrokenResourceError) as error:
            probe.error = str(error) or type(error).__name__

    async def _ask(self, target: Target, server: Address, request: bytes) -> Any:
        """Return the reply. Raises OSError if that is an error."""
        idle = self._idle[target, server]
        # An idle connection is only readable if the server has closed it.
        while idle and idle[-1].socket.is_readable():
            idle.pop().socket.close()
        is_new = not idle
        stream = idle.pop() if idle else trio.SocketStream(trio.socket.socket())
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(stream.socket.close)
            if is_new:
                await _connect(stream, target, server)
            await stream.send_all(request)
            reply = await target.read(stream)
            on_failure.pop_all()
        idle.append(stream)
        if len(idle) > IDLE_CONNECTIONS_MAX:
            idle.pop(0).socket.close()
        if is_error(reply):
            raise ConnectionError(reply)
        return reply


async def _connect(stream: trio.SocketStream, target: Target, server: Address) -> None:
    await stream.socket.bind((target.source or target.home.host, 0))
    await stream.socket.connect(server)
    if target.database:
        await stream.send_all(packed("SELECT", target.database))
        if (reply := await read_resp(stream)) != b"OK":
            raise ConnectionError(reply)


@contextlib.contextmanager
def probing(targets: Sequence[Target]) -> Iterator[Prober]:
    """Send probes in another thread. The block begins when each target has been served."""
    prober = Prober(targets)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(trio.run, prober.run)
        try:
            wait_until("all probes are served", lambda: running.done() or prober.is_served())
            yield prober
        finally:
            prober.end()
        running.result()
