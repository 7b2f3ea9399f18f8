"""A client for loads whose requests depend on replies, which `load.c` cannot replay.

Each connection is a generator. It yields commands that are sent together, and gets their replies.
"""

from __future__ import annotations

import contextlib
import selectors
import time
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from itertools import cycle
from typing import Any, NamedTuple

from tools.benchmarks.replay import Operation, ReplayError
from tools.cluster.wire import Wire, errors_in, packed, wire_to

Client = Generator[Operation, list[Any]]
ROUND_S_MAX = 120


class Round(NamedTuple):
    """The clients of one measurement."""

    operations: int
    clients: Sequence[Client]
    workers: Sequence[Client] = ()
    """They already wait when the measurement begins, and never end."""
    undone: Collection[object] = ()
    """The workers remove each job that they have done. The round lasts until none is left."""


class Dialogue(NamedTuple):
    """A load."""

    title: str
    operations: int
    """In one round."""
    begin: Callable[[int, int], Round]
    """It is given the numbers of operations and keys."""
    keys: int = 1
    create: Callable[[int], Operation] | None = None
    """Writes the key with a number, before the measurement."""


class _Connection:
    def __init__(self, wire: Wire, client: Client) -> None:
        self.wire, self._client = wire, client
        self._replies: list[Any] = []
        self._awaited = 0
        self.has_ended = False

    def go_on(self) -> None:
        """Give the client its replies, and send its next commands."""
        replies, self._replies = self._replies, []
        if errors := errors_in(replies):
            raise ReplayError(f"an error reply: {errors[0]}")
        try:
            operation = self._client.send(replies) if replies else next(self._client)
        except StopIteration:
            self.has_ended = True
            return
        self._awaited = len(operation)
        self.wire.send(b"".join(packed(*words) for words in operation))

    def receive(self) -> None:
        if not (data := self.wire.received()):
            raise ReplayError("the server has closed a connection")
        self.wire.reader.feed(data)
        while (reply := self.wire.reader.gets()) is not False:
            self._replies.append(reply)
        if len(self._replies) == self._awaited:
            self.go_on()


@contextlib.contextmanager
def connected(played: Round, ports: Sequence[int]) -> Iterator[Callable[[], int]]:
    """Connect to the ports in turn, and start the workers. Return a function that plays, and counts the operations."""
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        clients, workers = (
            [_Connection(stack.enter_context(wire_to(port)), each) for each, port in zip(group, cycle(ports))]
            for group in (played.clients, played.workers)
        )
        for connection in clients + workers:
            selector.register(connection.wire.socket, selectors.EVENT_READ, connection)
        for connection in workers:
            connection.go_on()

        def play() -> int:
            deadline = time.monotonic() + ROUND_S_MAX
            for connection in clients:
                connection.go_on()
            while played.undone or not all(connection.has_ended for connection in clients):
                if time.monotonic() > deadline:
                    raise ReplayError(f"a round has taken {ROUND_S_MAX} s, and {len(played.undone)} jobs are not done")
                for key, _ in selector.select(1):
                    key.data.receive()
            return played.operations

        yield play
