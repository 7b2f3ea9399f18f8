"""A client that records a history through redis-py's `RedisCluster`, as an application of a sharded database would.

Each call of the library is one operation. So if it repeated a command that had taken effect, the checker would notice.

The client uses `shard-port` without retries, and follows MOVED. Every two seconds it starts anew with the slot map of
its own node, so both sides of a network partition have clients. The workloads run on three hash tags whose shards have
different leaders, and the fault hits the leader of the first tag.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import hiredis
import redis
from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.exceptions import AskError, NoScriptError, RedisClusterException, WatchError
from redis.retry import Retry

from respkv.simulation.linearizable.linearizability import UNKNOWN, Operation
from tools.cluster.wire import Word
from tools.faults.histories import TAG_START, FailedError, Recorder
from tools.faults.systems import REPLY_S, System

FAILURES = (redis.RedisError, RedisClusterException, OSError)
_THREAD = threading.local()


class _Connection(redis.Connection):
    """Notes whether its thread has sent a key. Without that, each refused connection would be of unknown fate."""

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:  # noqa: FBT001, FBT002
        if any(TAG_START.encode() in bytes(piece) for piece in command):
            _THREAD.has_sent = True
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]


def _plain(result: object) -> object:
    """Return the reply of RESP2 from which redis-py has made a result."""
    return b"OK" if result is True else list(result) if isinstance(result, tuple) else result


def _error_reply(error: BaseException) -> object:
    """Return the error that the server has replied with, or UNKNOWN."""
    code = getattr(error, "status_code", None)
    return hiredis.ReplyError(f"{code} {str(error).removeprefix(code).lstrip()}") if code else UNKNOWN


class ClusterRecorder(Recorder):
    """The library follows MOVED, and reads the map of slots again after a failure.

    From time to time a new client takes the map of the recorder's own machine, so both sides of a cut have clients.
    """

    def __init__(self, system: System, *, name: str, home: int) -> None:
        super().__init__(system, name=name, home=home)
        self._cluster: Any = None
        self._watching: Any = None
        """The pipeline of a transaction, from its WATCH on."""

    def hang_up(self) -> None:
        self._watching = None
        if self._cluster is not None:
            self._cluster.close()
            self._cluster = None

    def _client(self) -> Any:
        if self._cluster is None:
            self._connections += 1
            host, port = self._system.server_of(TAG_START, asking=self._home + self._failures)
            try:
                self._cluster = RedisCluster.from_url(
                    f"redis://{host}:{port}",
                    retry=Retry(NoBackoff(), 0),
                    socket_timeout=REPLY_S,
                    protocol=2,
                    connection_class=_Connection,
                )
            except FAILURES as error:
                raise self._give_up(error) from None
        return self._cluster

    def send_together(self, commands: Sequence[Sequence[Word]]) -> None:
        """Each call of the library is one operation, so this client sends the commands one by one."""
        for words in commands:
            self.execute_command(*words)

    def _exchange(self, commands: Sequence[Sequence[Word]], operation: Operation | None) -> Any:
        client, (words, *_) = self._client(), commands
        if operation is None:
            try:
                return client.script_load(words[-1])
            except FAILURES as error:
                raise FailedError(error) from None
        if words[0] == "WATCH":
            self._watching = client.pipeline(transaction=True)
        if operation.transaction:
            return self._record(operation, partial(self._transact, commands[1:-1]))
        return self._record(
            operation, partial((client if self._watching is None else self._watching).execute_command, *words)
        )

    def _transact(self, commands: Sequence[Sequence[Word]]) -> Any:
        pipeline, self._watching = self._watching, None
        pipeline.multi()
        for words in commands:
            pipeline.execute_command(*words)
        try:
            return pipeline.execute(raise_on_error=False)
        except WatchError as error:
            if error.__cause__ is not None:
                raise
            return None

    def _record(self, operation: Operation, call: Callable[[], object]) -> Any:
        operation = replace(operation, client=f"{self.name}.{self._connections}", invoked_s=time.monotonic())
        _THREAD.has_sent = False
        try:
            reply = _plain(call())
        except FAILURES as error:
            cause = (error.__cause__ or error) if isinstance(error, WatchError) else error
            if _THREAD.has_sent and not isinstance(cause, AskError):
                reply = _error_reply(cause)
                answered = replace(operation, replied_s=time.monotonic(), reply=reply)
                self.operations.append(operation if reply is UNKNOWN else answered)
            if isinstance(error, NoScriptError):
                raise
            self._connections += 1
            if self._watching is not None or operation.transaction:
                # A connection of the pool may still watch keys.
                self.hang_up()
            raise FailedError(error) from None
        self.operations.append(replace(operation, replied_s=time.monotonic(), reply=reply))
        return reply
