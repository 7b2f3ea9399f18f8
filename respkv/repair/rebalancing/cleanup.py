"""Delete this node's copies of partitions that it does not hold any more. Pure.

Such copies are left over when partitions have moved to other nodes. This node lists them to a current replica, sends
the records that the replica lacks, and then deletes them.

Rule 1: a copy is only deleted when a node that holds the partition has the same version, or one that replaces it.
Records that it lacks are sent to it first.
Rule 2: a copy with a hint stays until the hint was delivered.
Rule 3: a deleted value must not return. So a version that the other node may have deleted and purged counts as
replaced.
Rule 4: a replica drops the copies of a node that was removed from the ring if they may have been deleted meanwhile (see
`coordinator.old_copies`).
Rule 5: the copies of a region that has left go to another region. They are compared by hash trees, because a list of
all keys would be too much for the link between the regions.
Rule 6: a record that is too long for a frame stays, and its partition is retried. The other copies do not wait for it.
Rule 7: no node holds the promise and the proposal of a shard that no longer exists, so they are just deleted. They
refer to no write, because the shards change only while the database is empty.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final

from respkv.background.local_node import LocalNode, delete_copies
from respkv.background.pace import ROW_COST_BYTES, PeerBackoffs
from respkv.background.rows import Rows
from respkv.cluster.published import CLEANED_KEYS, CLEANUP, encode_progress
from respkv.errors import PeerProtocolError, RpcFailedError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.differences import Listing, check_listing, differences, listing_of, unequal_part
from respkv.repair.anti_entropy.far_exchange import FarExchange
from respkv.repair.rebalancing.copy_progress import CleanupSize
from respkv.repair.rebalancing.giving import give_records
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES
from respkv.storage.load_queue import WINDOW_BYTES
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, RpcRequest, Step, Steps
from respkv.versions.records import (
    identity,
    is_plain,
    newest_stamp_of,
)

LOOK_S = 0.5
ANSWER_S = 5.0
ROWS_PER_READ = 1000
"""Rows in memory are read in large batches, because each deletion forces the keys of the partition to be sorted
again."""
FAR_ROWS = 400
"""How many rows are listed at once for a node in another region."""
DROP_COST_BYTES = 3 * ROW_COST_BYTES
"""The cost of deleting a row, for throttling. It is scanned, looked up by the other node, looked up again here,
deleted, and finally compacted."""
UNFROZEN_SHARE, UNFROZEN_MIN = 8, 10_000
"""A start needs memory for each deletion that it replays from the log. So the cleanup asks for a freeze, which lets the
log be deleted, once its deletions would take `maxmemory // UNFROZEN_SHARE` and number at least `UNFROZEN_MIN`."""
LACKING: Final = RpcMethod("lacking", argument=packed(Listing), answer=packed(list[int]))
"""The answer has the indices of the listed versions that the node should be sent."""


class Cleanup:
    """Finds the copies of partitions that this node no longer holds, hands them over and deletes them."""

    def __init__(self, local: LocalNode, *, freeze_soon: Callable[[], None]) -> None:
        self._local = local
        self._freeze_soon = freeze_soon
        self._look_at = 0.0
        self._is_running = False
        self._backoff = PeerBackoffs(local.turn, ANSWER_S)
        self._clean_epoch = -1
        """The last epoch of the ring for which the cleanup is complete."""
        self._cleared: dict[int, int] = {}
        """For each partition, the last epoch in which it was cleared. The store cannot tell, because it does not count
        rows that are only on disk."""
        self._blocked: set[int] = set()
        """The partitions in which the current run has kept a record that is too long for a frame. They are retried."""
        self._unclear: list[int] = []
        """The partitions that the current run has to clear."""
        self.size = CleanupSize(turn=local.turn)
        self._publish_at = 0.0
        self._reading_s = 0.0
        """How long it took to read the rows that were not deleted yet."""
        self._frozen_total = 0
        """How many rows had been deleted straight from the tables at the last request for a freeze."""

    def next_due(self) -> float:
        return math.inf if self._is_running or self._clean_epoch == self._local.cluster.ring.epoch else self._look_at

    def tick(self) -> None:
        local = self._local
        epoch = local.cluster.ring.epoch
        self._look_at = local.turn.now + LOOK_S
        if (local.replica.rebuilding and not local.cluster.has_old_copies) or not local.cluster.is_bootstrapped:
            return
        store = local.store
        unplaced = range(store.layout.shards_start + local.cluster.ring.shards, store.layout.count)
        if former := [key for number in unplaced for key, record in store.records(number).items() if record]:
            if not local.cluster.is_ring_saved():
                return  # A restart would bring those shards back.
            delete_copies(former, store=store, turn=local.turn)
        found = [
            number
            for number in local.table.ring.partitions
            if not local.replica.holds[number]
            and self._cleared.get(number) != epoch
            and (store.records(number) or not store.residency.resident)
        ]
        if found:
            self._is_running = True
            self._unclear = found
            self._publish_keys()
            self._report(found, epoch)
            local.operations.start(self._run(found, epoch), on_done=self._ended)
        else:
            self._end(epoch)

    def _report(self, partitions: list[int], epoch: int) -> None:
        """Publish how many of these partitions must still be cleared before the ring may change."""
        # Do not count partitions whose replicas are all lost. The ring has to change first, to assign them to nodes
        # that can take these copies.
        lost = self._local.live.lost
        awaited = [
            number
            for number in partitions
            if self._cleared.get(number) != epoch and not lost.issuperset(self._holders(number))
        ]
        self._local.membership.publish(CLEANUP, f"{epoch}.{len(awaited)}")

    def _publish_keys(self) -> None:
        local, store = self._local, self._local.store
        left = sum([store.key_counts.live[each] + store.residency.unread_keys_count(each) for each in self._unclear])
        self.size.note(left, epoch=local.cluster.ring.epoch)
        self._publish_at = local.turn.now + LOOK_S
        if total := self.size.total:
            local.membership.publish(CLEANED_KEYS, encode_progress((total - left, total)))

    def _holders(self, partition: int) -> Sequence[NodeId]:
        """Return the nodes that can take the copies of a partition, in this region if it has any."""
        return self._local.table.primaries(partition) or self._local.far_replicas(partition)

    def _end(self, epoch: int) -> None:
        self._clean_epoch = epoch
        if self.size.total:
            self._local.membership.publish(CLEANED_KEYS, "")
        self.size.clear()
        self._local.membership.publish(CLEANUP, f"{epoch}.0")
        self._local.cluster.note_cleaned_up(epoch)

    def _ended(self, _: bytes) -> None:
        self._is_running = False

    def _run(self, partitions: list[int], epoch: int) -> Steps:
        """Clear the partitions, grouped by the replica that takes their copies, because most have few keys."""
        local = self._local
        yield from local.background.step()
        whole = {node for node in local.live.usable() if not local.live.lacks_data(node)}
        held: defaultdict[NodeId, list[int]] = defaultdict(list)
        for partition in partitions:
            held[next((node for node in self._holders(partition) if node in whole), "")].append(partition)
        self._blocked.clear()
        # Partitions without a live replica sort last.
        for holder in sorted(held, reverse=True):
            if not holder or not (yield from self._clear(holder, held[holder])):
                break
            self._cleared.update({each: epoch for each in held[holder] if each not in self._blocked})
        if any(self._cleared.get(each) != epoch for each in partitions):
            self._report(partitions, epoch)
            yield Pause(local.turn.now + LOOK_S * self._backoff.factor)
            self._backoff.failed()
            return b""
        if local.replica.writes_disabled:
            # Deletions free no disk space before they reach the tables. A node whose disk is full gets no writes that
            # would cause that.
            self._freeze_soon()
        self._end(epoch)
        self._backoff.reset()
        return b""

    def _clear(self, holder: NodeId, partitions: list[int]) -> Generator[Step, Any, bool]:
        """Delete all copies of these partitions.

        Returns False if this node has become a replica of one of them again, or if `holder` cannot take the data.
        """
        local = self._local
        # If this node may have been removed from the ring, the receiver has to check its copies one by one.
        is_far = local.is_far(holder) and not local.cluster.ring.is_outsider(local.me)
        given = {each for each in partitions if is_far and not local.table.routes[each].is_linearizable}
        if given and not (yield from self._give_far(holder, sorted(given))):
            return False
        return (yield from self._drop_all(None, sorted(given))) and (
            yield from self._drop_all(holder, [each for each in partitions if each not in given])
        )

    def _give_far(self, holder: NodeId, partitions: list[int]) -> Generator[Step, Any, bool]:
        exchange = FarExchange(self._local, holder, partitions, backoff=self._backoff)
        yield from exchange.run()
        return not exchange.failure and not exchange.has_left_out

    def _drop_all(self, holder: NodeId | None, partitions: list[int]) -> Generator[Step, Any, bool]:
        """Hand over and delete all rows of the partitions. If `holder` is None, they were handed over already."""
        local = self._local
        rows: Rows = []
        is_far = holder is not None and local.is_far(holder)
        for partition in partitions:
            next_hash = None if local.store.is_unused(partition) else 0
            while next_hash is not None:
                count = FAR_ROWS if is_far else local.background.move_rows()
                limit = ROWS_PER_READ if local.store.residency.resident else max(count - len(rows), 1)
                began = local.turn.now
                found, next_hash = yield from local.rows.fetch(partition, next_hash, limit)
                self._reading_s += local.turn.now - began
                rows += found
                if local.replica.holds[partition]:
                    return False
                while len(rows) >= count or sum(len(record) for _, record in rows) >= WINDOW_BYTES:
                    if not (yield from self._drop(holder, rows[:count])):
                        return False
                    del rows[:count]
        return (yield from self._drop(holder, rows))

    def _drop(self, holder: NodeId | None, rows: Rows) -> Generator[Step, Any, bool]:
        """Hand over and delete a batch of rows, and then pause so that clients are served."""
        local = self._local
        yield from local.wait_for_room()
        began = answered_at = local.turn.now
        reading_s, self._reading_s = self._reading_s, 0.0
        rows = [row for row in rows if not local.hints.is_held(row[0])]
        if rows:
            given = rows if holder is None else (yield from self._hand_over(holder, rows))
            if given is None:
                return False
            answered_at = local.turn.now
            left = self._delete_in_tables(given)
            yield from local.when_loaded([key for key, _ in left], lambda: self._delete(left))
        if local.turn.now >= self._publish_at:
            self._publish_keys()
        if holder is not None and local.is_far(holder):
            yield from local.background.rest(len(rows) * ROW_COST_BYTES, since=began)
        else:
            size = len(rows) * (DROP_COST_BYTES if local.background.pace().is_sparing else ROW_COST_BYTES)
            # Reading and deleting are work. Clients are served while this node waits for the holder.
            yield from local.background.rest_in_move(size, since=answered_at - reading_s)
        return True

    def _hand_over(self, holder: NodeId, rows: Rows) -> Generator[Step, Any, Rows | None]:
        """Send a replica the rows that it lacks. Returns the rows that it has now, or None after a failure."""
        try:
            lacking: list[int] = yield from self._backoff.ask(LACKING.to([holder], listing_of(rows)))
            if not all(0 <= index < len(rows) for index in lacking):
                return None
            left_out = yield from give_records(self._local, holder, [rows[index] for index in lacking], self._backoff)
        except RpcFailedError, PeerProtocolError:
            return None
        self._blocked.update(map(self._local.store.partition, left_out))
        return [row for row in rows if row[0] not in left_out]

    def _may_delete(self, key: bytes) -> bool:
        local = self._local
        return not local.hints.is_held(key) and not local.replica.holds[local.store.partition(key)]

    def _delete_in_tables(self, rows: Rows) -> Rows:
        """Delete the unchanged rows that are only on disk. Returns the rows that have to be deleted through memory."""
        local, direct = self._local, self._local.direct_rows
        left = direct.drop([row for row in rows if self._may_delete(row[0])], local.turn.log)
        unfrozen_max = max(local.cluster.settings.memory_budget // UNFROZEN_SHARE // ENTRY_OVERHEAD_BYTES, UNFROZEN_MIN)
        if direct.deleted_total - self._frozen_total >= unfrozen_max:
            self._frozen_total = direct.deleted_total
            self._freeze_soon()
        return left

    def _delete(self, rows: Rows) -> None:
        """Delete the rows that have not changed since they were handed over."""
        store = self._local.store
        dropped = [
            key for key, record in rows if identity(store.get(key)) == identity(record) and self._may_delete(key)
        ]
        delete_copies(dropped, store=store, turn=self._local.turn)

    # --- The receiving replica.

    def rpc_handlers(self) -> list[RpcHandler]:
        return [LACKING.served_by(self._serve_lacking)]

    def _serve_lacking(self, request: RpcRequest, listing: Listing) -> None:
        check_listing(listing)
        self._local.operations.start(self._answer_lacking(listing), on_done=request.answer)

    def _answer_lacking(self, listing: Listing) -> Steps:
        """Answer which of the listed versions this node lacks.

        Most versions are equal. Only the differing keys are loaded, so that the keys that clients use stay in memory.
        """
        local = self._local
        unequal = unequal_part(listing, (yield from local.peek(listing.keys)))
        lacking = yield from local.when_loaded(unequal.keys, lambda: self._lacking(unequal))
        if not all(local.replica.holds[local.store.partition(key)] for key in listing.keys):
            return b"-ERR this node does not hold these keys\r\n"
        return LACKING.encode_answer([index for index, key in enumerate(listing.keys) if key in lacking])

    def _lacking(self, listing: Listing) -> set[bytes]:
        store = self._local.store
        reaped_below = int.from_bytes(store.reaped_below)
        found = set()
        for each in differences([(key, record) for key in listing.keys if (record := store.get(key))], listing):
            record = store.get(each.key)
            is_replaced = (
                is_plain(record) and newest_stamp_of(record) >= each.their_stamp
                if record
                else each.their_stamp < reaped_below
            )
            if not is_replaced:
                found.add(each.key)
        return found
