"""Where the reads and writes of some partitions go, given what this node believes about the others. Pure.

A *route* lists the nodes that get them. It has only nodes of this node's region, unless its database is linearizable.
Other regions get the writes from `relay`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from respkv.config.quorums import Quorums, joint_majority, joint_quorums
from respkv.ids import NodeId
from respkv.placement.ring import Placement

if TYPE_CHECKING:
    from respkv.coordinator.batches import ReadBatch, WriteBatch


@dataclass(frozen=True, slots=True)
class View:
    """What this node believes about the members of the cluster."""

    me: NodeId
    usable: frozenset[NodeId]
    """Nodes that take requests now, including this one."""
    rebuilding: frozenset[NodeId] = frozenset()
    """Nodes that store writes, but whose acknowledgements and answers do not count."""
    stale: frozenset[NodeId] = frozenset()
    """Nodes that have not received all of their hints yet. They are read last."""
    suspects: frozenset[NodeId] = frozenset()
    """Nodes that are suspected to be away. Commands that they would lead wait."""
    refusing: frozenset[NodeId] = frozenset()
    """Nodes that store no writes, because their disks are full or stalled. They lead a key only if no other replica
    can."""
    unfit: frozenset[NodeId] = frozenset()
    """Nodes that lead a key only if no other replica can, because they have failed (see `cluster.fitness`)."""
    undecided: frozenset[NodeId] = frozenset()
    """Nodes to which the link is closed. Other nodes may still see them as leaders."""
    abstaining: frozenset[tuple[NodeId, int]] = frozenset()
    """Nodes, each with a linearizable database that it leads only if no other replica can."""
    ranks: frozenset[tuple[NodeId, int, int]] = frozenset()
    """(node, database, rank) for each node that has given up the lead of a database (see `cluster.ranks`)."""
    forgotten: frozenset[NodeId] = frozenset()
    """Nodes that have been away for longer than `max-hint-window`. They get no hints any more."""
    hint_holders: Mapping[NodeId, frozenset[NodeId]] = field(default_factory=dict)
    """For each live node that may lack hinted writes: the nodes that may hold these."""
    sloppy: bool = True
    is_linearizable: bool = False
    """Whether it is the view for a linearizable database, which has neither fallbacks nor hints."""
    region: str = ""
    """The region of this node, if the cluster has several."""

    def changes_since(self, former: View) -> frozenset[NodeId]:
        """Return the nodes of which this node believed something else before.

        Those that may lack hinted writes always belong to them.
        """
        return frozenset().union(
            self.usable ^ former.usable,
            self.rebuilding ^ former.rebuilding,
            self.stale ^ former.stale,
            self.refusing ^ former.refusing,
            self.unfit ^ former.unfit,
            self.forgotten ^ former.forgotten,
            self.hint_holders,
            former.hint_holders,
        )


class Route:
    """Where the requests for some partitions go. `Reads` and `Writes` keep their open batches here."""

    __slots__ = (
        "_answering_count",
        "_sizes",
        "confirmers",
        "consulted",
        "counting",
        "fallback_peers",
        "instant_read",
        "is_linearizable",
        "local_confirms",
        "local_fallback",
        "local_owners",
        "local_read",
        "local_write",
        "near_quorum",
        "primaries_up",
        "primary_set",
        "quorum",
        "read_batches",
        "read_peers",
        "reading",
        "region",
        "spare",
        "spread_count",
        "stored_set",
        "trusted_senders",
        "turn_peer",
        "write_batches",
        "write_peers",
        "write_up",
        "writing",
    )

    def __init__(
        self, placement: Placement, *, view: View, fallbacks: list[NodeId], quorums: tuple[Quorums, ...]
    ) -> None:
        """Compute a route.

        `fallbacks` are the nodes that can replace primaries, in the order of the preference list. `quorums` are those
        of each replica set in `placement.sizes`.
        """
        me, primaries = view.me, placement.stored
        self.is_linearizable = view.is_linearizable
        """If so, only `consensus` writes to the replicas."""
        self.stored_set = frozenset(primaries)
        """The nodes that writes are sent to."""
        self.primary_set = core = frozenset(placement.counting)
        """The nodes in `stored_set` that count for quorums. New replicas that still copy can only be fallbacks."""
        self._sizes = placement.sizes
        self.spare = len(core) - min(self._sizes, default=0)
        """While partitions move: how many more nodes count than before, or than afterwards."""
        up = [node for node in primaries if node in view.usable]
        whole = [node for node in up if node not in view.rebuilding]
        free = [*fallbacks, *(node for node in whole if node not in core)] if view.sloppy else []
        owners_of = _owners_by_hint_holder(placement, view=view, up=up, free=free)
        outside = [node for node in owners_of if view.sloppy and node not in core and node not in view.rebuilding]
        counting_fallbacks = [node for node in outside if not core.isdisjoint(owners_of[node])]
        counting = [node for node in whole if node in core]
        self.counting = frozenset((*counting, *counting_fallbacks))
        """Nodes whose acknowledgements count."""
        self._answering_count = len(self.counting) if view.sloppy else len(core)
        self.quorum = joint_quorums(quorums, n=len(core), answering=self._answering_count)
        if view.is_linearizable and self.spare:
            sets = frozenset(placement.present), core.difference(placement.dropped)
            self.quorum = joint_majority(sets, answering=self.counting)
        self.near_quorum = self.quorum._replace(regions=1)
        """The quorum for what has entered from another region."""
        self.region = view.region
        self.write_up = len(self.counting)
        self.primaries_up = len(counting)
        assert self.write_up == len(counting) + len(counting_fallbacks), "rule 1 of `tallies`: a node counts once"
        self.local_write = me in up or me in owners_of
        self.local_owners = owners_of.get(me, ())
        # The copy of a fallback counts only once it has its hint.
        self.local_confirms = me in counting
        self.write_peers = tuple(node for node in up if node != me and node not in owners_of)
        self.fallback_peers = tuple((node, owners) for node, owners in owners_of.items() if node != me)
        self.writing: WriteBatch | None = None
        """The open batch at the default quorum."""
        self.write_batches: dict[Quorums, WriteBatch] = {}
        # Fallbacks still have what they took for a node until it had been away for too long. They are read last.
        forgotten = sum(node in view.forgotten for node in core)
        self._compute_reads(view, counting=counting, counting_fallbacks=counting_fallbacks, last=free[:forgotten])

    def quorum_for(self, wanted: Quorums | None) -> Quorums:
        if wanted is None or self.is_linearizable:
            return self.quorum
        if not self.spare:
            return wanted
        return joint_quorums(
            [wanted._replace(n=size).cut() for size in self._sizes], n=self.quorum.n, answering=self._answering_count
        )

    def quorum_after(self, former: Route, quorum: Quorums) -> Quorums:
        """Return what corresponds to a quorum of the route that these partitions had before."""
        if quorum == former.quorum:
            return self.quorum
        more = self.spare - former.spare
        more_of_all = self._answering_spare() - former._answering_spare()
        _, r, w, pr, pw, regions = quorum
        n = self.quorum.n
        return Quorums(n, r + more_of_all, w + more_of_all, pr and pr + more, pw and pw + more, regions).cut()

    def _answering_spare(self) -> int:
        return max(self._answering_count - min(self._sizes, default=0), 0)

    def has_quorum(self, *, of_primaries: bool = False) -> bool:
        """Return whether requests at the default quorum can succeed; with `of_primaries`, without fallbacks."""
        quorum = self.quorum
        readers = self.primaries_up if of_primaries else len(self.read_peers) + self.local_read
        writers = self.primaries_up if of_primaries else self.write_up
        return (
            quorum.n > 0
            and readers >= quorum.r
            and writers >= quorum.w
            and self.primaries_up >= max(quorum.pr, quorum.pw)
        )

    def _compute_reads(
        self, view: View, *, counting: list[NodeId], counting_fallbacks: list[NodeId], last: list[NodeId]
    ) -> None:
        """Decide which nodes reads ask: first primaries that count, then present fallbacks, last former ones."""
        me, quorum = view.me, self.quorum
        self.local_read = me in counting or me in counting_fallbacks or me in last
        self.local_fallback = self.local_read and me not in self.primary_set
        """Whether this node has its copy only as a fallback."""
        clean = [node for node in counting if node != me and node not in view.stale]
        late = [node for node in counting if node != me and node in view.stale]
        self.read_peers = tuple(
            clean + [node for node in counting_fallbacks if node != me] + late + [node for node in last if node != me]
        )
        self.spread_count = len(clean)
        """Reads are spread over this many of the first `read_peers`."""
        holders = {holder for node in counting for holder in view.hint_holders.get(node, ()) if holder in view.usable}
        self.consulted = (*self.read_peers, *sorted(holders - {me, *self.read_peers})) if holders else ()
        """Nodes to ask before a command writes what depends on the answers. Empty unless replicas may lack hinted
        writes."""
        self.trusted_senders = frozenset(clean if self.local_confirms and not holders else ())
        """Replicas whose forwarded commands may need no version check (rule 6 of `leader.executor`). Empty while a
        replica may lack hinted writes."""
        is_pair_enough = quorum.r == 2 and quorum.w <= 2 and quorum.r + quorum.w > quorum.n and not self.spare
        self.confirmers = self.trusted_senders if is_pair_enough and not view.is_linearizable else frozenset()
        """Replicas that are both a read quorum and a write quorum together with this node, so that it may read a
        collection without the leader (see `node.clients.copy_reads`)."""
        # A fallback does not know what it lacks, so it has to ask a primary.
        self.instant_read = (
            self.local_read and me in self.primary_set and quorum.r <= 1 and quorum.pr <= 1 and me not in view.stale
        ) and not view.is_linearizable
        self.turn_peer = 0
        self.reading: ReadBatch | None = None
        self.read_batches: dict[Quorums, ReadBatch] = {}


def _owners_by_hint_holder(
    placement: Placement, *, view: View, up: list[NodeId], free: list[NodeId]
) -> dict[NodeId, tuple[NodeId, ...]]:
    """Choose who keeps the hints of each replica that is not `up`. The fallbacks in `free` are used up in order."""
    owners_of: dict[NodeId, tuple[NodeId, ...]] = {}
    for owner in placement.stored:
        if owner in up or owner in view.forgotten or view.is_linearizable:
            continue
        if free:
            owners_of[free.pop(0)] = (owner,)
        elif hint_holders := up or list(owners_of):
            # No fallback is left. A live primary keeps the hint, or else a fallback that has another owner already.
            # It still counts as one node. One that the next ring drops comes first: without the hint, it would
            # delete its copy while the owner is still away.
            hint_holders = [node for node in up if node in placement.dropped] or hint_holders
            hint_holder = view.me if view.me in hint_holders else hint_holders[0]
            owners_of[hint_holder] = (*owners_of.get(hint_holder, ()), owner)
    return owners_of
