"""Receives the names of the keys that change on a server, and queues them in a backlog.

A `Listener` reads the invalidation messages of `CLIENT TRACKING` in a thread. The `Backlog` holds the names, oldest
first, until the follower copies or compares their keys.

Rule 1: A name leaves the backlog before its key is read. A change during the read then adds it again.
Rule 2: Whenever names may have been lost, the backlog records a *gap*, and all keys have to be compared.
Rule 3: A source buffers the names that were not read yet, and counts them against `maxmemory`. So a listener that
cannot keep up closes its connection.
"""

from __future__ import annotations

import math
import socket
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice, takewhile
from typing import Any, Final

from respkv.client.connection import Address, UnreachableError, connect, explained
from respkv.client.redis_node import REPEATED
from respkv.errors import RefusedError
from respkv.resp.reply_stream import ReplyStream
from respkv.resp.writer import bulks

NAMES_MAX: Final = 500_000
NAME_BYTES_MAX: Final = 64 << 20
PING_INTERVAL_S: Final = 0.02
SILENCE_S_MAX: Final = 20.0
"""A connection counts as lost if nothing arrives for this long."""
LAG_BYTES_MAX: Final = 2 << 20
LAG_S_MAX: Final = 0.25
"""The connection to a source is closed if a PING stays unanswered for this long, and this many bytes have arrived."""
_NOT_NOW: Final = ("LOADING", "MASTERDOWN", "CLUSTERDOWN", *REPEATED)


class Backlog:
    """Names of keys, the oldest first. Several threads use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._since: OrderedDict[bytes, float] = OrderedDict()
        self._bytes = 0
        self._gap = ""

    def __len__(self) -> int:
        return len(self._since)

    def __contains__(self, name: object) -> bool:
        return name in self._since

    def add(self, names: Iterable[bytes]) -> None:
        with self._lock:
            now = time.monotonic()
            for name in names:
                if name not in self._since:
                    self._since[name] = now
                    self._bytes += len(name)
            if len(self._since) > NAMES_MAX or self._bytes > NAME_BYTES_MAX:
                self._since.clear()
                self._bytes, self._gap = 0, "too many keys have changed at once"

    @property
    def has_gap(self) -> bool:
        return bool(self._gap)

    def note_gap(self, reason: str) -> None:
        with self._lock:
            self._gap = reason

    def take_gap(self) -> str:
        """Return why names have been lost since the last call, or an empty string."""
        with self._lock:
            gap, self._gap = self._gap, ""
        return gap

    def oldest(self, *, skipped: Container[bytes] = ()) -> float:
        """Return when the oldest name was added, or infinity if there is none."""
        with self._lock:
            return next((since for name, since in self._since.items() if name not in skipped), math.inf)

    @contextmanager
    def taken(self, count: int, *, until: float = math.inf, skipped: Container[bytes] = ()) -> Iterator[list[bytes]]:
        """Take up to `count` of the oldest names, added by `until`. They are put back after UnreachableError."""
        with self._lock:
            due = takewhile(lambda entry: entry[1] <= until, self._since.items())
            entries = list(islice((entry for entry in due if entry[0] not in skipped), count))
            for name, _ in entries:
                del self._since[name]
                self._bytes -= len(name)
        try:
            yield [name for name, _ in entries]
        except UnreachableError:
            with self._lock:
                for name, since in reversed(entries):
                    self._bytes += 0 if name in self._since else len(name)
                    self._since[name] = since
                    self._since.move_to_end(name, last=False)
            raise


class Listener:
    """A connection on which a server reports the keys that change, in any database. A thread reads it.

    It uses RESP3, which needs no right to subscribe. The thread sends PING all the time. The reply comes after the
    names of all earlier changes, and its absence shows a connection that was lost silently.

    Redis limits the output buffers of subscribers, and not those of other clients. So the listener of a source
    subscribes if the user may. That protects the source when this process or its network stalls.
    """

    def __init__(
        self,
        address: Address,
        backlog: Backlog,
        *,
        prefix: bytes,
        chosen: Callable[[list[bytes]], Iterable[bytes]],
        is_source: bool,
        is_optional: bool = False,
    ) -> None:
        """The server reports only keys with `prefix`. `chosen` filters and renames them for the backlog.

        With `is_optional`, a server may refuse tracking. The listener then only notices a lost connection.
        """
        self._address, self._backlog, self._chosen = address, backlog, chosen
        self._heard_until = -math.inf
        self._is_source = is_source
        self._asked_at, self._lag_bytes = 0.0, 0
        self.has_lagged = False
        """Whether the connection was closed because the names arrived too fast."""
        self.is_limited = False
        """Whether the server limits what it buffers for this connection."""
        self.refusal = ""
        """The error with which the server has refused tracking."""
        self._ended = threading.Event()
        self._connection = connect(address, timeout_s=SILENCE_S_MAX).connection_pool.make_connection()
        with explained(address):
            self._connection.connect()
            # redis-py only passes these messages to its own cache.
            self._socket: socket.socket = self._connection._sock  # noqa: SLF001
            self._replies = ReplyStream(self._receive)
            tracking = [b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", prefix]
            self.refusal = self._refusal_of([b"HELLO", b"3"]) or self._refusal_of(tracking)
            if refusal := ("" if is_optional else self.refusal) or self._refusal_of([b"PING"]):
                self._connection.disconnect()
                needs = "--follow needs Redis 6 or later, and a user with +hello +ping +client|tracking"
                raise RefusedError(
                    f"{address} answered: {refusal}. The user needs +ping"
                    if is_optional
                    else f"{address} does not name the keys that change: {refusal}. {needs}"
                )
            if is_source:
                self.is_limited = not isinstance(self._ask([b"SUBSCRIBE", b"__redis__:invalidate"]), Exception)
        threading.Thread(target=self._listen, daemon=True).start()

    def _refusal_of(self, command: list[bytes]) -> str:
        """Send a command, and return its error or an empty string. Raises UnreachableError for a temporary one."""
        reply = self._ask(command)
        if not isinstance(reply, Exception):
            return ""
        if str(reply).startswith(_NOT_NOW):
            self._connection.disconnect()
            raise UnreachableError(f"{self._address} answered: {reply}")
        return str(reply).partition(", with args beginning with")[0].rstrip(".")

    @property
    def is_lost(self) -> bool:
        return self._ended.is_set()

    def close(self) -> None:
        """Make the server drop the connection now, even if the thread does not run again."""
        self._ended.set()
        with suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def wait_until_heard(self, moment: float) -> None:
        """Wait until the backlog has all changes that the server had made by `moment`, a monotonic time."""
        while self._heard_until < moment:
            if self._ended.wait(PING_INTERVAL_S / 2) or time.monotonic() > moment + SILENCE_S_MAX:
                raise UnreachableError(f"no answer from {self._address}, which names the keys that change")

    def _listen(self) -> None:
        try:
            with suppress(OSError):
                while not self._ended.wait(PING_INTERVAL_S):
                    sent = time.monotonic()
                    if self._ask([b"PING"]) == b"PONG":
                        self._heard_until = sent
        finally:
            self._ended.set()
            self._connection.disconnect()

    def _receive(self) -> bytes:
        data = self._socket.recv(1 << 18)
        self._lag_bytes += len(data)
        if self._is_source and self._lag_bytes > LAG_BYTES_MAX and time.monotonic() > self._asked_at + LAG_S_MAX:
            self.has_lagged = True
            raise ConnectionAbortedError("names of keys arrive faster than they can be read")
        return data

    def _ask(self, command: list[bytes]) -> Any:
        """Return the reply to a command, and note the names that arrive before it."""
        self._asked_at, self._lag_bytes = time.monotonic(), 0
        self._socket.sendall(bulks(command))
        while True:
            reply = self._replies.read()
            if not isinstance(reply, list) or reply[:1] != [b"invalidate"]:
                return reply
            if reply[1] is None:
                self._backlog.note_gap(f"{self._address} says that any key may have changed, as after FLUSHDB")
            else:
                self._backlog.add(self._chosen(reply[1]))
