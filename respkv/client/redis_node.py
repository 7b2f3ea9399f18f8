"""Sends batches of commands to a Redis or a node of respkv, and retries those that a cluster refuses temporarily."""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import compress
from typing import Any, Final

import redis
from redis.exceptions import ClusterDownError, NoPermissionError

from respkv.client.connection import Address, connect, explained, pairs_of

REPLY_TIMEOUT_S: Final = 60.0
COUNT_MAX: Final = 1000
"""The most elements in a piece, and the most keys in a batch."""
REPEATS_MAX: Final = 20
REPEAT_DELAY_MAX_S: Final = 2.0
REPEATED: Final = ("BUSY", "NOQUORUM", "TIMEOUT")
"""What a cluster answers while it is overloaded or nodes are down."""

Command = Sequence[bytes | int]


def batched[T](things: Iterable[T], size_of: Callable[[T], int], bytes_max: int) -> Iterator[list[T]]:
    """Divide keys or elements into batches for one round trip each."""
    batch: list[T] = []
    batch_bytes = 0
    for thing in things:
        batch.append(thing)
        batch_bytes += size_of(thing)
        if batch_bytes > bytes_max or len(batch) >= COUNT_MAX:
            yield batch
            batch, batch_bytes = [], 0
    if batch:
        yield batch


def is_unknown(reply: Any) -> bool:
    """Return whether the server lacks the command."""
    return isinstance(reply, redis.ResponseError) and str(reply).lower().startswith("unknown command")


def _may_repeat(command: Command, reply: Any) -> bool:
    """Return whether a command failed and can be repeated. An RPUSH that has timed out may have taken effect."""
    code = str(reply).partition(" ")[0] if isinstance(reply, redis.ResponseError) else ""
    return isinstance(reply, ClusterDownError) or (
        code in REPEATED and not (code == "TIMEOUT" and command[0] == b"RPUSH")
    )


class RedisNode:
    """A server from which keys are read, or to which they are written."""

    called = "the cluster"
    """What messages call the server when it is written to."""

    def __init__(self, address: Address, *, is_asking: bool = False) -> None:
        """With `is_asking`, a node of a Redis Cluster also answers for the slots that are moving to it."""
        self.address = address
        self.client = connect(address, timeout_s=REPLY_TIMEOUT_S)
        # A traceback can keep the node in a cycle. The collector might then find its socket before it is closed.
        weakref.finalize(self, self.client.connection_pool.disconnect)
        self._is_asking = is_asking
        self._refusal: Exception | None = None
        """The error of the last request, if all its retries failed. The next request is then not retried, or an outage
        would cost half a minute per batch."""

    @property
    def database(self) -> int:
        return int(self.address.options.get("db", 0))

    def in_database(self, number: int) -> RedisNode:
        """Return a client for this server with another database selected."""
        if number == self.database:
            return self
        return RedisNode(replace(self.address, options={**self.address.options, "db": number}))

    def parts(self) -> list[RedisNode]:
        """Return the servers that have the keys and the functions: this one, unless it stands for several masters."""
        return [self]

    def info(self) -> dict[str, str]:
        """Return the fields of INFO: none if the user may not ask."""
        (reply,) = self.ask([b"INFO"])
        return pairs_of(reply) if isinstance(reply, bytes) else {}

    def ask(self, *commands: Command, together: int = 1) -> list[Any]:
        """Run commands in one round trip, and return replies and errors.

        The commands form groups of `together`, and a group is only retried as a whole.
        """
        replies = self._send(commands)
        for repeat in range(0 if self._refusal else REPEATS_MAX):
            runs = {place // together for place, reply in enumerate(replies) if _may_repeat(commands[place], reply)}
            if not runs:
                break
            time.sleep(min(0.05 * 2**repeat, REPEAT_DELAY_MAX_S))
            places = [place for place in range(len(commands)) if place // together in runs]
            for place, reply in zip(places, self._send([commands[place] for place in places]), strict=True):
                replies[place] = reply
        self._refusal = next(compress(replies, map(_may_repeat, commands, replies, strict=False)), None)
        return replies

    def ask_once(self, commands: Sequence[Command]) -> list[Any]:
        """Like `ask`, for a caller that does the retries."""
        return self._send(commands)

    def check_serving(self) -> None:
        """Raise UnreachableError if all retries of the last request failed because of an outage or an overload."""
        self.checked(self._refusal)

    def demand(self, *command: bytes | int) -> Any:
        """Run a command without which the copying cannot go on."""
        return self.checked(self.ask(command)[0])

    def checked(self, reply: Any) -> Any:
        """Return a reply, or raise UnreachableError if it is an error."""
        with explained(self.address):
            if isinstance(reply, Exception):
                raise reply
        return reply

    def _send(self, commands: Sequence[Command]) -> list[Any]:
        with explained(self.address):
            pipeline = self.client.pipeline(transaction=False)
            for command in commands:
                if self._is_asking:
                    pipeline.execute_command(b"ASKING")
                pipeline.execute_command(*command)
            replies: list[Any] = pipeline.execute(raise_on_error=False)
        if replies and commands[-1][0] == b"SELECT" and isinstance(replies[-1], NoPermissionError):
            # The user may not return from another database. A new connection begins in the right one.
            self.client.connection_pool.disconnect()
        return replies[1::2] if self._is_asking else replies
