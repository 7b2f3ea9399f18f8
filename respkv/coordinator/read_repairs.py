"""Send the newest record to replicas whose answers to a read were stale. Pure.

This is read repair. When the answers to a read differ, the coordinator writes the merged result back, and tracks the
acknowledgements if clients have to wait for them.

Rule 1 (`read-repair blocking`): if the answers differ, clients wait until N - R + 1 primaries have the newest record.
So no later read of R replicas misses it, even if its write reached a minority and timed out. Answers that agree prove
this without a repair, if R is a majority. A smaller R promises nothing.
Rule 2: if that cannot be done in time, clients get -TIMEOUT while the quorum is strict. While it is sloppy, fallbacks
count as well, and clients are answered once nobody is left to wait for, or at the deadline: reads go on although nodes
are away.
Rule 3: a fallback gets no repairs. A copy without a hint would stay there for ever.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from itertools import chain

import msgspec

from respkv.coordinator.batches import NOBODY, ReadBatch, Repair, fail_reader
from respkv.coordinator.deadlines import RequestTimeouts
from respkv.coordinator.fallbacks import TakeIn
from respkv.coordinator.request_stats import RequestStats
from respkv.coordinator.route_table import RouteTable
from respkv.datatypes.collection import merge
from respkv.errors import QuorumTimeoutError
from respkv.ids import NodeId
from respkv.storage.log_format import LOG_WRITES
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.bounds import LONG_BYTES, transfer_s
from respkv.transport.turn import Turn
from respkv.versions.records import identity, is_identity, is_plain

BLOCKING = "blocking"
OFF = "off"
_encode = msgspec.msgpack.Encoder().encode


class ReadRepairs:
    """The repairs that reads have caused."""

    def __init__(
        self,
        *,
        me: NodeId,
        store: Store,
        turn: Turn,
        request_stats: RequestStats,
        deadlines: RequestTimeouts,
        take_in: TakeIn,
        table: RouteTable,
    ) -> None:
        self._me = me
        self._layout = store.layout
        self._turn = turn
        self._request_stats = request_stats
        self._deadlines = deadlines
        self._take_in = take_in
        self.table = table
        self._repairs: dict[int, Repair] = {}
        self.mode = BLOCKING

    def __len__(self) -> int:
        return len(self._repairs)

    def begin(self, batch: ReadBatch) -> int:
        """Repair what the answers to a read show.

        Returns how many clients wait for that. They are no longer in the batch.
        """
        if self.mode == OFF:
            return 0
        stale = {peer: _stale_indices(batch, records) for peer, records in batch.answers}
        repair = self._hold_back(batch, list(map(set, stale.values()))) if self.mode == BLOCKING else None
        for peer, indices in stale.items():
            self._send_lacking(batch, peer, indices, repair)
        if repair is None:
            return 0
        held = len(repair.readers)
        if repair.holders_count + len(repair.sent) < repair.needed:
            self._extend(repair)
        if repair.mine:
            # Clients keep the batch, and with it the repair. It must not keep long values.
            mine, repair.mine = repair.mine, []
            self._repair_own(mine, repair.sequence)
        self._judge(repair)
        return held

    def _hold_back(self, batch: ReadBatch, stale: list[set[int]]) -> Repair | None:
        """Let those clients wait whose newest record is on too few nodes.

        `stale` are the keys that each node lacks, by their indices.
        """
        turn, count = self._turn, batch.route.quorum.n
        quorum = max(min(batch.quorum.r, batch.route.quorum.r), count // 2 + 1)
        # While partitions move, each replica set has to have the record on so many nodes that none of its quorums
        # misses it.
        needed = min(count - quorum + 1 + batch.route.spare, batch.quorum.r)
        lacking = Counter(chain.from_iterable(stale))
        held = [
            index
            for index, newest in enumerate(batch.best)
            if newest and batch.conns[index] is not NOBODY and len(stale) - lacking[index] < needed
        ]
        if not held:
            return None
        slow_at = math.inf
        if self._deadlines.speculative_retry_s:
            slow_at = (
                turn.now
                + self._deadlines.speculative_retry_s
                + transfer_s(sum(len(batch.best[index]) for index in held))
            )
        due = batch.asked_at + self._deadlines.request_timeout_s
        repair = Repair(batch, needed=needed, sequence=turn.next_sequence(), due=due, slow_at=slow_at)
        for index in held:
            repair.readers.append((batch.keys[index], batch.best[index], batch.reply_slots[index], batch.conns[index]))
            batch.reply_slots[index], batch.conns[index] = [None], NOBODY
        repair.indices = frozenset(held)
        repair.holders_count = sum(map(repair.indices.isdisjoint, stale))
        self._repairs[repair.sequence] = batch.repair = repair
        self._request_stats.begin(len(held))
        self._request_stats.statistics.blocking_repairs_total += len(held)
        return repair

    def on_late_answer(self, batch: ReadBatch, peer: NodeId, records: list[bytes]) -> None:
        """A replica answered after the quorum. It may be stale, or have the newest records that clients wait for."""
        if self.mode == OFF:
            return
        repair, indices = batch.repair, _stale_indices(batch, records)
        if repair is not None and peer not in repair.told:
            repair.told.add(peer)
            if repair.indices.isdisjoint(indices) and (peer in batch.route.primary_set or self.table.sloppy):
                self._count(repair)
        else:
            repair = None
        self._send_lacking(batch, peer, indices, repair)

    def _send_lacking(self, batch: ReadBatch, peer: NodeId, indices: list[int], repair: Repair | None) -> None:
        """Send a primary the records that it lacks."""
        if indices and peer in batch.route.primary_set:
            pairs = [word for index in indices for word in (batch.keys[index], batch.best[index])]
            is_awaited = repair is not None and bool(repair.readers) and not repair.indices.isdisjoint(indices)
            self._send(peer, pairs, repair if is_awaited else None)

    def _send(self, peer: NodeId, pairs: list[bytes], repair: Repair | None) -> None:
        """Send [key, record, ...]. With a repair, the acknowledgement counts for the clients that wait."""
        assert repair is None or peer in repair.primary_set, "rule 3: a fallback gets no repairs"
        assert repair is None or peer not in repair.sent, "rule 1 of `tallies`: a node counts once"
        body = _encode(pairs)
        if len(body) > LONG_BYTES and not self._may_send_long(peer, body, is_awaited=repair is not None):
            return
        self._request_stats.statistics.read_repairs_total += len(pairs) >> 1
        sequence = 0
        if repair is not None:
            sequence = repair.sequence
            repair.told.add(peer)
            repair.sent.append(peer)
        if peer != self._me:
            self._turn.post(peer, frames.REPAIR, sequence, body)
        elif repair is None:
            self._repair_own(pairs, sequence)
        else:
            # This node's own acknowledgement may end the repair at once, so `begin` asks the others first.
            repair.mine = pairs

    def _may_send_long(self, peer: NodeId, body: bytes, *, is_awaited: bool) -> bool:
        """Return whether to send a long repair.

        If nobody waits for it and the queue to the replica is long, it may be in there already.
        """
        return peer == self._me or ((is_awaited or peer not in self._turn.backlog) and self._turn.fits(peer, body))

    def _repair_own(self, pairs: list[bytes], sequence: int) -> None:
        """Merge records that this node lacks itself. Their keys may have left memory since they were read."""
        self._take_in(pairs, (LOG_WRITES, _encode(pairs)), lambda: self.on_ack(self._me, (sequence,)))

    # --- Clients that wait.

    def on_ack(self, peer: NodeId, sequences: Iterable[int]) -> None:
        for sequence in sequences:
            repair = self._repairs.get(sequence)
            if repair is not None and peer in repair.sent:
                repair.sent.remove(peer)
                self._count(repair)

    def _count(self, repair: Repair) -> None:
        """One more node has everything that the clients wait for."""
        repair.holders_count += 1
        self._judge(repair)

    def _judge(self, repair: Repair) -> None:
        """Answer the clients once enough nodes have the newest records, or if nobody is left to wait for."""
        if repair.readers and (repair.holders_count >= repair.needed or not repair.sent):
            self._end(repair)

    def _end(self, repair: Repair) -> None:
        """Answer the clients.

        If the newest records are on too few nodes, they get an error while the quorum is strict.
        """
        self._repairs.pop(repair.sequence, None)
        request_stats = self._request_stats
        waiting, repair.readers = repair.readers, []
        readers = [(key, reply_slot, conn) for key, _, reply_slot, conn in waiting]
        request_stats.end(len(readers))
        if repair.holders_count < repair.needed and not self.table.sloppy:
            request_stats.statistics.blocking_repair_timeouts_total += len(readers)
            error = QuorumTimeoutError(
                f"the newest version must be on {repair.needed} replicas, "
                f"but only {repair.holders_count} stored it in time"
            )
            request_stats.report_reads(repair.asked_at, readers, error.reply())
            for _, reply_slot, conn in readers:
                fail_reader(reply_slot, conn, error)
            return
        if request_stats.end_reads(repair.asked_at, len(readers)):
            request_stats.report_reads(repair.asked_at, readers)
        for key, record, reply_slot, conn in waiting:
            if reply_slot.__class__ is int:
                request_stats.end_other_reads(repair.asked_at, 1)
                conn.receive(reply_slot, record)
            else:
                request_stats.answer(key, record, reply_slot, conn)
                conn.drain()

    def _extend(self, repair: Repair) -> None:
        """Send the newest records to as many further primaries as needed, first to those that were not asked yet."""
        if not repair.readers:
            return
        route = self.table.routes[self._layout.partition(repair.readers[0][0])]
        further = [peer for peer in route.read_peers if peer in repair.primary_set and peer not in repair.told]
        further.sort(key=lambda peer: peer in repair.asked)
        lacking = repair.needed - repair.holders_count - len(repair.sent)
        pairs = [word for key, record, _, _ in repair.readers for word in (key, record)]
        for peer in further[: max(lacking, 1)]:
            self._send(peer, pairs, repair)

    # --- Nodes that do not answer.

    def on_refused(self, peer: NodeId, sequence: int) -> None:
        repair = self._repairs.get(sequence)
        if repair is not None and peer in repair.sent:
            self._lose(repair, peer)

    def on_peer_closed(self, peer: NodeId) -> None:
        for repair in [repair for repair in self._repairs.values() if peer in repair.sent]:
            self._lose(repair, peer)

    def _lose(self, repair: Repair, peer: NodeId) -> None:
        repair.sent.remove(peer)
        self._extend(repair)
        self._judge(repair)

    def next_due(self) -> float:
        return min((min(repair.due, repair.slow_at) for repair in self._repairs.values()), default=math.inf)

    def expire(self) -> None:
        """Send slow repairs to one more primary, and give up late ones."""
        now = self._turn.now
        for repair in list(self._repairs.values()):
            if repair.slow_at <= now:
                repair.slow_at = math.inf
                for peer in repair.sent:
                    if peer != self._me:
                        self._deadlines.on_late(peer)
                if self._deadlines.speculation_allowed:
                    self._extend(repair)
            if repair.due <= now:
                self._end(repair)


def _lacks(newest: bytes, held: bytes) -> bool:
    """Return whether a replica that holds one record of a key lacks something of another.

    Reads get no whole collections to compare.
    """
    if newest == held or is_identity(newest):
        return False
    merged = merge(newest, held)
    return merged != held and (is_plain(merged) or identity(merged) != identity(held))


def _stale_indices(batch: ReadBatch, records: list[bytes]) -> list[int]:
    """Return the keys of which a replica lacks something. Its answer may be late, and newer than the others."""
    return [index for index, (newest, held) in enumerate(zip(batch.best, records, strict=True)) if _lacks(newest, held)]
