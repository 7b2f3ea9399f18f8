"""Decide with which replica this node starts an exchange, and when.

Pure. `exchange` describes how two nodes compare their data.

Rule 1: of each pair of replicas, the node with the lower id starts the exchanges. Either of them may start one if it
noticed that the other was down, or if an operator asks for it.
Rule 2: a pair is compared every `anti-entropy-interval`, and when a node has returned. Hints are delivered first,
because after a short absence they repair everything at a lower cost.
Rule 3: a node takes part in one exchange at a time.
Rule 4: while partitions move, each pair that shares them is compared at once, because the change waits for it. So data
can move away from a node whose disk is nearly full.
Rule 5: nodes of different regions are a pair only for linearizable databases. `regions.comparisons` does the rest.
Rule 6: a node that left the ring while it was down may return with writes that only it has. It sends them only to the
replicas that it reaches first. So all pairs are compared once it has handed over its copies.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from respkv.background.local_node import LocalNode
from respkv.background.pace import PeerBackoffs
from respkv.cluster import published
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.placement.ring import BOTH
from respkv.repair.anti_entropy.exchange import Exchange, ExchangeServer, ExchangeStats, OnExchanged
from respkv.transport.rpc_methods import NOTHING, RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest

LOOK_S = 0.2
RETURN_S = 0.5
"""How long to wait after a node has returned: other nodes send it their writes at once."""
RETRY_S = 5.0
BUSY_S = 0.5
HINTS_PATIENCE_S = 30.0
ANSWER_S = 5.0
BACKOFF_MAX = 8
"""Limits the timeout to 40 s, because this node can start no other exchange while it waits, and the answer may be
lost."""
CHANGES_MAX: Final = 1 << 18
"""With more changed keys than this, the hash trees are updated even if clients are waiting. Overwriting the same keys
does not count."""
CHANGES_PER_TURN = 200
SPARING_CHANGES, SPARING_PAUSE_S = 50, 0.005
"""The size of a tree update, and the pause after it, while partitions move and there are clients. An exchange applies
the remaining changes when it begins."""
EXCESS_SHARE = 32
"""Each turn also applies one in this many of the changes above `CHANGES_MAX`, because a turn can add more than
`CHANGES_PER_TURN`."""


class Progress(msgspec.Struct):
    """The progress of the exchanges that an operator has requested."""

    pairs: int = 0
    pairs_done: int = 0
    partitions_compared: int = 0
    partitions_differing: int = 0
    partitions_done: int = 0
    """How many of the differing partitions are repaired."""
    keys_compared: int = 0
    keys_repaired: int = 0
    bytes: int = 0
    failures: list[str] = []


class RepairRequest(msgspec.Struct, array_like=True):
    """What an operator wants compared: everything, or only one partition, only the pairs of one node, or both."""

    partition: int | None = None
    node: str | None = None


REPAIR: Final = RpcMethod("repair", argument=packed(RepairRequest), answer=packed(Progress))
REPAIR_PROGRESS: Final = RpcMethod("repair-progress", argument=NOTHING, answer=packed(Progress))


@dataclass(slots=True)
class _Pair:
    """The schedule of the exchanges between this node and one other replica."""

    due: float
    backoff: PeerBackoffs
    not_before: float = 0.0
    returns: int = -1
    """How many times the other node had come back up, as of the last check."""
    is_urgent: bool = False
    """Whether this node may start an exchange whatever its id. That is so if the peer was down since the last exchange
    (it may not know, if its process was suspended), if the peer refused writes then, or if a former member has handed
    over its copies (rule 6)."""
    is_behind: bool = False
    """Whether the other node has missed writes without hints since the last exchange."""
    compared_returns: int = -1
    """`returns` at the end of the last exchange, whichever node started it."""
    compared_from: float = -math.inf
    """The start time of the last complete exchange that this node initiated, and in which both sides accepted
    writes."""
    wanted_from: float = -math.inf
    """An exchange is due while `compared_from` is before this."""


class AntiEntropy:
    """Schedules and runs the exchanges that this node starts."""

    def __init__(
        self,
        local: LocalNode,
        *,
        returns: Mapping[NodeId, int],
        figures: ExchangeStats,
        watch_far_hints: Callable[[], None],
        request_far: Callable[[int | None, NodeId | None, OnExchanged], int],
        rng: random.Random,
    ) -> None:
        """`returns` counts how many times each node has returned.

        `figures` counts what exchanges do.
        `watch_far_hints` and `request_far` are `watch_hints` and `request` of `regions.comparisons`.
        """
        self._local = local
        self._returns = returns
        self._watch_far_hints = watch_far_hints
        self._request_far = request_far
        self._rng = rng
        self._pairs: dict[NodeId, _Pair] = {}
        self._leaver_returns: dict[NodeId, int] = {}
        """For each member that has left: its count in `returns` when it left, or when it last handed over its
        copies."""
        self._table: RouteTable | None = None
        """The route table from which the pairs were computed."""
        self._exchange: Exchange | None = None
        self._is_requested = False
        """Whether an operator asked for the present exchange."""
        self._requests: deque[tuple[NodeId, int | None]] = deque()
        """Exchanges that an operator asked for: with which node, and of which partition."""
        self._progress = Progress()
        self._look_at = 0.0
        self._is_sparing = True
        """Whether any node has clients."""
        self.follow_at = math.inf
        """When the hash trees are next updated. Unlike `tick`, this timer is not `patient`: it must fire on time."""
        """While there are clients, the timer is only set during a change of the ring."""
        self.figures = figures
        self._compared: dict[NodeId, int] = {}
        """The epoch of the ring at the beginning of the last complete exchange with each node."""
        self.completed_at_ms: dict[NodeId, int] = {}
        """The unix time at which the last complete exchange with each node ended, whichever node started it."""
        self._publish()

    def follow(self) -> None:
        """Apply some pending changes to the hash trees, if that is due.

        Call this in idle turns, and in every turn above `CHANGES_MAX`. Waiting saves work: a key that is written again
        costs nothing more.
        """
        store, now = self._local.store, self._local.turn.now
        excess = store.tree_changes.count() - CHANGES_MAX
        if excess > 0:
            store.update_trees(CHANGES_PER_TURN + excess // EXCESS_SHARE)
        elif now >= self.follow_at:
            is_done = store.update_trees(SPARING_CHANGES if self._is_sparing else CHANGES_PER_TURN)
            self.follow_at = math.inf if is_done else now + SPARING_PAUSE_S * self._is_sparing

    def tick(self) -> None:
        now = self._local.turn.now
        if now < self._look_at:
            return
        was_suspended = now - self._look_at > RETURN_S
        for peer, pair in self._pairs.items():
            # A process that was suspended gets no answers until the other nodes have reopened their links to it.
            if was_suspended or (self._local.membership.is_awaited(peer, now)):
                pair.not_before = max(pair.not_before, now + RETURN_S)
        self._look_at = now + LOOK_S
        self._is_sparing = self._local.background.pace().is_sparing
        may_lag = self._is_sparing and not self._local.table.whole.stage
        self.follow_at = math.inf if may_lag or not self._local.store.tree_changes.count() else now
        self._look_at_pairs(now)
        self._publish()
        if self._exchange is None and not self._local.store.trees.spoilt:
            self._start_next(now)

    def next_due(self) -> float:
        return min(self.follow_at, self._look_at)

    def is_busy_for(self, peer: NodeId) -> bool:
        """Return whether a peer has to wait before it starts an exchange with this node.

        If two nodes start an exchange with each other at once, the lower id goes first.
        """
        exchange = self._exchange
        return exchange is not None and (exchange.has_begun or (exchange.peer == peer and self._local.me < peer))

    # INFO pairs: Nodes with which this node compares its data in anti-entropy.
    # INFO nodes_behind: Reachable members that are known to lack writes, until hints or anti-entropy bring them.
    # INFO tree_changes_waiting: Changes that are not in the Merkle trees yet.
    # INFO tree_leaves_corrected: Leaves of Merkle trees so far that were found wrong and recomputed.
    # INFO tree_partitions_unread: Partitions whose Merkle trees have to be built again.
    # INFO compared_with_ID_unix_ms: When the last complete comparison with that node ended, as Unix time, or 0.
    def info(self) -> dict[str, int | str]:
        store = self._local.store
        fields: dict[str, int | str] = {
            **msgspec.structs.asdict(self.figures),
            "pairs": len(self._pairs),
            "nodes_behind": len(self._local.live.behind() & self._local.live.usable()),
            "tree_changes_waiting": store.tree_changes.count(),
            "tree_leaves_corrected": store.trees.corrected_total,
            "tree_partitions_unread": len(store.trees.spoilt),
        }
        for peer in sorted(self._pairs):
            fields[f"compared_with_{peer[: published.ID_DIGITS]}_unix_ms"] = self.completed_at_ms.get(peer, 0)
        return fields

    # --- with which node, and when

    def _look_at_pairs(self, now: float) -> None:
        table, interval = self._local.table, self._local.cluster.settings.anti_entropy_interval
        if self._table is None or table.ring is not self._table.ring:
            me = self._local.me
            peers = {
                peer for placement, _ in table.ring.groups if me in placement.counting for peer in placement.counting
            } - {me}
            self._pairs = {peer: self._pairs.get(peer) or self._new_pair(now) for peer in sorted(peers)}
        self._table = table
        missed = self._local.hints.take_missed()
        self._watch_far_hints()
        has_late_writes = self._note_handovers()
        for peer, pair in self._pairs.items():
            pair.is_behind = pair.is_behind or peer in missed
            returns = self._returns.get(peer, 0)
            if returns != pair.returns or has_late_writes:
                # The wait for hints begins again, but only once for each exchange. Otherwise a flapping node would
                # postpone it for ever.
                pair.due = min(pair.due, now + RETURN_S) if pair.is_urgent else now + RETURN_S
                pair.returns = returns
                pair.is_urgent = True
            pair.due = min(pair.due, now + max(interval, RETRY_S))

    def _note_handovers(self) -> bool:
        """Return whether a member that has left has returned and handed over its copies since the last call."""
        ring, published_by = self._local.cluster.ring, self._local.membership.application_value
        former, self._leaver_returns = self._leaver_returns, {}
        has_handed_over = False
        for node in ring.places.keys() - ring.active:
            returns = self._returns.get(node, 0)
            known = former.get(node, returns)
            if known != returns and published_by(node, published.CLEANUP) == f"{ring.epoch}.0":
                known, has_handed_over = returns, True
            self._leaver_returns[node] = known
        return has_handed_over

    def _publish(self) -> None:
        """Publish by gossip which replicas are known to differ from this one, and which may differ."""
        publish, usable, pairs = self._local.membership.publish, self._local.live.usable(), self._pairs.items()
        uncompared = [
            peer for peer, pair in pairs if peer not in usable or pair.compared_returns != self._returns.get(peer, 0)
        ]
        publish(published.UNCOMPARED, published.encode_or_all(uncompared) if self._table is not None else published.ALL)
        publish(published.BEHIND, published.encode_unreachable([peer for peer, pair in pairs if pair.is_behind]))

    def _new_pair(self, now: float) -> _Pair:
        due = now + self._rng.uniform(0.0, self._local.cluster.settings.anti_entropy_interval)
        return _Pair(due, PeerBackoffs(self._local.turn, ANSWER_S, factor_max=BACKOFF_MAX))

    def _obstacle(self, peer: NodeId, *, must_store: bool = True) -> str:
        """Return why this node cannot be compared with a peer now, or an empty string.

        With `must_store`, both nodes have to accept writes.
        """
        if self._local.replica.rebuilding:
            return f"{self._local.me[:8]} lacks data and is being rebuilt"
        if peer not in self._pairs:
            return "the ring has changed, and they share no partitions any more"
        if peer not in self._local.live.usable():
            return f"{peer[:8]} cannot be reached"
        if self._local.live.lacks_data(peer):
            return f"{peer[:8]} lacks data and is being rebuilt"
        for node in (self._local.me, peer) if must_store else ():
            if reason := self._local.membership.application_value(node, published.REFUSES):
                return f"{node[:8]} stores no writes: {reason}"
        return ""

    def _start_next(self, now: float) -> None:
        if self._requests:
            peer, partition = self._requests.popleft()
            obstacle = self._obstacle(peer)
            if obstacle:
                self._end_request(peer, obstacle)
            elif self._pairs[peer].not_before > now:
                self._requests.append((peer, partition))
            else:
                self._start(peer, partition, is_requested=True)
            return
        ring = self._local.table.ring
        if ring.stage == BOTH:
            for peer, pair in sorted(self._pairs.items(), key=lambda item: item[1].not_before):
                if (
                    self._compared.get(peer) != ring.epoch
                    and pair.not_before <= now
                    and not self._obstacle(peer, must_store=False)
                ):
                    pair.not_before = now + RETURN_S
                    self._start(peer, None, is_requested=False)
                    return
        for peer, pair in self._pairs.items():
            if pair.compared_from < pair.wanted_from and pair.not_before <= now and not self._obstacle(peer):
                pair.not_before = now + RETRY_S
                self._start(peer, None, is_requested=False)
                return
        if not self._local.cluster.settings.anti_entropy_interval:
            return
        for peer, pair in sorted(self._pairs.items(), key=lambda item: item[1].due):
            may_start = self._local.me < peer or pair.is_urgent
            if not may_start or max(pair.due, pair.not_before) > now or self._obstacle(peer):
                continue
            # Any live node may still hold hints for one of the two.
            if (
                self._local.live.hints_outstanding().keys().isdisjoint((self._local.me, peer))
                or now - pair.due > HINTS_PATIENCE_S
            ):
                self._start(peer, None, is_requested=False)
                return

    # --- one exchange

    def _start(self, peer: NodeId, partition: int | None, *, is_requested: bool) -> None:
        assert self._exchange is None
        pair = self._pairs[peer]
        exchange = self._exchange = Exchange(self._local, peer, backoff=pair.backoff, only=partition)
        self._is_requested = is_requested
        returns, began = pair.returns, self._local.turn.now

        def ended(_: bytes) -> None:
            self._exchange = None
            if exchange.is_refused:
                pair.not_before = self._local.turn.now + self._rng.uniform(BUSY_S, 2 * BUSY_S)
                if is_requested:
                    self._requests.append((peer, partition))
                return
            if not exchange.failure:
                if partition is None and exchange.gives:
                    pair.compared_from = began
                # The pair stays urgent after a one-way or partial exchange, or if a node has returned meanwhile.
                pair.is_urgent = not exchange.gives or (
                    pair.is_urgent and (partition is not None or pair.returns != returns)
                )
            self._take_stock(exchange, pair)

        self._local.operations.start(exchange.run(), on_done=ended)

    def _take_stock(self, exchange: Exchange, pair: _Pair) -> None:
        """Count what an exchange has done, log it, and decide when the pair is due again."""
        turn, peer, interval = self._local.turn, exchange.peer, self._local.cluster.settings.anti_entropy_interval
        figures = exchange.figures
        figures.exchanges_failed = int(bool(exchange.failure))
        self.figures.add(figures)
        if exchange.failure:
            pair.due = turn.now + RETRY_S
            turn.events.append(("verbose", f"the exchange with {peer[:8]} ended early: {exchange.failure}"))
        else:
            pair.backoff.reset()
            if exchange.only is None:
                pair.due = turn.now + interval * self._rng.uniform(0.9, 1.1) if interval else math.inf
                if pair.is_urgent:
                    pair.due = turn.now + RETURN_S
                self.completed_with(peer, exchange.epoch)
        if self._is_requested:
            _add_up(self._progress, figures)
            self._end_request(peer, exchange.failure)
        if figures.keys_given or figures.keys_repaired:
            text = f"sent {figures.keys_given} records that it lacked, received {figures.keys_repaired}"
            turn.events.append(("notice", f"compared data with {peer[:8]}: {text}"))

    def completed_with(self, peer: NodeId, epoch: int) -> None:
        self.completed_at_ms[peer] = self._local.turn.wall_ms
        self._compared[peer] = epoch
        if pair := self._pairs.get(peer):
            pair.is_behind, pair.compared_returns = False, self._returns.get(peer, 0)

    def has_compared(self, nodes: Container[NodeId], *, since: float) -> bool:
        """Return whether this node has completed an exchange that began after `since` with each peer in `nodes`.

        If not, schedule the missing exchanges.
        """
        left = [pair for peer, pair in self._pairs.items() if peer in nodes and pair.compared_from < since]
        for pair in left:
            pair.wanted_from = max(pair.wanted_from, since)
        return not left and self._table is not None and self._table.ring is self._local.table.ring

    def compared_in(self, epoch: int) -> set[NodeId]:
        """Return the nodes with which this one was compared completely since the ring of this epoch is in force."""
        return {peer for peer, compared in self._compared.items() if compared == epoch}

    # --- requests of other replicas and of operators

    def rpc_handlers(self) -> list[RpcHandler]:
        server = ExchangeServer(
            self._local, is_busy_for=self.is_busy_for, on_complete=self.completed_with, figures=self.figures
        )
        return [
            *server.rpc_handlers(),
            REPAIR.served_by(self._serve_repair),
            REPAIR_PROGRESS.served_by(self._serve_progress),
        ]

    def _serve_repair(self, request: RpcRequest, wanted: RepairRequest) -> None:
        """Queue exchanges with the other replicas, and return the progress."""
        if self._progress.pairs_done >= self._progress.pairs:
            self._progress = Progress()
        for peer in self._pairs:
            is_wanted = wanted.node in {None, self._local.me, peer} and self._local.shared_with(peer, wanted.partition)
            if self._local.me < peer and is_wanted and (peer, wanted.partition) not in self._requests:
                self._requests.append((peer, wanted.partition))
                self._progress.pairs += 1
        self._progress.pairs += self._request_far(wanted.partition, wanted.node, self._end_far_request)
        self._look_at = self._local.turn.now
        request.answer(REPAIR.encode_answer(self._present_progress()))

    def _serve_progress(self, request: RpcRequest, _: None) -> None:
        request.answer(REPAIR_PROGRESS.encode_answer(self._present_progress()))

    def _present_progress(self) -> Progress:
        progress = msgspec.structs.replace(self._progress)
        if self._exchange is not None and self._is_requested:
            _add_up(progress, self._exchange.figures)
        return progress

    def _end_far_request(self, peer: NodeId, failure: str, figures: ExchangeStats) -> None:
        _add_up(self._progress, figures)
        self._end_request(peer, failure)

    def _end_request(self, peer: NodeId, failure: str) -> None:
        self._progress.pairs_done += 1
        if failure:
            self._progress.failures.append(f"{self._local.me[:8]} and {peer[:8]}: {failure}")


def _add_up(progress: Progress, figures: ExchangeStats) -> None:
    progress.partitions_compared += figures.partitions_compared
    progress.partitions_differing += figures.partitions_differed
    progress.partitions_done += figures.partitions_repaired
    progress.keys_compared += figures.keys_compared
    progress.keys_repaired += figures.keys_given + figures.keys_repaired
    progress.bytes += figures.exchange_bytes
