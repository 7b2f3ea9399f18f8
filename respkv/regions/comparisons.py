"""Decide when this node compares its partitions with their leaders in other regions (anti-entropy). Pure.

Relayed writes and their hints usually keep the regions equal. A comparison, which `repair.anti_entropy.far_exchange`
runs, delivers the writes that they have missed. These events start one:

    when                                                     who compares            with
    a node of this region has gone, returned or started      all replicas            all regions
    a node of this region had to drop hints for a region     all replicas            that region
    a far node has gone. It may have reached only this one   all replicas            the third regions
    a far node has returned                                  all replicas            its region
    an expired copy of a far node has given way              all replicas            its region
    this node has become a replica                           this node               all regions
    only some regions have reaped or shortened a collection  the nodes that noticed  all regions, in its partition
    every `anti-entropy-interval`                            the first replica       all regions

Rule 1: all replicas compare, because an acknowledged write may be on any W of them. Each replica begins with the
partitions of which it is the first replica, so that a record is usually sent to the other region only once.
Rule 2: while many hints wait for either node, the comparison waits for their delivery, which is cheaper. A few hints do
not delay it, because a busy cluster may always have some. If the hints are for this node, it compares again after their
delivery, to pass those writes on.
Rule 3: after the events in the first two rows, another region may lack acknowledged writes. The comparison is then
*owed*, and those writes count as replication lag until it ends.

A copy has *given way* if a merge has discarded it because it had expired (rule 3 of `entrance`).
"""

from __future__ import annotations

import math
import random
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.background.pace import PeerBackoffs
from respkv.cluster import published
from respkv.cluster.members import ApplicationValue
from respkv.coordinator.route_table import RouteTable
from respkv.ids import NodeId
from respkv.repair.anti_entropy.exchange import ExchangeStats, OnExchanged
from respkv.repair.anti_entropy.far_exchange import FarExchange

LOOK_S: Final = 0.2
GATHER_S: Final = 0.5
"""The delay between an event and its comparison. More events often follow, and gossip has to report new hints first."""
RETRY_S: Final = 1.0
HINTS_PATIENCE_S: Final = 30.0
FEW_HINTS: Final = 2000
ANSWER_S: Final = 5.0
BACKOFF_MAX: Final = 8
EXCHANGES_MAX: Final = 8


@dataclass(slots=True)
class _Region:
    """What is left to compare with another region."""

    name: str
    periodic_at: float = math.inf
    left: set[int] = field(default_factory=set)
    """Partitions for which an exchange has yet to begin."""
    running_count: int = 0
    due: float = 0.0
    wanted_at: float = 0.0
    owed_since: float = math.inf
    epoch: int = 0
    """The epoch of the ring when all partitions were last added to `left`."""
    compared_epoch: int = 0
    awaits_hints: bool = False
    """Whether other nodes had hints for this node during an owed comparison, which must then be repeated (rule 2)."""


class FarComparisons:
    """The exchanges that this node starts with nodes of other regions."""

    def __init__(
        self, local: LocalNode, *, returns: Mapping[NodeId, int], figures: ExchangeStats, rng: random.Random
    ) -> None:
        """`returns` counts how many times each node has returned. `figures` counts what exchanges do."""
        self._local = local
        self._returns = returns
        self._figures = figures
        self._rng = rng
        self._look_at = 0.0
        self._table: RouteTable | None = None
        """The route table at the last call of `_watch`."""
        self._regions: dict[str, _Region] = {}
        self._ranks: dict[int, int] = {}
        """The partitions to compare, each with this node's position in its list of replicas in this region."""
        self._presences: dict[NodeId, tuple[bool, int]] = {}
        """For each member at the last `_watch`: whether it was up with all its data, and how often it had returned."""
        self._unhinted: set[tuple[NodeId, str, int]] = set()
        """(near node, other region, the number of hints for that region which the node has dropped)."""
        self._gave_way: set[tuple[NodeId, ApplicationValue | None]] = set()
        """(far node, the `Replica.gave_way_count` that it has published)."""
        self._running: set[NodeId] = set()
        self._backoffs: dict[NodeId, PeerBackoffs] = {}
        self.completed_counts: Counter[str] = Counter()
        """The number of completed comparisons with each region."""
        self._requests: dict[tuple[NodeId, tuple[int, ...]], OnExchanged] = {}

    def next_due(self) -> float:
        return self._look_at if self._regions or self._local.table.has_regions else math.inf

    def tick(self) -> None:
        now = self._local.turn.now
        self._look_at = now + LOOK_S
        self._watch()
        self._start_requested()
        interval = self._local.cluster.settings.anti_entropy_interval
        for region in self._regions.values():
            assert region.left or region.running_count or region.owed_since == math.inf, (
                "rule 3: lag ends with the comparison"
            )
            region.periodic_at = min(region.periodic_at, now + 1.1 * interval) if interval else math.inf
            if not region.left and not region.running_count and now >= region.periodic_at:
                self._add(region, [partition for partition, rank in self._ranks.items() if not rank])
            if region.awaits_hints and self._local.me not in self._local.live.hints_outstanding():
                region.awaits_hints = False
                self._want([region.name])
            if region.left and now >= region.due:
                self._start_next(region)

    def owed_since(self, region: str) -> float:
        """Return since when a region may lack writes that only a comparison can deliver, or infinity (rule 3)."""
        if self._table is not self._local.table:
            self._watch()
        return self._regions[region].owed_since if region in self._regions else math.inf

    def compare_keys(self, keys: Iterable[bytes]) -> None:
        """Compare the partitions of some keys with all regions soon."""
        if self._regions and (partitions := set(map(self._local.store.partition, keys))):
            for region in self._regions.values():
                self._add(region, partitions)

    def has_compared(self, names: Collection[str], epoch: int) -> bool:
        """Return whether all partitions were compared with the named regions under the ring of this epoch.

        If not, schedule the comparison.
        """
        if not names or self._local.table.ring.epoch != epoch:
            return not names
        self._watch()
        self._want([name for name in names if self._regions[name].epoch != epoch])
        return all(self._regions[name].compared_epoch == epoch for name in names)

    # --- events

    def _watch(self) -> None:
        """Schedule comparisons for changes of the ring, and for members that have gone down or returned."""
        local, table = self._local, self._local.table
        if self._table is None or table.whole is not self._table.whole:
            self._follow_ring(table)
            # A running near node was removed from the ring. Other regions refuse the writes that it was still relaying,
            # so a comparison has to deliver them.
            if self._table is not None and (self._table.near & self._table.reachable) - table.whole.places.keys():
                self._want(self._regions.keys(), owed_since=local.turn.now)
        self._table = table
        usable, former = local.live.usable(), self._presences
        self._presences = {
            node: (node in usable and not local.live.lacks_data(node), self._returns.get(node, 0))
            for node in table.whole.places
            if node != local.me and self._regions
        }
        for node, (is_up, returns) in self._presences.items():
            was_up, returns_before = former.get(node, (False, returns))
            has_returned = is_up and (not was_up or returns != returns_before)
            has_gone = was_up and (not is_up or returns != returns_before)
            home = table.whole.region_of(node)
            if has_gone and home == table.region:
                self._owe_for(node)
            elif has_gone or (has_returned and home == table.region):
                self._want(self._regions.keys() - {home})
            if has_returned and home != table.region and local.cluster.settings.anti_entropy_interval:
                self._want([home])

    def _follow_ring(self, table: RouteTable) -> None:
        me, now = self._local.me, self._local.turn.now
        names = [name for name in table.whole.regions if name != table.region]
        ranks = {
            partition: placement.present.index(me)
            for placement, partitions in (table.ring.groups if names else ())
            if me in placement.present
            for partition in partitions
            if not table.routes[partition].is_linearizable
        }
        has_gained, self._ranks = not ranks.keys() <= self._ranks.keys(), ranks
        self._regions = {name: self._regions.get(name) or _Region(name) for name in names}
        if has_gained:
            # After a start: the previous process of this node may have died before it had relayed its writes, and the
            # other nodes may not have noticed the restart.
            self._want(names, owed_since=now if self._table is None else math.inf)

    def _owe_for(self, node: NodeId) -> None:
        """Schedule owed comparisons after a near node has gone down. Their lag continues from the one it published."""
        lags = published.decode_lags(self._local.membership.application_value(node, published.LAGS))
        for name in self._regions:
            self._want([name], owed_since=self._local.turn.now - lags.get(name, 0.0))

    def watch_hints(self) -> None:
        """Publish how many hints this node has dropped for each other region.

        If that count of any near node has changed, schedule a comparison with that region.
        """
        local = self._local
        given_up = local.hints.take_given_up()
        if not local.table.has_regions:
            return
        self._watch()
        for node, since in given_up.items():
            self._want(self._regions.keys() & {local.table.far_members.get(node, "")}, owed_since=since)
        counts: Counter[str] = Counter()
        for node, name in local.table.far_members.items():
            counts[name] += local.hints.refused_counts[node]
        local.membership.publish(published.UNHINTED, published.encode_unhinted(counts))
        former, value_of = self._unhinted, local.membership.application_value
        self._unhinted = {
            (node, name, count)
            for node in local.table.near
            for name, count in published.decode_hints(value_of(node, published.UNHINTED)).items()
        }
        self._want(self._regions.keys() & {name for _, name, _ in self._unhinted - former}, owed_since=local.turn.now)
        self._watch_expired_copies()

    def _watch_expired_copies(self) -> None:
        """Compare with the region of each far node that has discarded further expired copies in merges.

        Such a node has lost writes, even its own, that this region may still have.
        """
        local, far_members = self._local, self._local.table.far_members
        if local.replica.gave_way_count:
            local.membership.publish(published.GAVE_WAY, local.replica.gave_way_count)
        counts = {(node, local.membership.application_value(node, published.GAVE_WAY)) for node in far_members}
        former, self._gave_way = self._gave_way, counts
        self._want({far_members[node] for node, count in counts - former if count})

    def _want(self, names: Collection[str], *, owed_since: float = math.inf) -> None:
        """Schedule all partitions for comparison with these regions, including those in a running exchange."""
        for name in sorted(names):
            region = self._regions[name]
            region.epoch = self._local.table.ring.epoch
            region.owed_since = min(region.owed_since, owed_since)
            self._add(region, self._ranks)

    def _add(self, region: _Region, partitions: Iterable[int]) -> None:
        now = self._local.turn.now
        if not region.left:
            region.wanted_at, region.due = now, now + GATHER_S
        region.left.update(partitions)
        self._end_if_complete(region)

    def _end_if_complete(self, region: _Region) -> None:
        if not region.left and not region.running_count:
            interval = self._local.cluster.settings.anti_entropy_interval
            region.periodic_at = self._local.turn.now + interval * self._rng.uniform(0.9, 1.1)
            region.owed_since, region.compared_epoch = math.inf, region.epoch
            self.completed_counts[region.name] += 1

    # --- exchanges

    def _by_leader(self, name: str, partitions: Iterable[int]) -> dict[NodeId, list[int]]:
        """Group partitions by the node of the named region to compare them with.

        That is the first replica without an `_obstacle`, or else the first replica. A partition is left out if this
        node does not hold it, or if it has no replica in that region.
        """
        ring, live = self._local.table.whole, self._local.live
        members = ring.members_in(name) - live.lost
        able = {node for node in members if not self._obstacle(node)}
        found: defaultdict[NodeId, list[int]] = defaultdict(list)
        for partition in sorted(self._ranks.keys() & partitions, key=lambda each: (self._ranks[each], each)):
            if replicas := [node for node in ring.placements[partition].counting if node in members]:
                found[next((node for node in replicas if node in able), replicas[0])].append(partition)
        return found

    def _obstacle(self, peer: NodeId) -> str:
        """Return why this node cannot send records to a far node now, or an empty string."""
        local = self._local
        if local.replica.rebuilding:
            return f"{local.me[:8]} lacks data and is being rebuilt"
        if peer not in local.live.usable():
            return f"{peer[:8]} cannot be reached"
        if local.live.lacks_data(peer):
            return f"{peer[:8]} lacks data and is being rebuilt"
        reason = local.membership.application_value(peer, published.REFUSES)
        return f"{peer[:8]} stores no writes: {reason}" if reason else ""

    def _may_start(self, peer: NodeId) -> bool:
        return peer not in self._running and len(self._running) < EXCHANGES_MAX

    def _start_next(self, region: _Region) -> None:
        local, now = self._local, self._local.turn.now
        leaders = self._by_leader(region.name, region.left)
        region.left = {partition for partitions in leaders.values() for partition in partitions}
        hints = local.live.hints_outstanding()
        region.awaits_hints |= local.me in hints and region.owed_since < math.inf
        is_patient = now < region.wanted_at + HINTS_PATIENCE_S
        hinted = {node for node, count in hints.items() if is_patient and count > FEW_HINTS}
        for peer, partitions in leaders.items():
            if self._obstacle(peer):
                region.due = now + GATHER_S
            elif self._may_start(peer) and peer not in hinted and local.me not in hinted:
                region.left.difference_update(partitions)
                region.running_count += 1
                self._start(peer, partitions, partial(self._ended, region, partitions))
        self._end_if_complete(region)

    def _ended(self, region: _Region, partitions: list[int], _: NodeId, failure: str, __: ExchangeStats) -> None:
        region.running_count -= 1
        if failure:
            region.left.update(partitions)
            region.due = self._local.turn.now + RETRY_S
        self._end_if_complete(region)

    def _start(self, peer: NodeId, partitions: list[int], on_end: OnExchanged) -> None:
        assert self._may_start(peer), "one exchange with each node at a time"
        local = self._local
        backoff = self._backoffs.setdefault(peer, PeerBackoffs(local.turn, ANSWER_S, factor_max=BACKOFF_MAX))
        exchange = FarExchange(local, peer, partitions, backoff=backoff, sharers=self._running.__len__)
        self._running.add(peer)

        def ended(_: bytes) -> None:
            self._running.discard(peer)
            figures = exchange.figures
            figures.exchanges_failed = int(bool(exchange.failure))
            self._figures.add(figures)
            if exchange.failure:
                local.turn.events.append(("verbose", f"the exchange with {peer[:8]} ended early: {exchange.failure}"))
            else:
                del self._backoffs[peer]
            if figures.keys_given:
                text = (
                    f"in region {local.table.whole.region_of(peer)}: sent {figures.keys_given} records that it lacked"
                )
                local.turn.events.append(("notice", f"compared data with {peer[:8]} {text}"))
            on_end(peer, exchange.failure, figures)

        local.operations.start(exchange.run(), on_done=ended)

    # --- requests of operators

    def request(self, partition: int | None, node: NodeId | None, on_end: OnExchanged) -> int:
        """Queue exchanges of one partition with one node, where None means all. Returns how many were added."""
        self._watch()
        count = len(self._requests)
        for name in self._regions:
            for peer, partitions in self._by_leader(name, self._ranks if partition is None else [partition]).items():
                if node in {None, self._local.me, peer}:
                    self._requests[peer, tuple(partitions)] = on_end
        return len(self._requests) - count

    def _start_requested(self) -> None:
        for peer, partitions in list(self._requests):
            if obstacle := self._obstacle(peer):
                self._requests.pop((peer, partitions))(peer, obstacle, ExchangeStats())
            elif self._may_start(peer):
                self._start(peer, list(partitions), self._requests.pop((peer, partitions)))
