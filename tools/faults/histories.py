"""Clients that record every command and reply for the linearizability checker. They never repeat a command."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import redis

from respkv.simulation.linearizable.linearizability import UNKNOWN, Operation
from tools.cluster.wire import Wire, Word, is_error, packed, wire_to
from tools.faults.systems import REPLY_S, System

TAG_START = "{history"
TAG = TAG_START + "}"
"""The keys of a workload have one hash tag, so that one master of a Redis Cluster has them. This is the first tag."""
RECONNECT_S = 2.0
"""A client returns to its own machine so often, and asks it again where the keys are."""
REDIRECTS = ("MOVED", "ASK", "UNBLOCKED")
"""Errors of Redis that mean that nothing was done, and that another server has the keys."""


class FailedError(Exception):
    """A command got an error or no reply."""


def _encoded(words: Sequence[Word]) -> list[bytes]:
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


class Recorder(redis.Redis):
    """A client of redis-py with one connection. It returns the plain replies of RESP2, and raises FailedError."""

    def __init__(self, system: System, *, name: str, home: int) -> None:
        """`home` is the index of the machine that it asks first."""
        super().__init__()
        self.name = name
        self.operations: list[Operation] = []
        self._system = system
        self._home = home
        self._failures = 0
        self._wire: Wire | None = None
        self._connections = 0
        self._return_at = 0.0

    def return_home(self) -> None:
        """Close the connection from time to time. Call this outside of transactions."""
        if time.monotonic() >= self._return_at:
            self.hang_up()
            self._failures, self._return_at = 0, time.monotonic() + RECONNECT_S

    def hang_up(self) -> None:
        if self._wire is not None:
            self._wire.socket.close()
            self._wire = None

    def _give_up(self, reason: object) -> FailedError:
        """Let the next command ask another machine."""
        self.hang_up()
        self._failures, self._return_at = self._failures + 1, time.monotonic() + RECONNECT_S
        return FailedError(reason)

    def _connected(self) -> Wire:
        if self._wire is None:
            self._connections += 1
            try:
                host, port = self._system.server_of(TAG, asking=self._home + self._failures)
                self._wire = wire_to(port, host=host, timeout_s=REPLY_S)
                if not self._system.greet(self._wire):
                    raise self._give_up("the server does not have the keys")
            except OSError as error:
                raise self._give_up(error) from None
        return self._wire

    def execute_command(self, *words: Any, **_: Any) -> Any:
        if words[0] == "SCRIPT LOAD":
            return self._exchange([("SCRIPT", "LOAD", *words[1:])], None)
        return self._exchange([words], Operation(client="", words=_encoded(words), invoked_s=0.0))

    def transact(self, *commands: Sequence[Word]) -> Any:
        """Run commands between MULTI and EXEC."""
        operation = Operation(client="", transaction=[_encoded(words) for words in commands], invoked_s=0.0)
        return self._exchange([("MULTI",), *commands, ("EXEC",)], operation)

    def send_together(self, commands: Sequence[Sequence[Word]]) -> None:
        """Send commands as a pipeline, and record each as an operation."""
        wire, invoked_s = self._connected(), time.monotonic()
        client = f"{self.name}.{self._connections}"
        operations = [Operation(client=client, words=_encoded(words), invoked_s=invoked_s) for words in commands]
        with contextlib.suppress(OSError):
            wire.send(b"".join(packed(*words) for words in commands))
            for index, operation in enumerate(operations):
                reply = wire.reply()
                operations[index] = replace(operation, replied_s=time.monotonic(), reply=reply)
        self.operations += [each for each in operations if not any(is_error(each.reply, word) for word in REDIRECTS)]
        if not all(map(has_succeeded, operations)):
            raise self._give_up("a command of a pipeline has failed")

    def _exchange(self, commands: Sequence[Sequence[Word]], operation: Operation | None) -> Any:
        """Send commands in one packet, and record the operation with the last reply."""
        wire, invoked_s = self._connected(), time.monotonic()
        try:
            wire.send(b"".join(packed(*words) for words in commands))
            *_, reply = [wire.reply() for _ in commands]
        except OSError:
            reply = UNKNOWN
        if any(is_error(reply, word) for word in REDIRECTS):
            raise self._give_up(reply)
        if operation is not None:
            operation = replace(operation, client=f"{self.name}.{self._connections}", invoked_s=invoked_s)
            is_answered = reply is not UNKNOWN
            self.operations.append(
                replace(operation, replied_s=time.monotonic(), reply=reply) if is_answered else operation
            )
        if reply is UNKNOWN or is_error(reply, "READONLY"):
            raise self._give_up("no reply from a master")
        if is_error(reply, "NOSCRIPT"):
            raise redis.exceptions.NoScriptError
        if is_error(reply):
            # The connection may still watch keys.
            self.hang_up()
            raise FailedError(reply)
        return reply


def has_succeeded(operation: Operation) -> bool:
    return operation.reply is not UNKNOWN and not isinstance(operation.reply, Exception)
