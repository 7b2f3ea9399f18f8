"""Planted bugs in changes of the ring.

Each one leaves out a rule of `placement.ring`, `cluster.ring_paxos` or `repair.rebalancing.moving`.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from typing import Any

import msgspec

from respkv.cluster.live_nodes import LiveNodes
from respkv.cluster.ring_paxos import RingPaxos, Votes
from respkv.config.shared_config import quorums_among
from respkv.coordinator import replica
from respkv.node.membership import founding, topology
from respkv.node.membership.topology import Topology
from respkv.node.peers import frame_handlers
from respkv.placement import next_ring
from respkv.placement.ring import Placement, Ring
from respkv.repair.anti_entropy.schedule import AntiEntropy
from respkv.repair.reaping.reaper import Reaper
from respkv.repair.rebalancing import partition_transfer
from respkv.repair.rebalancing.cleanup import Cleanup
from respkv.repair.rebalancing.moving import Moving
from respkv.repair.rebalancing.ring_changes import RingChanges
from respkv.repair.rebuilding import downtime
from respkv.simulation import process
from respkv.simulation.process import id_of
from tests.simulation.bug import SLOPPY, STRICT, Patch, bug

CALM: dict[str, Any] = {"rules": (), "flushes": False}


@bug("new replicas read unfilled", rare="moves", faults=(), directives=STRICT, **CALM)
def new_replicas_read_unfilled() -> list[Patch]:
    """New replicas count as complete before they have copied anything."""
    return [(Moving, "_has_all", lambda self, ring: True)]


@bug("quorums of one set", rare="moves", faults=("kill", "stop"), directives=STRICT, **CALM)
def quorums_of_one_set() -> list[Patch]:
    """While partitions move, quorums are only those of the present replicas."""
    place = Ring._place

    def first_only(self: Ring, *sets: Any) -> Placement:
        found = place(self, *sets)
        return Placement(found.present, found.present, found.stored, found.sizes[:1])

    return [(Ring, "_place", first_only)]


@bug("former replicas unaware", rare="moves", faults=("cut", "stop"), directives=STRICT, **CALM)
def former_replicas_unaware() -> list[Patch]:
    """A change ends before the former replicas know that they are not read any more."""
    return [(RingChanges, "_know_enough", lambda self, ring, knowing: True)]


@bug("old copies lost in cleanup", rare="moves", faults=("kill", "stop"), directives=SLOPPY, **CALM)
def cleanup_loses_copies() -> list[Patch]:
    """A node deletes the copies of partitions that it has left, without asking whether anybody lacks them."""

    def taken(self: Cleanup, holder: str, rows: Any) -> Generator[None, None, bool]:
        yield from ()
        return True

    return [(Cleanup, "_hand_over", taken)]


@bug("reused names get old data", rare="forgetting", faults=(), directives={"anti-entropy-interval": "3"})
def reused_names_get_old_data() -> list[Patch]:
    """A replica checks the copies of a forgotten node against its reaped stamp only if it has no record of the key."""
    may_be_reaped = replica.may_be_reaped
    return [
        (
            replica,
            "may_be_reaped",
            lambda record, *, held, below: not held and may_be_reaped(record, held=held, below=below),
        )
    ]


@bug("forgotten node is read", rare="forgetting", faults=(), directives={"anti-entropy-interval": "3"})
def forgotten_node_is_read() -> list[Patch]:
    """A forgotten node is asked for hinted writes, and is a fallback for others, as soon as it has joined again."""
    plan_recompute = Topology.plan_recompute

    def trusting(self: Topology) -> None:
        self._cluster.has_old_copies = False
        plan_recompute(self)

    return [(LiveNodes, "may_have_old_copies", lambda self, node: False), (Topology, "plan_recompute", trusting)]


@bug(
    "reaped while moving",
    rare="moves",
    faults=("stop",),
    directives={**STRICT, "tombstone-grace": "1"},
    reaps=True,
    **CALM,
)
def reaped_while_moving() -> list[Patch]:
    """Tombstones are deleted while new replicas still copy older versions."""
    find_unrest = Reaper._find_unrest

    def careless(self: Reaper) -> str:
        unrest = find_unrest(self)
        return "" if unrest == "partitions are moving" else unrest

    return [(Reaper, "_find_unrest", careless)]


@bug("votes forgotten", rare="moves", faults=("kill",), directives=STRICT, **CALM)
def votes_forgotten() -> list[Patch]:
    """A node that restarts has forgotten its votes, and votes again."""
    restore = RingPaxos.restore

    def forgetful(self: RingPaxos, content: bytes) -> None:
        disk = msgspec.msgpack.decode(content, type=Votes).disk if content else self.votes.disk
        restore(self, msgspec.msgpack.encode(Votes(disk)))

    return [(RingPaxos, "restore", forgetful)]


@bug("accepted ring ignored", rare="moves", faults=("cut", "kill"), directives=STRICT, **CALM)
def accepted_ring_ignored() -> list[Patch]:
    """A proposer proposes its own ring although a voter has accepted another one."""
    ask = RingPaxos._ask

    def deaf(self: RingPaxos, *arguments: Any) -> Generator[Any, Any, dict[str, Votes]]:
        found = yield from ask(self, *arguments)
        return {node: msgspec.structs.replace(votes, ring=b"") for node, votes in found.items()}

    return [(RingPaxos, "_ask", deaf), (RingPaxos, "unfinished", lambda self: None)]


@bug("id kept without disk", faults=("wipe", "kill"), directives=STRICT, **CALM)
def id_kept_without_disk() -> list[Patch]:
    """A node that has lost its disk takes its old id, and counts as if it had its data."""
    return [(process, "id_of", lambda address, *, disk: id_of(address, disk=0))]


@bug("ring announced unsaved", rare="moves", faults=("power",), directives=STRICT, **CALM)
def ring_announced_unsaved() -> list[Patch]:
    """A vote is answered before it is on the disk."""
    vote = RingPaxos._vote

    def hasty(self: RingPaxos, *arguments: Any) -> None:
        file = self._cluster.votes_file
        when_saved, file.when_saved = file.when_saved, lambda action: action()
        try:
            vote(self, *arguments)
        finally:
            file.when_saved = when_saved

    return [(RingPaxos, "_vote", hasty)]


@bug("lone node founds")
def lone_node_founds() -> list[Patch]:
    """A node that others can reach founds a cluster whenever its disk is empty."""
    return [(founding, "is_loopback", lambda host: True)]


@bug("lowest ballot wins")
def lowest_ballot_wins() -> list[Patch]:
    """Of the rings that voters have accepted, a proposer takes the oldest."""
    ask = RingPaxos._ask

    def reversing(self: RingPaxos, *arguments: Any) -> Generator[Any, Any, dict[str, Votes]]:
        found = yield from ask(self, *arguments)
        order = sorted({votes.accepted for votes in found.values() if votes.ring}, reverse=True)
        ranks = {ballot: (rank, "") for rank, ballot in enumerate(order, 1)}
        return {
            node: msgspec.structs.replace(votes, accepted=ranks.get(votes.accepted, (0, "")))
            for node, votes in found.items()
        }

    return [(RingPaxos, "_ask", reversing)]


@bug("majority of the next ring")
def majority_of_the_next_ring() -> list[Patch]:
    """Nodes that are to leave need not agree."""
    choose = RingPaxos.choose

    def among_staying(self: RingPaxos, wanted: Ring, **_: Any) -> Any:
        return choose(self, wanted, lost=frozenset(member.node for member in wanted.members if not member.weight))

    return [(RingPaxos, "choose", among_staying)]


@bug("both of two vote")
def both_of_two_vote() -> list[Patch]:
    """A ring of two nodes needs both to change."""
    return [(Ring, "voters", property(lambda self: self.nodes(set().union(*self.different_sets))))]


@bug("copied directory votes")
def copied_directory_votes() -> list[Patch]:
    """The ring does not name the directories of its voters."""
    return [(next_ring, "with_disks", lambda ring, disks: ring)]


@bug("lost nodes forgotten at once")
def lost_nodes_forgotten_at_once() -> list[Patch]:
    """A recovery removes the lost nodes from the list of members."""
    without = next_ring.without

    def forgetting(former: Ring, lost: Any) -> Ring:
        ring = without(former, lost)
        return msgspec.structs.replace(
            next_ring.with_members(ring, [each for each in ring.members if each.node not in lost]), epoch=ring.epoch
        )

    return [(next_ring, "without", forgetting)]


@bug("lost nodes waited for")
def lost_nodes_waited_for() -> list[Patch]:
    """A stage waits for a node that was told to leave, however long it is away."""
    return [(downtime, "LOST_S", math.inf)]


@bug("one N for all sets")
def one_n_for_all_sets() -> list[Patch]:
    """Quorums follow `replication-factor` at once, whatever the size of the replica set."""

    def configured(value: Any, n: int, database: int | None) -> Any:
        return quorums_among(value, min(n, int(value.settings.get("replication-factor", 3))), database)._replace(n=n)

    return [(topology, "quorums_among", configured)]


@bug("no fence")
def no_fence() -> list[Patch]:
    """Replicas take reads and writes from nodes with an older ring."""
    return [(frame_handlers, "_NEEDS_EPOCH", frozenset())]


@bug("newcomer read uncompared")
def newcomer_read_uncompared() -> list[Patch]:
    """A new replica counts once it has copied from a single one."""
    return [(Moving, "_has_compared", lambda self, ring: True)]


@bug("only newcomers compare")
def only_newcomers_compare() -> list[Patch]:
    """Replicas that remain are not compared, even if there are fewer of them afterwards."""
    has_compared = Moving._has_compared
    return [
        (Moving, "_has_compared", lambda self, ring: self._local.me not in ring.newcomers or has_compared(self, ring))
    ]


@bug("old comparisons count")
def old_comparisons_count() -> list[Patch]:
    """Comparisons from before the present stage count for it."""
    return [(AntiEntropy, "compared_in", lambda self, epoch: set(self._compared))]


@bug("absent newcomer counts")
def absent_newcomer_counts() -> list[Patch]:
    """A change never goes back to its first stage."""
    return [(RingChanges, "_is_anyone_unreachable", lambda self, unreachable: False)]


@bug("old copies taken back")
def old_copies_taken_back() -> list[Patch]:
    """Copies on a former replica delay neither the deletion of tombstones nor the next change."""
    agrees = Reaper._agrees

    def careless(self: Reaper, candidate: Any, named: set[bytes]) -> bool:
        is_held = self._local.replica.holds[self._local.store.partition(candidate.key)]
        return not is_held or agrees(self, candidate, named)

    return [(Reaper, "_agrees", careless), (RingChanges, "_must_wait", lambda self, ring: False)]


@bug("reaped stamp not copied")
def reaped_stamp_not_copied() -> list[Patch]:
    """A node that copies a partition does not learn up to when its tombstones were deleted."""
    return [(partition_transfer, "raise_reaped_stamp", lambda *_, **__: None)]


@bug("hints kept for removed nodes")
def hints_kept_for_removed_nodes() -> list[Patch]:
    """Hints for a node that has left do not go to the present replicas."""
    return [(Topology, "_set_aside", lambda self, usable: frozenset())]
