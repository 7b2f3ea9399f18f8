"""The steps of an operation that needs several rounds, and the RPCs between nodes. Pure.

An operation is a generator that yields steps. `coordinator.operations` carries them out and sends back their results:

    record, = yield Read([key])
    yield Write([(key, record)])
    answers = yield KEY.to(nodes, b"k")            # An Rpc: {node: answer, or None if it did not answer in time}
    reply, = yield Lead([[b"INCR", key]])
    yield Until(condition, deadline)               # True, or False if the deadline came first
    yield result                                   # A Result: True once a callback has set it, False on a timeout
    yield Pause(until)                             # None, at this time, or in the next turn if it has come
    yield Rest(until)                              # None, in a turn in which nothing arrives
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from respkv.ids import NodeId


@dataclass(slots=True)
class Read:
    """Read keys at the request's read quorum. Result: their records in order, b"" for a key that does not exist."""

    keys: Sequence[bytes]
    keep: Callable[[bytes], bytes] | None = None
    """Returns what to keep of each record when it arrives. If it raises a ClientError, the step fails, and later
    records are dropped."""


@dataclass(slots=True)
class Write:
    """Write records at the request's write quorum. Result: None."""

    pairs: list[tuple[bytes, bytes]]


@dataclass(slots=True)
class Rpc:
    """Call other nodes, or this one. Result: {node: answer}. The answer is None if it did not come in time.

    `RpcMethod.to` makes this step. `RpcMethod.ask` also sorts its result into typed answers and failures.
    """

    nodes: Sequence[NodeId]
    name: str
    argument: bytes | Mapping[NodeId, bytes] = b""
    """One argument for all nodes, or one for each node."""
    timeout_s: float | None = None
    decode: Callable[[bytes], Any] = bytes
    """Decodes an answer, or raises PeerProtocolError. Errors (b"-...") are not decoded."""


@dataclass(slots=True)
class Lead:
    """Run commands, each on the leader of its keys, which are in one partition.

    Result: their replies, which may be errors.
    """

    commands: list[list[bytes]]
    resp: int = 2
    """The version of the protocol for the replies."""
    keep: Callable[[bytes], bytes] | None = None
    """As in `Read`, for each reply."""


@dataclass(slots=True)
class Until:
    """Wait for a condition, which is checked every few milliseconds.

    Result: False if the deadline (monotonic seconds) came first.
    """

    condition: Callable[[], bool]
    deadline: float


@dataclass(slots=True)
class Pause:
    """Wait until a time (monotonic seconds), at least until the next turn. Result: None."""

    until: float


@dataclass(slots=True)
class Rest:
    """Wait until a time (monotonic seconds) and then a little longer for an idle turn. Result: None.

    Background work does this between its steps, to leave the node to its clients.
    """

    until: float


class Result[T]:
    """Wait for a value that a callback delivers. The operation goes on as soon as the value is set.

        rows: Result[Rows] = Result(timeout_s=5.0)
        leaves.read(partition, rows.set)
        if not (yield rows):
            raise ExchangeFailedError("the disk is too slow")
        use(rows.value)

    The timeout begins with the yield. A value that comes later is kept, but nothing happens.
    """

    __slots__ = ("_delivered", "is_set", "resume", "timeout_s")

    def __init__(self, *, timeout_s: float = math.inf) -> None:
        self._delivered: tuple[T, ...] = ()
        self.timeout_s = timeout_s
        self.is_set = False
        self.resume: Callable[[], None] | None = None
        """Set by the operation that waits."""

    @property
    def value(self) -> T:
        assert self.is_set, "the result has not been delivered"
        return self._delivered[0]

    def set(self, value: T) -> None:
        """Deliver the value, once."""
        self._delivered = (value,)
        self.is_set = True
        if self.resume is not None:
            self.resume()


Step = Read | Write | Rpc | Lead | Until | Pause | Rest | Result[Any]


Steps = Generator[Step, Any, bytes]


class RpcRequest:
    """An RPC from another node. `answer` sends the result."""

    __slots__ = ("answer", "argument", "came_at", "name", "sent_after", "sequence", "source")

    def __init__(
        self,
        source: NodeId,
        name: str,
        argument: bytes,
        answer: Callable[[bytes], None],
        *,
        came_at: float,
        sequence: int = 0,
    ) -> None:
        """`source` may be this node itself. `sequence` is the number that the calling node gave to the RPC."""
        self.source = source
        self.name = name
        self.argument = argument
        self.answer = answer
        self.came_at = came_at
        self.sequence = sequence
        self.sent_after = -math.inf
        """The earliest time at which it can have been sent, by this node's clock."""
