"""Delete the values of expired records: frequently in memory, and gradually in the tables. Pure.

Rule 1: a record that is only in the tables is loaded before it changes, like for any other write. So its value leaves the tables, too.
Rule 2: a node whose clock is ahead of its peers' uses the median of their clocks. A value that expired too early would be lost, because
hash trees treat a copy with its value and one without as equal.
Rule 3: the elements of a collection are removed by its leader only, like by any command. A replica that removed them by itself would lose
those of which another node has changed the expiry.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from respkv.cluster.gossip import Membership
from respkv.commands.context import NodeStatistics
from respkv.coordinator.jobs import Job
from respkv.coordinator.keyspace import Keyspace
from respkv.coordinator.operations import Operations
from respkv.errors import ClientError
from respkv.pubsub.notifications import EXPIRED, Notifications
from respkv.pubsub.tracking import Tracking
from respkv.repair.rows import RowReader, Rows
from respkv.resp.writer import ONE, ZERO
from respkv.transport.steps import Pause, Steps
from respkv.versions.records import is_collection, is_visible, will_expire, without_expired_value

INTERVAL_S = 0.1
KEYS_PER_TURN = 200
"""Keys in memory that one turn checks. If all of them have expired, this takes about half a millisecond."""
BACKLOG_KEYS = KEYS_PER_TURN // 100
BACKLOG_INTERVAL_S = 0.01
"""The interval after a check that found more than `BACKLOG_KEYS` expired keys, because many more are likely to wait."""
ROWS_PER_CYCLE = 250
COST_OF_A_SCAN = 10
"""In rows, because partitions may be small or empty."""
PAUSE_AFTER_SWEEP_S = 10.0
CLOCKS_KNOWN_AFTER_S = 1.0
"""A node that has just started may not know yet that its clock is ahead of its peers'."""


class _Deletion(Job):
    """Deletes an expired collection on its leader."""

    __slots__ = ("_then",)

    def __init__(self, key: bytes, then: Callable[[bytes, bytes], None]) -> None:
        """`then` is called with the key and the reply."""
        super().__init__(_delete, [EXPIRED, key], [key], is_write=True, is_blind=False, resp=2, quorum=None)
        self._then = then

    def finish(self) -> None:
        self._then(self.keys[0], self.reply)


def _delete(keys: Keyspace, words: list[bytes]) -> bytes:
    return ONE if keys.delete_expired(words[1]) else ZERO


class Expiry:
    """Finds expired records, and sweeps the tables for those that are not in memory."""

    def __init__(
        self,
        *,
        operations: Operations,
        membership: Membership,
        notifications: Notifications,
        tracking: Tracking,
        statistics: NodeStatistics,
        rows: RowReader,
    ) -> None:
        coordinator = self._coordinator = operations.coordinator
        turn = self._turn = coordinator.turn
        self._store = coordinator.store
        self._operations = operations
        self._membership = membership
        self._notifications = notifications
        self._tracking = tracking
        self._statistics = statistics
        self._rows = rows
        self.due = turn.now + CLOCKS_KNOWN_AFTER_S
        self._sweep_at = turn.now
        """When the next sweep may begin. Infinite during a sweep."""
        self._deleting: set[bytes] = set()
        """Expired collections that are being deleted."""
        self._dropped_checked = 0
        """How many records with an expiry had left memory before the last sweep that found none still to expire. The tables need not be
        read again until more have left."""

    def tick(self) -> None:
        turn, store = self._turn, self._store
        if turn.now < self.due:
            return
        self.due = turn.now + INTERVAL_S
        expired = self._expire(store.census.next_volatile(KEYS_PER_TURN))
        if expired > BACKLOG_KEYS:
            self.due = turn.now + BACKLOG_INTERVAL_S
        if store.census.expiries_dropped > self._dropped_checked and turn.now >= self._sweep_at:
            self._sweep_at = math.inf
            self._operations.start(self._sweep(), on_done=self._swept)

    def next_due(self) -> float:
        """Return when it needs the next turn: never, as long as nothing expires."""
        census = self._store.census
        return self.due if census.has_volatile or census.expiries_dropped > self._dropped_checked else math.inf

    def _wall_ms(self) -> int:
        """Return this node's time, or the median of its peers' if that is behind."""
        turn = self._turn
        return turn.wall_ms - max(self._membership.clock_skew_ms(turn.wall_ms, turn.now) or 0, 0)

    def _sweep(self) -> Steps:
        """Read all rows of the tables, `ROWS_PER_CYCLE` in each interval."""
        dropped, pending_count, budget = self._store.census.expiries_dropped, 0, ROWS_PER_CYCLE
        for partition in range(self._store.ring_size):
            first_hash: int | None = 0
            while first_hash is not None:
                if budget <= 0:
                    yield Pause(self._turn.now + INTERVAL_S)
                    budget = ROWS_PER_CYCLE
                rows, first_hash = yield from self._rows.fetch_tables(partition, first_hash, budget)
                pending_count += self._expire_rows(partition, rows)
                budget -= len(rows) + COST_OF_A_SCAN
        if not pending_count:
            self._dropped_checked = dropped
        return b""

    def _swept(self, _: bytes) -> None:
        self._sweep_at = self._turn.now + PAUSE_AFTER_SWEEP_S

    def _expire_rows(self, partition: int, rows: Rows) -> int:
        """Load and expire the rows that are only in the tables and have expired. Returns how many others will expire later."""
        shard, wall_ms = self._store.records(partition), self._wall_ms()
        expiring = [(key, record) for key, record in rows if key not in shard and will_expire(record)]
        expired = [
            key for key, record in expiring if not is_visible(record, wall_ms) or without_expired_value(record, wall_ms) is not record
        ]
        if expired:
            self._coordinator.parking.when_loaded(expired, lambda: self._expire(expired))
        return len(expiring) - len(expired)

    def _expire(self, keys: list[bytes]) -> int:
        """Remove the values of these keys that have expired. Returns how many."""
        if not keys:
            return 0
        store, wall_ms = self._store, self._wall_ms()
        collections = 0
        for key in keys:
            record = store.get(key)
            if is_collection(record) and not is_visible(record, wall_ms) and key not in self._deleting:
                collections += self._delete_collection(key)
        expired = store.expire_keys(keys, wall_ms)
        self._statistics.expired_keys += len(expired)
        self._tracking.expired(expired)
        if self._notifications.is_on:
            coordinator = self._coordinator
            # All replicas see that a string has expired. Its leader says so.
            self._notifications.publish([("expired", key) for key in expired if coordinator.leader_of(key) == coordinator.me])
        return len(expired) + collections

    def _delete_collection(self, key: bytes) -> bool:
        """Delete an expired collection if this node leads its key. Returns whether it does."""
        coordinator = self._coordinator
        try:
            if coordinator.leader_of(key) != coordinator.me:
                return False
            if self._may_miss_writes(key):
                # The other side of a network cut may have changed the expiry. Clients do not see the key meanwhile, nor may they cache it.
                self._tracking.expired([key])
                return False
            coordinator.leading.submit(_Deletion(key, self._deleted))
        except ClientError:
            # It is tried again in the next round.
            return False
        self._deleting.add(key)
        return True

    def _may_miss_writes(self, key: bytes) -> bool:
        """Return whether a read quorum may lack acknowledged writes of a key, because replicas are away or wait for hints."""
        table = self._coordinator.table
        route = table.routes[self._store.partition(key)]
        if not table.sloppy and route.quorum.r + route.quorum.w > route.quorum.n:
            return False
        return route.spread_count + route.local_confirms < route.quorum.n or bool(route.consulted)

    def _deleted(self, key: bytes, reply: bytes) -> None:
        self._deleting.discard(key)
        self._statistics.expired_keys += reply == ONE
