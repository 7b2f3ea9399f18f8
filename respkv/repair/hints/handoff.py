"""Deliver hints to the nodes that they are for (Dynamo section 4.6). Pure.

A *hint* records that a replica, its *owner*, has missed a write of a key. This file sends the current records of the
hinted keys to each owner in batches. A batch goes through `_prepare` (load its records), `_send`, `on_ack` (load them
again) and `_drop_delivered`.

Rule 1: a hint is dropped when its owner has acknowledged the hinted record, or a newer one. Later writes do not matter:
the owner received them itself, or their coordinator has added a new hint.
Rule 2: an owner gets one batch at a time, and a growing pause after each timeout. Otherwise links and queues would fill
up just when a node returns (the hint storms of Scylla). No batch times out while the link has much to send. A late
acknowledgement still counts. The pause does not grow after a refusal, and ends when the owner returns.
Rule 3: between two batches delivery pauses as long as any background work does after that many bytes (see `pace`).
Rule 4: hints for another region go to the node that leads their key there at present, and are replicated there like
other cross-region writes.
Rule 5: a large collection is delivered by `collection_sync`. At most `SYNCS_MAX` syncs run for one owner, because each
keeps a copy open.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

import msgspec

from respkv.background.local_node import delete_copies, is_sendable
from respkv.background.pace import PeerBackoffs
from respkv.coordinator.comparisons import travels_in_pieces
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.storage.hints import HintBook
from respkv.storage.load_queue import LoadQueue
from respkv.storage.log_format import LOG_HINTS, LOG_HINTS_DROPPED
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.bounds import transfer_s
from respkv.transport.turn import Turn
from respkv.versions.records import identity

BATCH_KEYS_MAX = 500
BATCH_KEYS_FIRST = 32
"""The first batch is small, because the size of records that are on disk is not known before they are loaded."""
BATCH_BYTES_MAX = 256 * 1024
SYNCS_MAX = 32
RECORD_BYTES_MIN = 200
"""For throttling, a record counts as at least this long. All nodes deliver at once, and the owner has to load each
key."""
ANSWER_S = 2.0
"""The timeout of a batch, in addition to the time that a long record takes (`transfer_s`)."""
REST_AFTER_FAILURE_S = 1.0
WAY_BACK_S = 1.0
"""After a network partition, the link from a node in another region can open this much later than the link to it. Until
then its answers are lost."""
UNANSWERED_MAX = 16
"""How many batches are remembered for late acknowledgements."""
REST_BEFORE_UNSENDABLE_S = 30.0
"""The pause if all remaining records are too long for a frame. They stay so until a client overwrites them or resolves
their siblings."""
_encode = msgspec.msgpack.Encoder().encode


@dataclass(slots=True)
class _Batch:
    """Records that an owner was sent and has not acknowledged yet."""

    delivery: int
    """See `HintBook.begin_delivery`."""
    identities: dict[bytes, bytes]
    """The version that was sent, by key."""
    may_be_outdated: bool = False
    """Whether the store may have had newer versions when the delivery began."""


class _Flow:
    """The state of the delivery to one owner."""

    def __init__(self, turn: Turn) -> None:
        self.backoff = PeerBackoffs(turn, ANSWER_S)
        self.keys_max = BATCH_KEYS_FIRST
        self.wake_at = turn.now
        """When the next batch or the timeout is due. Infinite while records are loaded."""
        self.awaited: int | None = None
        """The sequence number of the batch that the owner has to acknowledge next."""
        self.sent: dict[int, _Batch] = {}
        """The batches without an acknowledgement, by sequence number. Some of them have timed out."""
        self.sent_at = 0.0
        self.sent_bytes = 0
        self.unsendable_count = 0
        """How many records were too long since the last batch was sent."""
        self.syncs_count = 0
        self.waits_for_syncs = False
        """Whether the last batch had only large collections. If so, the end of their syncs shortens the pause."""

    def timeout_s(self) -> float:
        return self.backoff.next_s + transfer_s(self.sent_bytes) * self.backoff.factor


class Handoff:
    """Delivers the hints that this node holds."""

    def __init__(
        self,
        *,
        me: NodeId,
        turn: Turn,
        store: Store,
        hints: HintBook,
        load_queue: LoadQueue,
        replicas: Callable[[int], Sequence[NodeId]],
        pause_s: Callable[[int, float], float],
        sync_collection: Callable[[NodeId, bytes, Callable[[bool], None]], None],
        rows_max: Callable[[], int] = lambda: BATCH_KEYS_MAX,
    ) -> None:
        """Set up delivery. `replicas` returns the replicas of a partition.

        `pause_s` returns how long to pause, given the bytes that were sent and the time of sending. `sync_collection`
        sends a node what it lacks of a large collection, and reports whether that succeeded. `rows_max` returns how
        many records a node of this region can take at once without delaying its clients.
        """
        self._me = me
        self._pause_s = pause_s
        self._rows_max = rows_max
        self._turn = turn
        self._store = store
        self._hints = hints
        self._load_queue = load_queue
        self._replicas = replicas
        self._sync_collection = sync_collection
        self._flows: dict[NodeId, _Flow] = {}
        self.usable: frozenset[NodeId] = frozenset()
        self.set_aside: frozenset[NodeId] = frozenset()
        """Owners that are down, and will be rebuilt or have left the ring. Their hints go to the current replicas."""
        self.batches_total = 0
        self._near: frozenset[NodeId] = frozenset()
        self._far_members: Mapping[NodeId, str] = {}
        self._far_leaders: Sequence[tuple[NodeId, ...]] = ()

    def use_members(self, *, usable: frozenset[NodeId], set_aside: frozenset[NodeId]) -> None:
        """Follow a change of the members. The hints of nodes that are `set_aside` go to the present replicas."""
        for owner in usable - self.usable:
            flow = self._flows.get(owner)
            if flow is not None and flow.backoff.factor > 1 and flow.wake_at < math.inf:
                flow.backoff.reset()
                flow.wake_at = min(flow.wake_at, self._turn.now + WAY_BACK_S)
        self.usable = usable
        self.set_aside = set_aside

    def use_regions(self, table: RouteTable) -> None:
        self._near, self._far_members, self._far_leaders = table.near, table.far_members, table.far_leaders

    def tick(self) -> None:
        if not self._hints.rows:
            self._flows.clear()
            return
        now = self._turn.now
        for owner in self._owners():
            flow = self._flow(owner)
            if now < flow.wake_at:
                continue
            if owner in self._turn.backlog:
                # The link is still busy, perhaps with these very records.
                flow.wake_at = now + (REST_AFTER_FAILURE_S if flow.awaited is None else flow.timeout_s())
            elif flow.awaited is not None:
                self._pause(flow)
            else:
                self._prepare(owner, flow)

    def next_due(self) -> float:
        if not self._hints.rows:
            return math.inf
        return min((self._flow(owner).wake_at for owner in self._owners()), default=math.inf)

    def _owners(self) -> list[NodeId]:
        """Return the nodes for which hints can be delivered now, or reassigned to other replicas."""
        far = self._far_members
        live = {far[node] for node in self.usable if node in far} if far else set()
        return [
            owner
            for owner in self._hints.rows
            if owner in self.usable or owner in self.set_aside or far.get(owner) in live
        ]

    def _flow(self, owner: NodeId) -> _Flow:
        flow = self._flows.get(owner)
        if flow is None:
            flow = self._flows[owner] = _Flow(self._turn)
        return flow

    def _is_replica(self, node: NodeId, key: bytes) -> bool:
        return node in self._replicas(self._store.partition(key))

    def _heirs(self, owner: NodeId, key: bytes) -> Sequence[NodeId]:
        """Return the nodes that should receive a key that was hinted for `owner`. They may include `owner`."""
        partition = self._store.partition(key)
        replicas, far = self._replicas(partition), self._far_members
        leaders = self._far_leaders[partition] if far else ()
        if owner in far and owner in replicas:
            # In a linearizable database each replica gets its own hints. Otherwise the hints of two replicas that are
            # down would be reassigned back and forth.
            return [owner]
        if owner in far:
            return [node for node in (*leaders, *replicas) if far.get(node) == far[owner]]
        # This node's region may have left, or the owner was forgotten and its region is unknown.
        return replicas if replicas and owner in self._near else (*replicas, *leaders)

    # --- sending

    def _prepare(self, owner: NodeId, flow: _Flow) -> None:
        keys: list[bytes] = []
        size = 0
        keys_max = flow.keys_max if owner in self._far_members else min(flow.keys_max, self._rows_max())
        for key, cost in islice(self._hints.rows[owner].items(), keys_max):
            keys.append(key)
            size += cost
            if size >= BATCH_BYTES_MAX:
                break
        # A hint's size is the size of its write, which may be a short change of a long record. So limit the batch
        # again.
        keys = self._load_queue.pieces(keys)[0]
        flow.wake_at, flow.waits_for_syncs = math.inf, False
        # Every write that has a hint by now is already merged, or is ahead of this batch in the load queue. So the
        # batch will contain it.
        batch = _Batch(self._hints.begin_delivery(owner, keys), {})
        self._load_queue.when_loaded(keys, lambda: self._send(owner, flow, batch, keys))

    def _send(self, owner: NodeId, flow: _Flow, batch: _Batch, keys: list[bytes]) -> None:
        """Send the records of a batch, and deal with those hints that cannot be delivered in this way."""
        assert flow.awaited is None  # Rule 2: nothing was sent while the records were loaded.
        pairs: list[bytes] = []
        gone: list[bytes] = []
        moved: list[bytes] = []
        large: list[bytes] = []
        unsendable: list[bytes] = []
        size = 0
        is_unreachable = owner in self.set_aside or (owner in self._far_members and owner not in self.usable)
        for key in keys:
            if size >= BATCH_BYTES_MAX:
                break
            is_moved = is_unreachable or owner not in self._heirs(owner, key)
            if travels_in_pieces(self._store, key):
                (moved if is_moved else large).append(key)
                continue
            record = self._store.get_whole(key)
            size += len(key) + len(record)
            if not record:
                gone.append(key)
            elif is_moved:
                moved.append(key)
            elif not is_sendable(self._turn, owner, key, record):
                unsendable.append(key)
            else:
                pairs += (key, record)
                batch.identities[key] = identity(record)
        small_count = len(gone) + len(moved) + len(batch.identities)
        flow.keys_max = max(min(2 * small_count + min(2 * len(large), SYNCS_MAX), BATCH_KEYS_MAX), 1)
        flow.wake_at = self._turn.now
        self._drop(owner, gone, reason="forgotten")
        self._hints.postpone(owner, large + unsendable)
        if not self._pass_on(owner, moved) or large == keys:
            flow.wake_at += REST_AFTER_FAILURE_S
        flow.waits_for_syncs = large == keys
        for key in large:
            if flow.syncs_count < SYNCS_MAX:
                self._send_large(owner, flow, key, batch.delivery)
        if pairs:
            self._post(owner, flow, batch, _encode(pairs))
        elif unsendable:
            flow.unsendable_count += len(unsendable)
            if flow.unsendable_count >= len(self._hints.rows.get(owner, ())):
                flow.unsendable_count = 0
                flow.wake_at = self._turn.now + REST_BEFORE_UNSENDABLE_S

    def _post(self, owner: NodeId, flow: _Flow, batch: _Batch, body: bytes) -> None:
        if not self._turn.fits(owner, body):
            self._pause(flow)
            return
        flow.unsendable_count = 0
        sequence = self._turn.next_sequence()
        size = len(body) if owner in self._far_members else max(len(body), len(batch.identities) * RECORD_BYTES_MIN)
        self._await(flow, sequence, batch, size=size)
        self.batches_total += 1
        self._turn.post(owner, frames.RELAY_HINTED if owner in self._far_members else frames.REPAIR, sequence, body)

    def _send_large(self, owner: NodeId, flow: _Flow, key: bytes, delivery: int) -> None:
        """Make a large collection equal to the owner's copy, and drop the hint then."""
        batch, began_at = _Batch(delivery, {key: identity(self._store.get(key))}), self._turn.now

        def end(is_complete: bool) -> None:  # noqa: FBT001
            flow.syncs_count -= 1
            if is_complete:
                self._load_queue.when_loaded([key], partial(self._drop_delivered, owner, batch))
                if flow.waits_for_syncs and not flow.syncs_count and flow.awaited is None:
                    flow.wake_at = min(flow.wake_at, self._turn.now + self._pause_s(BATCH_BYTES_MAX, began_at))

        flow.syncs_count += 1
        self._sync_collection(owner, key, end)

    def _await(self, flow: _Flow, sequence: int, batch: _Batch, *, size: int) -> None:
        now = self._turn.now
        flow.awaited, flow.sent_at, flow.sent_bytes = sequence, now, size
        flow.sent[sequence] = batch
        if len(flow.sent) > UNANSWERED_MAX:
            del flow.sent[next(iter(flow.sent))]
        flow.wake_at = now + flow.timeout_s()

    def _pause(self, flow: _Flow) -> None:
        """Back off, because the owner did not accept a batch."""
        flow.awaited = None
        flow.wake_at = self._turn.now + REST_AFTER_FAILURE_S * flow.backoff.factor
        flow.backoff.failed()

    def expect(self, owner: NodeId, sequence: int, pairs: Sequence[bytes]) -> None:
        """Wait for the acknowledgement of a long write that timed out and became a hint, but may still be in flight.

        The write is sent again only if this wait times out too. A late acknowledgement drops the hint.
        """
        rows = self._hints.rows.get(owner, {})
        items = iter(pairs)
        sent = {key: identity(record) for key, record in zip(items, items, strict=True) if key in rows}
        if sent and (flow := self._flow(owner)).wake_at < math.inf:
            batch = _Batch(self._hints.begin_delivery(owner, sent), sent, may_be_outdated=True)
            self._await(flow, sequence, batch, size=sum(map(len, pairs)))
            # Do not throttle afterwards: this was a client's write, not background work.
            flow.sent_bytes = 0

    # --- answers

    def on_ack(self, peer: NodeId, sequences: list[int]) -> None:
        """Note that a node has logged the batches with these sequence numbers. Other numbers are ignored."""
        flow = self._flows.get(peer)
        if flow is None or not flow.sent:
            return
        for sequence in sequences:
            batch = flow.sent.pop(sequence, None)
            if batch is not None:
                if sequence == flow.awaited:
                    self._rest(flow)
                self._load_queue.when_loaded(list(batch.identities), partial(self._drop_delivered, peer, batch))

    def _rest(self, flow: _Flow) -> None:
        """Schedule the next batch after the owner has acknowledged this one."""
        flow.awaited = None
        sharers = sum(owner in self.usable for owner in self._hints.rows)
        flow.wake_at = self._turn.now + self._pause_s(flow.sent_bytes * max(sharers, 1), flow.sent_at)
        flow.backoff.reset()

    def on_refused(self, peer: NodeId, sequence: int) -> None:
        flow = self._flows.get(peer)
        if flow is not None and (batch := flow.sent.pop(sequence, None)) is not None and sequence == flow.awaited:
            flow.awaited = None
            flow.wake_at = self._turn.now + REST_AFTER_FAILURE_S
            # One key may be the cause, as when a long script uses it. The hints behind it must not wait for that.
            self._hints.postpone(peer, batch.identities)

    def on_peer_opened(self, peer: NodeId) -> None:
        """Reset the backoff for a node in another region, and for the down nodes there, now that it can answer."""
        far = self._far_members
        for owner in self._hints.rows if peer in far else ():
            if owner == peer or (far.get(owner) == far[peer] and owner not in self.usable):
                flow = self._flow(owner)
                if flow.awaited is None and flow.wake_at < math.inf:
                    flow.backoff.reset()
                    flow.wake_at = self._turn.now + WAY_BACK_S

    def on_peer_closed(self, peer: NodeId) -> None:
        """Forget what was sent over a link that broke."""
        flow = self._flows.get(peer)
        if flow is not None:
            flow.sent.clear()
            if flow.awaited is not None:
                self._pause(flow)

    # --- dropping hints

    def _drop_delivered(self, owner: NodeId, batch: _Batch) -> None:
        self._drop(owner, [key for key in batch.identities if self._is_delivered(owner, key, batch)], reason=None)

    def _is_delivered(self, owner: NodeId, key: bytes, batch: _Batch) -> bool:
        """Return whether the acknowledgement of a batch ends the hint for one of its keys."""
        if not self._hints.is_covered(owner, key, batch.delivery):
            return False
        if identity(self._store.get(key)) == batch.identities[key]:
            return True
        if batch.may_be_outdated:
            return False
        # A fallback deletes its copy together with the last hint. So that hint must deliver exactly this copy, which
        # may hold a write that this node accepted while it was still a replica.
        is_kept = self._is_replica(self._me, key)
        return is_kept or any(key in rows for other, rows in self._hints.rows.items() if other != owner)

    def release(self) -> None:
        """Drop all hints but keep the copies, because this node was removed from the ring.

        The copies may be older than tombstones that were purged everywhere. So `cleanup` offers them to the replicas,
        which can detect that.
        """
        for owner, rows in list(self._hints.rows.items()):
            self._turn.log.append(
                (LOG_HINTS_DROPPED, _encode([owner, self._hints.drop(owner, list(rows), reason="moved")]))
            )

    def _pass_on(self, owner: NodeId, keys: list[bytes]) -> bool:
        """Reassign the hints of an owner that is no longer a replica of these keys to the current replicas.

        Returns whether all hints were reassigned.
        """
        store, hints, turn = self._store, self._hints, self._turn
        excluded = self.set_aside | hints.closed | {owner}
        since = turn.now - hints.oldest_s(owner, turn.now)
        passed: list[bytes] = []
        for key in keys:
            heirs = self._heirs(owner, key)
            replicas = [node for node in heirs if node not in excluded]
            for node in replicas:
                if node != self._me:
                    pair = [key, store.get_for_log(key)]
                    hints.add(node, pair, since, replaces=True)
                    turn.log.append((LOG_HINTS, _encode([node, pair])))
            # If the owner's region no longer stores this partition, the hint is not needed.
            if replicas or (not heirs and owner in self._far_members):
                passed.append(key)
        self._drop(owner, passed, reason="moved")
        hints.postpone(owner, keys)
        return len(passed) == len(keys)

    def _drop(self, owner: NodeId, keys: list[bytes], *, reason: str | None) -> None:
        """Drop hints, and the copies that this node held only for them."""
        dropped = self._hints.drop(owner, keys, reason=reason)
        fallback_copies = [
            key for key in dropped if not self._is_replica(self._me, key) and not self._hints.is_held(key)
        ]
        # Delete the copies first. A power failure may keep only the first of the two log entries, and a copy without a
        # hint would never be deleted.
        delete_copies(fallback_copies, store=self._store, turn=self._turn)
        if dropped:
            self._turn.log.append((LOG_HINTS_DROPPED, _encode([owner, dropped])))
