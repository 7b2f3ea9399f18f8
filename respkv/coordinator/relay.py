"""Send this node's writes to the other regions, and know how far behind these are. Pure.

Replication between regions is asynchronous by default. `Relay` tracks each write until the other regions have
acknowledged it, and reports the replication lag from that.

Rule 1: a write goes to the leader of its key in each other region, once. See `entrance` for what happens there.
Rule 2: what that leader does not acknowledge becomes a hint for it. The copies of other regions never count for W.
Rule 3: no client waits for this, unless it has asked for several regions.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import msgspec

from respkv.coordinator.batches import WriteBatch
from respkv.coordinator.deadlines import RequestTimeouts
from respkv.coordinator.fallbacks import Fallbacks
from respkv.coordinator.route_table import RouteTable
from respkv.errors import NoQuorumError, Outcome
from respkv.ids import NodeId
from respkv.storage.hints import HintBook
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.bounds import transfer_s
from respkv.transport.turn import Turn

TIMEOUTS: Final = 3
"""How long a far leader may take, in units of `request-timeout`. A hint sends the write a second time, and no client
waits that long, so there is no hurry."""
HINTED_PER_TURN: Final = 1000
"""About how many records become hints in one turn. After a silent cut, the writes of some seconds are on their way."""

UNHINTED_S: Final = 5.0
"""By then, the replicas in this region have learnt by gossip that hints were dropped, and owe a comparison."""
_encode: Final = msgspec.msgpack.Encoder().encode


class FarWrite:
    """The records of a batch that one far leader has not acknowledged yet."""

    __slots__ = ("batch", "due", "items", "region", "sent_at", "turn")

    def __init__(self, items: list[bytes], *, region: str, sent_at: float, due: float, turn: int) -> None:
        self.items = items
        """[key, record, key, record, ...]"""
        self.region = region
        self.sent_at = sent_at
        self.due = due
        self.turn = turn
        self.batch: WriteBatch | None = None
        """The batch, if its clients wait for this region."""


class Relay:
    """The writes of this node on their way to other regions."""

    def __init__(
        self,
        *,
        store: Store,
        turn: Turn,
        hints: HintBook,
        deadlines: RequestTimeouts,
        fallbacks: Fallbacks,
        table: RouteTable,
        owed_since: Callable[[str], float],
        finish: Callable[[WriteBatch], None],
    ) -> None:
        """`finish` is called with a batch that has reached its quorum by the acknowledgement of a region."""
        self._layout = store.layout
        self._turn = turn
        self._hints = hints
        self._deadlines = deadlines
        self._fallbacks = fallbacks
        self._finish = finish
        self.table = table
        self.in_flight: dict[NodeId, dict[int, FarWrite]] = {}
        """For each far leader that has any: its writes by sequence, the oldest first."""
        self._unhinted: dict[str, tuple[float, float]] = {}
        """By region: when the first write was sent that got no hint, and until when that counts at least."""
        self.owed_since = owed_since

    def __len__(self) -> int:
        return sum(map(len, self.in_flight.values()))

    def check(self, regions: int) -> None:
        """Raise NoQuorumError unless at least this many regions can take a write, including this one."""
        table = self.table
        up = 1 + len(table.far_regions - table.unreachable_regions)
        if up < regions:
            raise NoQuorumError(f"write needs {regions} regions, {up} can answer", outcome=Outcome.NOTHING_DONE)

    # --- Sending.

    def send(self, batch: WriteBatch) -> None:
        items, far_leaders, layout = batch.items, self.table.far_leaders, self._layout
        shares: dict[NodeId, list[bytes]] = {}
        for place in range(0, len(items), 2):
            key = items[place]
            for leader in far_leaders[layout.partition(key)]:
                share = shares.get(leader)
                if share is None:
                    share = shares[leader] = []
                share.append(key)
                share.append(items[place + 1])
        for leader, pairs in shares.items():
            self._send(leader, pairs, batch)

    def _send(self, leader: NodeId, pairs: list[bytes], batch: WriteBatch) -> None:
        turn, table = self._turn, self.table
        region = table.far_members[leader]
        is_awaited = batch.open and batch.tally.quorum.regions > 1 and region in table.far_regions
        if is_awaited:
            batch.tally.expect_far(region)
        body = _encode(pairs) if leader in table.reachable else b""
        if not body or not turn.fits(leader, body):
            self._keep(leader, pairs, since=turn.now)
            return
        due = turn.now + TIMEOUTS * self._deadlines.request_timeout_s + transfer_s(len(body))
        sent = FarWrite(pairs, region=region, sent_at=turn.now, due=due, turn=turn.number)
        sequence = turn.next_sequence()
        self.in_flight.setdefault(leader, {})[sequence] = sent
        turn.add(leader, frames.pack_message(frames.RELAY, sequence, body))
        if is_awaited:
            sent.batch = batch

    # --- Answers, and their absence.

    def _take(self, leader: NodeId, sequence: int) -> FarWrite | None:
        writes = self.in_flight.get(leader)
        if writes is None:
            return None
        sent = writes.pop(sequence, None)
        if not writes:
            del self.in_flight[leader]
        return sent

    def on_ack(self, peer: NodeId, sequence: int) -> None:
        """W replicas of a far region have a write in their logs."""
        sent = self._take(peer, sequence)
        if sent is None or sent.batch is None:
            return
        if sent.batch.tally.acknowledge_far(sent.region) and sent.batch.open:
            self._finish(sent.batch)

    def on_refused(self, peer: NodeId, sequence: int) -> None:
        sent = self._take(peer, sequence)
        if sent is not None:
            self._keep(peer, sent.items, since=sent.sent_at)

    def on_peer_closed(self, peer: NodeId) -> None:
        for sent in self.in_flight.get(peer, {}).values():
            sent.due = self._turn.now

    def next_due(self) -> float:
        return min([_first(writes).due for writes in self.in_flight.values()], default=math.inf)

    def expire(self) -> None:
        left = HINTED_PER_TURN
        for leader, writes in list(self.in_flight.items()):
            while writes and left > 0 and _first(writes).due <= self._turn.now:
                left -= len(_first(writes).items) >> 1
                self.on_refused(leader, next(iter(writes)))

    def release(self) -> None:
        """Forget the writes on their way, because this node was removed from the ring. They must not become hints."""
        self.in_flight.clear()

    def _keep(self, leader: NodeId, pairs: list[bytes], *, since: float) -> None:
        if not self._fallbacks.keep_for_far(leader, pairs, since=since):
            region = self.table.far_members.get(leader, "")
            first, _ = self._unhinted.get(region, (since, 0.0))
            self._unhinted[region] = min(first, since), self._turn.now + UNHINTED_S

    # --- What the log must keep.

    def oldest_turns(self) -> list[int]:
        return [_first(writes).turn for writes in self.in_flight.values()]

    def unconfirmed(self) -> list[list[bytes]]:
        """Return, as lists of [key, record, ...], what earlier turns have sent and this node holds."""
        holds, number, found = self.table.holds, self._turn.number, []
        for writes in self.in_flight.values():
            for sent in writes.values():
                items = sent.items if sent.turn < number else []
                held = [place for place in range(0, len(items), 2) if holds[self._layout.partition(items[place])]]
                found.append([word for place in held for word in items[place : place + 2]])
        return found

    # --- How far the other regions are behind.

    def lags(self) -> dict[str, float]:
        """Return for each other region the age of the oldest write that it has not acknowledged, in seconds."""
        sent, missed, now = self.sent_since(), self.missed_since(), self._turn.now
        return {region: max(now - min(since, missed[region]), 0.0) for region, since in sent.items()}

    def sent_since(self) -> dict[str, float]:
        """Return for each other region when its oldest write on the way was sent, or `math.inf`."""
        found = dict.fromkeys(self.table.far_members.values(), math.inf)
        for writes in self.in_flight.values():
            first = _first(writes)
            if first.region in found:
                found[first.region] = min(found[first.region], first.sent_at)
        return found

    def missed_since(self) -> dict[str, float]:
        """Return for each other region since when it lacks writes that are not on the way, or `math.inf`."""
        far_members, hints, now = self.table.far_members, self._hints, self._turn.now
        found = {region: self.owed_since(region) for region in dict.fromkeys(far_members.values())}
        for region, (since, until) in list(self._unhinted.items()):
            if region in found and (now < until or found[region] < math.inf):
                found[region] = min(found[region], since)
            else:
                del self._unhinted[region]
        for owner in hints.rows:
            if owner in far_members:
                found[far_members[owner]] = min(found[far_members[owner]], now - hints.oldest_s(owner, now))
        return found


def _first(writes: dict[int, FarWrite]) -> FarWrite:
    return next(iter(writes.values()))
