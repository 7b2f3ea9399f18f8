"""The state of SYNC: limits the snapshots that a node sends to clients, and decides when to abort one. Pure.

`server.syncs` does the I/O: it lets a child process write the file, as for SAVE, and sends it.

Rule: The file is sent while the reply to SYNC is pending, so no other reply can be written into the middle of it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NamedTuple

from respkv.coordinator.operations import Operations
from respkv.engine.client import Client
from respkv.engine.snapshots import Snapshots
from respkv.errors import ClientError
from respkv.transport.steps import Pause, Result, Steps, Until

SYNCS_MAX: Final = 2
"""Each snapshot takes a process, and the disk space of a backup."""
REFUSAL_DELAY_S: Final = 1.0
"""The delay before a replica's SYNC is refused. Without it, Redis would reconnect in a tight loop and fill its log."""
REFUSAL_LOG_S: Final = 60.0
"""The shortest time between two log lines about refused replicas, which retry every second."""
NO_REPLICAS: Final = (
    "respkv sends no stream of changes, so it can have no replica. SYNC only serves `redis-cli --rdb` of 6.2 or later. "
    "`respkv backup` writes the same file"
)


class Send(NamedTuple):
    """The order to send a snapshot. `on_ended` gets (True, the child's output) or (False, why it failed)."""

    client_id: int
    mark: bytes
    """The marker that ends the file. If it is empty, the file's length is sent first instead."""
    on_ended: Callable[[tuple[bool, str]], None]


class Abort(NamedTuple):
    """End a `Send` early."""

    client_id: int


def head_of(size: int, mark: bytes) -> bytes:
    """Return the line before a file, which tells where it ends."""
    return b"$EOF:%b\r\n" % mark if mark else b"$%d\r\n" % size


class Syncs:
    """The snapshots that one node sends."""

    def __init__(self, operations: Operations, snapshots: Snapshots, *, order: Callable[[Send | Abort], None]) -> None:
        self._operations = operations
        self._turn = operations.coordinator.turn
        self._snapshots = snapshots
        self._order = order
        self._count = 0
        self._refusal_logged_at = -math.inf

    def refuse_replica(self, client: Client) -> ClientError:
        """Return the error for a client that wants the changes after the snapshot."""
        if self._turn.now >= self._refusal_logged_at + REFUSAL_LOG_S:
            self._refusal_logged_at = self._turn.now
            self._turn.events.append(("warning", f"refusing {client.address} as a replica: {NO_REPLICAS}"))
        return ClientError(NO_REPLICAS)

    def refuse_sync(self, client: Client) -> Steps:
        """Reply with the error of `refuse_replica` after a delay, which slows down the replica's retries."""
        yield Pause(self._turn.now + REFUSAL_DELAY_S)
        return self.refuse_replica(client).reply()

    def begin(self, client: Client, mark: bytes) -> Result[bytes]:
        """Start sending a snapshot, or raise ClientError. The result will be empty on success, else an error reply."""
        if self._count >= SYNCS_MAX:
            raise ClientError(f"this node is sending {SYNCS_MAX} snapshots already. Try again later, or another node")
        if obstacle := self._snapshots.obstacle():
            raise ClientError(f"cannot send a snapshot: {obstacle}")
        self._snapshots.check_quorums()
        self._count += 1
        self._turn.events.append(("notice", f"saving the keys of the cluster for {client.address} (SYNC)"))
        ended: Result[tuple[bool, str]] = Result()
        self._order(Send(client.id, mark, ended.set))
        reply: Result[bytes] = Result()
        self._operations.start(self._supervise(client, ended), on_done=reply.set)
        return reply

    def _supervise(self, client: Client, ended: Result[tuple[bool, str]]) -> Steps:
        yield Until(lambda: ended.is_set or bool(self._snapshots.obstacle()), math.inf)
        obstacle = "" if ended.is_set else self._snapshots.obstacle()
        if obstacle:
            self._order(Abort(client.id))
            yield ended
        self._count -= 1
        is_sent, text = ended.value
        if not is_sent:
            self._turn.events.append(("warning", f"the snapshot for {client.address} has failed: {obstacle or text}"))
            return ClientError(f"cannot send a snapshot: {obstacle or text}").reply()
        _, *warnings = text.split("\n")
        self._turn.events.append(("notice", f"the snapshot for {client.address} was sent"))
        self._turn.events += [("warning", each) for each in warnings]
        client.begin_closing()
        return b""
