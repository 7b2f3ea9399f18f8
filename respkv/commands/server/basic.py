"""Commands about the server as a whole, and WAIT with WAITAOF."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from respkv.coordinator.batches import WriteBatch
from respkv.engine.context import Request
from respkv.engine.declare import command, container, keyless_command
from respkv.errors import ClientError
from respkv.leader.keyspace import Keyspace
from respkv.resp.numbers import parse_at_least, parse_integer, parse_milliseconds
from respkv.resp.writer import EMPTY_ARRAY, OK, array, bulk, bulks, integer
from respkv.transport.rpc_methods import NOTHING, RAW, RpcMethod
from respkv.transport.steps import Step, Steps, Until

SYNC: Final = RpcMethod("sync", argument=NOTHING, answer=RAW)
"""A node answers SYNCED once its log is on the disk."""
SYNCED: Final = b"synced"
"""The answer to the RPC `sync`, once everything that a node has logged is on its disk."""

container("MODULE", since="4.0.0")


@keyless_command("TIME", flags="loading stale fast", group="server", since="2.6.0", tips="nondeterministic_output")
def time(db: Keyspace, _: list[bytes]) -> bytes:
    """Returns the server time."""
    seconds, milliseconds = divmod(db.now_ms, 1000)
    return bulks([b"%d" % seconds, b"%d" % (milliseconds * 1000)])


@command("ROLE", flags="noscript loading stale fast", group="server", since="2.8.12", categories="dangerous admin")
def role(_: Request) -> bytes:
    """Returns the replication role. Every node is a master without replicas."""
    return array([bulk(b"master"), integer(0), EMPTY_ARRAY])


def _wait_in_script(_: Keyspace, words: list[bytes]) -> bytes:
    """Reply at once. What a script writes is sent to the replicas when it has ended."""
    parse_integer(words[1])
    parse_milliseconds(words[2])
    return integer(0)


@command(
    "WAIT numreplicas:integer timeout:integer",
    group="generic",
    since="3.0.0",
    categories="connection -keyspace",
    in_script=_wait_in_script,
)
def wait(request: Request) -> Steps:
    """Blocks until further replicas have acknowledged the last write of the connection, or until the timeout."""
    wanted = parse_integer(request.words[1])
    return integer((yield from _wait_for_copies(request, wanted, _parse_deadline(request, request.words[2]))))


@command(
    "WAITAOF numlocal:integer numreplicas:integer timeout:integer",
    flags="noscript",
    group="generic",
    since="7.2.0",
    categories="connection -keyspace",
)
def wait_aof(request: Request) -> Steps:
    """Blocks until the last write of the connection is synced to the disks of enough nodes, or until the timeout.

    The first copy counts as the local one, wherever it is, and the others as those of replicas.
    """
    local, replicas = parse_integer(request.words[1]), parse_at_least(0, request.words[2])
    if not 0 <= local <= 1:
        raise ClientError("value is out of range, value must between 0 and 1")
    copies = 1 + (yield from _wait_for_copies(request, replicas, _parse_deadline(request, request.words[3])))
    # A node that has the write in its log has it on the disk after a sync. Which nodes have it is not known here, so
    # all of them sync.
    answers = yield SYNC.to(sorted(request.context.live.usable()), None)
    synced = max(copies - sum(answer != SYNCED for answer in answers.values()), 0)
    return array([integer(min(synced, 1)), integer(max(synced - 1, 0))])


def _parse_deadline(request: Request, text: bytes) -> float:
    """Return when the wait ends at the latest, in monotonic seconds.

    Replicas that have not acknowledged a write within request-timeout get a hint, so there is nothing to wait for after
    that.
    """
    longest_s = request.context.coordinator.deadlines.request_timeout_s
    return request.context.turn.now + min(parse_milliseconds(text) or longest_s, longest_s)


def _wait_for_copies(request: Request, wanted: int, deadline: float) -> Generator[Step, Any, int]:
    """Wait until `wanted` replicas besides the first one have the last write, or until the deadline.

    Returns how many have it.
    """
    last = request.connection.last
    yield Until(lambda: _count_copies(request, last) >= wanted, deadline)
    return _count_copies(request, last)


def _count_copies(request: Request, last: Any) -> int:
    """Return how many replicas besides the first one are known to have the connection's last write."""
    batches = last if isinstance(last, list) else [last]
    if all(isinstance(batch, WriteBatch) for batch in batches):
        return int(max(min(batch.tally.acks for batch in batches) - 1, 0))
    # Another node has coordinated the write. WAIT begins after all earlier replies, so W replicas have it.
    table, partition = request.context.coordinator.table, request.connection.last_led
    usual = table.quorums_behind(request.prefix) if partition is None else table.quorums(partition)
    return (request.quorum or usual).w - 1


@command("MODULE|LIST", flags="admin noscript", since="4.0.0", tips="nondeterministic_output_order")
def module_list(_: Request) -> bytes:
    """Returns all loaded modules. There are none."""
    return EMPTY_ARRAY


@command("MONITOR", flags="admin noscript loading stale", group="server")
def monitor(request: Request) -> bytes:
    """Listens for all requests received by this node in real-time."""
    if not request.may_wait:
        raise ClientError("MONITOR isn't allowed for DENY BLOCKING client")
    monitors = request.context.monitors
    if request.connection not in monitors:
        monitors.append(request.connection)
    return OK
