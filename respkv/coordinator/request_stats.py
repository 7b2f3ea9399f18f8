"""Account for the requests of clients: how many wait, how long they took, which were slow or failed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from respkv.coordinator.batches import NOBODY, ReplyQueue, ReplySlot, WriteBatch
from respkv.databases import scope_of
from respkv.errors import WrongTypeError
from respkv.ids import NodeId
from respkv.metrics import KeyStatistics, LatencyHistogram
from respkv.resp.writer import NULL_2, bulk_from
from respkv.transport.turn import Turn
from respkv.versions.records import (
    EXPIRING_HEADER_BYTES,
    FORM_AT,
    HEADER_BYTES,
    STRING,
    VALUE,
    is_collection,
    is_collection_of,
    is_plain,
    is_visible,
    value_of,
    visible_part,
)

NEVER_SLOW: Final = 1 << 62
ENDED_SHOWN_MAX: Final = 8
"""Of the commands that were slow or failed together, at most this many are reported with their words."""


@dataclass(slots=True)
class CoordinatorStatistics:
    """Counters since the start of the process."""

    reads_total: int = 0
    reads_refused_total: int = 0
    read_timeouts_total: int = 0
    """Refusals and timeouts count the replies to clients (`node.clients.command_stats`), so upkeep has none."""
    read_repairs_total: int = 0
    blocking_repairs_total: int = 0
    blocking_repair_timeouts_total: int = 0
    speculative_reads_total: int = 0
    copy_reads_total: int = 0
    copy_reads_passed_on_total: int = 0
    version_checks_total: int = 0
    keys: KeyStatistics = field(default_factory=KeyStatistics)
    writes_total: int = 0
    writes_refused_total: int = 0
    write_refusals: dict[str, int] = field(default_factory=dict)
    """For each of `errors.WRITE_REFUSALS` that has occurred, how many writes got that error."""
    write_timeouts_total: int = 0
    resends_total: int = 0
    speculative_writes_total: int = 0
    copied_bytes_total: int = 0
    """Keys and records that this node got because partitions moved to it, or because it was rebuilt."""
    read_latencies: LatencyHistogram = field(default_factory=LatencyHistogram)
    write_latencies: LatencyHistogram = field(default_factory=LatencyHistogram)
    """From sending a batch to its quorum, counted once for each of its keys."""
    other_reads: LatencyHistogram = field(default_factory=LatencyHistogram)
    other_writes: LatencyHistogram = field(default_factory=LatencyHistogram)
    """The parts of these two that are not plain GETs and SETs."""
    replica_reads: LatencyHistogram = field(default_factory=LatencyHistogram)
    replica_writes: LatencyHistogram = field(default_factory=LatencyHistogram)
    """From sending a batch to the answer of each other replica, also of those that the quorum did not need."""
    network: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Round trips of packets to other nodes, without the time that the nodes take."""


@dataclass(slots=True)
class Ended:
    """Plain GETs or SETs that failed, or were slow, together."""

    name: str
    lines: list[tuple[ReplyQueue | None, list[bytes]]]
    """Some of the commands, each with its connection if that is known."""
    count: int
    microseconds: int
    error: bytes
    """Empty if they succeeded."""


class RequestStats:
    """What the clients of this node wait for and have waited for."""

    def __init__(
        self,
        turn: Turn,
        *,
        lead: Callable[..., None],
        on_ended: Callable[[Ended], None],
        on_refused_get: Callable[[bytes], None],
        check_string_fits: Callable[[bytes], None],
    ) -> None:
        """`upcalls` explains the functions."""
        self._turn = turn
        self.statistics = CoordinatorStatistics()
        self.waiting_count = 0
        """Keys whose reads and writes wait for their quorum."""
        self.long_bytes = 0
        """Bytes of the long values that clients wait for, or were sent in this turn, as far as their lengths are
        known."""
        self.last_answered: dict[NodeId, float] = {}
        """For each peer, when this node made the last request that it has answered. Its next frames were sent after
        that time."""
        self.slow_us = NEVER_SLOW
        """Commands that take this long are reported."""
        self.lead = lead
        self.on_ended = on_ended
        self.on_refused_get = on_refused_get
        self.check_string_fits = check_string_fits

    def answer(self, key: bytes, record: bytes, reply_slot: ReplySlot, conn: ReplyQueue) -> None:
        """Answer a plain GET. Only the leader of a key knows the value of a string that is a collection."""
        if is_collection_of(record, STRING) and is_visible(record, self._turn.wall_ms):
            self.ask_leader(key, record, reply_slot, conn)
        else:
            reply_slot[0] = self.reply(record, conn)

    def ask_leader(self, key: bytes, record: bytes, reply_slot: ReplySlot, conn: ReplyQueue) -> None:
        """Let the leader answer a plain GET. If it fails to, the quorum's record does, unless that is a collection."""
        asked_at = self._turn.now

        def on_reply(reply: bytes) -> None:
            if reply.startswith(b"-") and not is_collection(record):
                reply = self.reply(record, conn)
            elif reply.startswith(b"-"):
                self.report_reads(asked_at, [(key, reply_slot, conn)], reply)
            reply_slot[0] = conn.nil if reply == NULL_2 else reply
            conn.drain()

        self.lead([b"GET", key], None, on_reply, 2, follows=conn.has_ordered_gets() and bool(scope_of(key)))

    def reply(self, record: bytes, conn: ReplyQueue) -> bytes:
        """Return the reply to a plain GET, and count a hit or a miss."""
        if is_collection(record) and is_visible(record, self._turn.wall_ms):
            error = WrongTypeError().reply()
            if conn is not NOBODY:
                self.statistics.keys.hits_total += 1
                self.on_refused_get(error)
            return error
        shown = record if is_plain(record) else visible_part(record, self._turn.wall_ms)
        if is_visible(shown, self._turn.wall_ms):
            self.statistics.keys.hits_total += conn is not NOBODY
            return bulk_from(shown, HEADER_BYTES if shown[FORM_AT] == VALUE else EXPIRING_HEADER_BYTES)
        self.statistics.keys.misses_total += conn is not NOBODY
        return conn.nil

    def begin(self, count: int) -> None:
        self.waiting_count += count

    def end(self, count: int) -> None:
        self.waiting_count -= count

    def end_replica_read(self, peer: NodeId, asked_at: float) -> None:
        self.last_answered[peer] = asked_at
        self.statistics.replica_reads.record(int((self._turn.now - asked_at) * 1_000_000))

    def end_replica_write(self, peer: NodeId, asked_at: float) -> None:
        self.last_answered[peer] = asked_at
        self.statistics.replica_writes.record(int((self._turn.now - asked_at) * 1_000_000))

    def end_reads(self, asked_at: float, count: int) -> bool:
        """Record the latency of successful reads. Returns whether they were slow, and have to be reported."""
        microseconds = int((self._turn.now - asked_at) * 1_000_000)
        self.statistics.read_latencies.record(microseconds, count)
        return microseconds >= self.slow_us

    def end_other_reads(self, asked_at: float, count: int) -> None:
        """Note that some of the reads of `end_reads` were not plain GETs."""
        self.statistics.other_reads.record(int((self._turn.now - asked_at) * 1_000_000), count)

    def report_reads(self, asked_at: float, readers: Iterable[tuple[bytes, Any, Any]], error: bytes = b"") -> None:
        """Report the plain GETs among readers that were slow or failed. Each is (key, reply slot, connection)."""
        gets: list[tuple[ReplyQueue | None, list[bytes]]] = [
            (conn, [b"GET", key])
            for key, reply_slot, conn in readers
            if reply_slot.__class__ is not int and conn is not NOBODY
        ]
        if gets or error:
            microseconds = int((self._turn.now - asked_at) * 1_000_000)
            self.on_ended(Ended("GET", gets, count=len(gets), microseconds=microseconds, error=error))

    def end_writes(self, batch: WriteBatch) -> None:
        microseconds = int((self._turn.now - batch.asked_at) * 1_000_000)
        self.statistics.write_latencies.record(microseconds, batch.count)
        if not batch.conns and not batch.instant:
            self.statistics.other_writes.record(microseconds, batch.count)
        elif batch.operation_places:
            self.statistics.other_writes.record(microseconds, sum([len(each) for each in batch.operation_places]))
        if microseconds >= self.slow_us:
            self.report_writes(batch)

    def report_writes(self, batch: WriteBatch, error: bytes = b"") -> None:
        """Report the plain SETs of a batch, which were slow or failed.

        With several connections it is not known which SET is whose.
        """
        items, conns = batch.items, batch.conns
        places = sorted(set(range(0, len(items), 2)).difference(*batch.operation_places)) if conns else []
        if places or error:
            conn = conns[0] if conns and all(other is conns[0] for other in conns) else None
            wall_ms = self._turn.wall_ms
            lines = [
                (conn, [b"SET", items[place], value_of(items[place + 1], wall_ms) or b""])
                for place in places[:ENDED_SHOWN_MAX]
            ]
            microseconds = int((self._turn.now - batch.asked_at) * 1_000_000)
            self.on_ended(Ended("SET", lines, count=len(places), microseconds=microseconds, error=error))
