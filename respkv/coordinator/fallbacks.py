"""What happens to records that a replica did not take: fallbacks take them, or this node keeps a hint. Pure.

Source: Dynamo, section 4.6. Every record that a primary does not acknowledge in time becomes a hint on some node,
whether or not its client was answered. A fallback's copy counts towards the quorum only while the quorum is sloppy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from respkv.coordinator.batches import FallbackSet, FallbackWrite, WriteBatch
from respkv.coordinator.deadlines import RequestTimeouts
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import Route
from respkv.ids import NodeId
from respkv.storage.hints import HintBook
from respkv.storage.log_format import LOG_HINTS, LOG_KEYS_DROPPED
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.turn import Turn

TakeIn = Callable[[list[bytes], tuple[int, bytes], Callable[[], None]], bool]

_encode: Final = msgspec.msgpack.Encoder().encode


def _ignore() -> None:
    """Nothing waits for this hint."""


class Fallbacks:
    """The fallbacks and hints of this node's writes."""

    def __init__(
        self,
        *,
        me: NodeId,
        store: Store,
        hints: HintBook,
        turn: Turn,
        deadlines: RequestTimeouts,
        take_in: TakeIn,
        table: RouteTable,
        finish: Callable[[WriteBatch], None],
    ) -> None:
        """`finish` is called with a batch that has reached its quorum by the help of fallbacks."""
        self._me = me
        self._store = store
        self._hints = hints
        self._turn = turn
        self._deadlines = deadlines
        self._take_in = take_in
        self._finish = finish
        self.table = table
        self.in_flight: dict[int, FallbackWrite] = {}
        """What was sent to fallbacks and is not acknowledged yet, by sequence."""

    # --- Instead of a node that does not take a batch.

    def replace(self, batch: WriteBatch, node: NodeId) -> None:
        """Send the records of a node to fallbacks, or keep hints if there are none."""
        if not self.send_to_fallbacks(batch, node):
            self.keep_for(batch, node)

    def send_to_fallbacks(self, batch: WriteBatch, node: NodeId) -> bool:
        """Ask fallbacks to take the records of a node. Returns whether they were asked for all of the batch."""
        owners = self._owners_behind(batch, node)
        if not self.table.sloppy or not batch.items or not owners:
            return False
        asked = [self._distribute(batch, owner, batch.items) for owner in owners if owner not in batch.diverted]
        return all(asked)

    def keep_for(self, batch: WriteBatch, node: NodeId) -> None:
        """Keep hints on this node for what another one was asked to take, unless fallbacks were asked already."""
        for owner in self._owners_behind(batch, node):
            if owner not in batch.diverted:
                batch.diverted[owner] = FallbackSet()
                self._keep(batch, owner, batch.items)

    @staticmethod
    def _owners_behind(batch: WriteBatch, node: NodeId) -> list[NodeId]:
        """Return for which owners a node was asked to take a batch: itself as a primary, others as a fallback."""
        owners = [node] if node in batch.route.stored_set else []
        for peer, stood_for in batch.route.fallback_peers:
            if peer == node:
                owners += stood_for
        return owners

    # --- Hints on this node.

    def _keep(self, batch: WriteBatch, owner: NodeId, pairs: list[bytes], then: Callable[[], None] = _ignore) -> bool:
        """Store records here with a hint for their owner. Returns whether there was room for all of them.

        If there was, `then` is called once the copies are in the log.
        """
        if owner == self._me:
            return False
        taken = self._hints.add(owner, pairs, self._turn.now, is_fallback=self._me not in batch.route.stored_set)
        is_whole = len(taken) == len(pairs)
        batch.hinted += len(taken) >> 1
        self._store_hinted(owner, taken, then if is_whole else _ignore)
        return is_whole

    def keep_for_far(self, leader: NodeId, pairs: list[bytes], *, since: float) -> bool:
        """Store records here with a hint for a leader in another region. Returns whether there was room for all."""
        taken = self._hints.add(leader, pairs, since, is_far=True)
        self._store_hinted(leader, taken, _ignore)
        return len(taken) == len(pairs)

    def _store_hinted(self, owner: NodeId, pairs: list[bytes], then: Callable[[], None]) -> None:
        if pairs:
            logged = LOG_HINTS, _encode([owner, pairs])
            if not self._take_in(pairs, logged, then):
                # The copies wait for the disk. Log the hints before them, or the log of the write would be dropped too
                # early.
                self._turn.log.append(logged)

    def keep_as_fallback(self, batch: WriteBatch) -> bool:
        """Keep hints for the owners whose fallback this node is. Returns whether its copy counts.

        A copy without a hint does not count and is not kept: it would never be handed back.
        """
        kept = [self._keep(batch, owner, batch.items) for owner in batch.route.local_owners]
        if all(kept) or self._me in batch.route.stored_set:
            return True
        stranded = [key for key in dict.fromkeys(batch.items[::2]) if not self._hints.is_held(key)]
        for key in stranded:
            self._store.forget(self._store.partition(key), key)
        if stranded:
            self._turn.log.append((LOG_KEYS_DROPPED, _encode(stranded)))
        return False

    def kept_here(self, route: Route, pairs: list[bytes]) -> list[bytes]:
        """Return which of these records this node has kept: all as a primary, those with a hint as a fallback."""
        if self._me in route.stored_set:
            return pairs
        items = iter(pairs)
        return [word for pair in zip(items, items, strict=True) if self._hints.is_held(pair[0]) for word in pair]

    # --- Writes to other fallbacks.

    def _distribute(self, batch: WriteBatch, owner: NodeId, pairs: list[bytes]) -> bool:
        """Send an owner's records to fallbacks.

        Returns False if there is none for some of them. Then nothing was sent.
        """
        by_fallback = self._find_fallbacks(batch, pairs)
        if by_fallback is None:
            return False
        fallback_set = batch.diverted.setdefault(owner, FallbackSet())
        fallback_set.writes_left += len(by_fallback)
        for fallback, items in sorted(by_fallback.items()):
            fallback_set.keys.setdefault(fallback, set()).update(items[::2])
            if fallback == self._me:
                self._keep(batch, owner, items, lambda: self._count(batch, owner))
            else:
                self._send(FallbackWrite(batch, owner, items), fallback)
        return True

    def _find_fallbacks(self, batch: WriteBatch, pairs: list[bytes]) -> dict[NodeId, list[bytes]] | None:
        """Divide records among fallbacks: each goes to the first live node of its preference list not yet asked for it.

        Returns None if there is no such node for some record. A node that is the fallback for another owner of the same
        key is passed over, because it would count twice.
        """
        route, table = batch.route, self.table
        taken = (
            route.stored_set | {peer for peer, _ in route.fallback_peers} | ({self._me} if route.local_write else set())
        )
        asked = [(node, keys) for fallback_set in batch.diverted.values() for node, keys in fallback_set.keys.items()]
        by_fallback: dict[NodeId, list[bytes]] = {}
        items = iter(pairs)
        for key, record in zip(items, items, strict=True):
            busy = taken.union([node for node, keys in asked if key in keys])
            preference = table.ring.preference_list(self._store.partition(key))
            fallback = next((node for node in preference if node not in busy and node in table.usable), None)
            if fallback is None:
                return None
            by_fallback.setdefault(fallback, []).extend((key, record))
        return by_fallback

    def _send(self, write: FallbackWrite, fallback: NodeId) -> None:
        turn = self._turn
        write.waiting.add(fallback)
        write.sequence, write.sent_at, write.asked_at = turn.next_sequence(), turn.now, turn.came_at()
        self.in_flight[write.sequence] = write
        self._deadlines.watch(write)
        body = frames.pack_owners((write.owner,)) + _encode(write.items)
        if turn.fits(fallback, body):
            turn.post(fallback, frames.FALLBACK_WRITE, write.sequence, body)
        else:
            self.lose(write)

    def acknowledge(self, write: FallbackWrite, peer: NodeId) -> None:
        if peer in write.waiting:
            self._close(write)
            self._count(write.batch, write.owner)

    def _close(self, write: FallbackWrite) -> None:
        write.open = False
        write.waiting.clear()
        del self.in_flight[write.sequence]

    def _count(self, batch: WriteBatch, owner: NodeId) -> None:
        """Count a fallback write that is in a log. With the last one, the fallbacks together count as one replica."""
        fallback_set = batch.diverted[owner]
        fallback_set.writes_left -= 1
        if fallback_set.writes_left == 0 and batch.tally.acknowledge_for(owner) and batch.open:
            self._finish(batch)

    def lose(self, write: FallbackWrite) -> None:
        """A fallback will not take its records: ask the next ones, or keep hints here."""
        self._close(write)
        fallback_set = write.batch.diverted[write.owner]
        # The writes to the next fallbacks take the place of this one.
        fallback_set.writes_left -= 1
        if not self.table.sloppy or not self._distribute(write.batch, write.owner, write.items):
            fallback_set.writes_left += 1
            self._keep(write.batch, write.owner, write.items)

    def give_up(self, write: FallbackWrite) -> None:
        """A fallback did not acknowledge its write in time: keep hints here."""
        if write.open:
            self._close(write)
            self._keep(write.batch, write.owner, write.items)

    def on_refused(self, peer: NodeId, sequence: int) -> None:
        write = self.in_flight.get(sequence)
        if write is not None and peer in write.waiting:
            self.lose(write)

    def on_peer_closed(self, peer: NodeId) -> None:
        for write in [write for write in self.in_flight.values() if peer in write.waiting]:
            self.lose(write)
