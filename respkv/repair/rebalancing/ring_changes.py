"""Decide when the ring changes: which partitions move, and when each stage begins. Pure.

Operators and new nodes only change the list of members. What follows from it is decided here, on the live voter with
the lowest id. If that node dies, the next one continues, because all the state is in the ring and in what the nodes
publish.

Rule 1: one change at a time. Members that join meanwhile are planned together afterwards, because ten single changes
would copy much more data.
Rule 2: a stage waits for every newcomer, and for every other live node that will hold the partitions. It does not wait
for nodes that are down or whose disks are full, as long as the others have every acknowledged write, nor for nodes that
are lost.
Rule 3: no change begins while a member is down, unless it was told to leave. Where its data belongs is not known before
it returns or leaves. Nor does a change begin while a staying node has leftover copies of partitions: it could become
their replica again, and bring back values that were deleted meanwhile.
Rule 4: a member whose disk was lost does not come back: another node runs at its address. It is removed from the ring
automatically. So is a member without partitions once another staying member runs at its address: the former had been
started on an empty directory by mistake.
Rule 5: if a newcomer is down for `ABSENCE_MAX_S`, the change goes back to its first stage, so that writes no longer
wait for that node.
Rule 6: each region has its own quorums, so each is judged alone. A region that gets its first copies, or gives up its
last ones, also waits until enough of the present replicas have sent their copies to the other regions.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Mapping

import msgspec

from respkv.background.local_node import LocalNode
from respkv.cluster.gossip import Membership
from respkv.cluster.published import CLEANUP, DISK, MOVES, REFUSES, RING_EPOCH, machines_of
from respkv.cluster.ring_paxos import CopiedVotersError, RingPaxos
from respkv.ids import NodeId
from respkv.placement import next_ring
from respkv.placement.moves import Move, regional_moves
from respkv.placement.planning import copies_problem, has_wanted_counts, next_counts, plan_sets
from respkv.placement.ring import BOTH, COPY, NO_MACHINES, Machines, Member, ReplicaSet, Ring
from respkv.repair.rebalancing.moving import is_done
from respkv.repair.rebalancing.partition_transfer import sources_needed
from respkv.resp.writer import OK
from respkv.transport.steps import Rest, Steps
from respkv.transport.turn import Turn

TURN_TO_DECIDE_S = 0.5
"""How often a node checks whether it has become the node that decides on changes."""
LOOK_S = 0.1
GATHER_S = 1.0
"""How long the list of members has to stay as it is before partitions move."""
ABSENCE_MAX_S = 10.0
RETRY_S = 1.0


def next_sets(
    ring: Ring, counts: Mapping[str, int], turn: Turn, machines: Machines = NO_MACHINES, *, mends: bool = False
) -> Generator[Rest, None, tuple[ReplicaSet, ...]]:
    """Compute the next replica sets, with `counts` copies in each region. Yields between the steps."""
    steps = plan_sets(ring, counts, machines, mends=mends)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            sets: tuple[ReplicaSet, ...] = end.value
            return sets
        yield Rest(turn.now)


def unready(ring: Ring, membership: Membership, live: frozenset[NodeId]) -> list[NodeId]:
    """Return the staying members that block a change: they are down, or have not finished their cleanup."""
    staying = [member.node for member in ring.members if member.weight]
    return [
        node for node in staying if node not in live or membership.application_value(node, CLEANUP) != f"{ring.epoch}.0"
    ]


class RingChanges:
    """Proposes the next ring: starts moves, advances their stages, and removes members that were replaced."""

    def __init__(self, local: LocalNode, ring_paxos: RingPaxos) -> None:
        self._local = local
        self._ring_paxos = ring_paxos
        self._look_at = 0.0
        self._is_proposing = False
        self._epoch = -1
        self._since = 0.0
        """When this node first saw the present ring."""
        self._moves: frozenset[Move] | None = None
        """The moves of the current ring, computed on first use."""
        self._unreachable_since: dict[NodeId, float] = {}
        self._told: set[str] = set()
        """The messages already logged for this ring. Without a majority, the same change is retried every second."""

    def next_due(self) -> float:
        return math.inf if self._is_proposing else self._look_at

    def tick(self) -> None:
        assert not self._is_proposing
        local, ring = self._local, self._local.cluster.ring
        now = local.turn.now
        self._look_at = now + LOOK_S
        if self._epoch != ring.epoch:
            self._epoch, self._since = ring.epoch, now
            self._told.clear()
            self._moves = None
        if not local.cluster.is_bootstrapped:
            return
        if local.cluster.decides_changes():
            if problem := local.live.why_split():
                self._tell("warning", problem)
            steps = self._next(ring)
        else:
            self._look_at = now + TURN_TO_DECIDE_S
            # Any node may propose this, because a new node that decides may never have learned the lost member's
            # address.
            displaced = self._without_displaced(ring, after_s=2 * ABSENCE_MAX_S)
            steps = self._ring_paxos.choose(displaced) if displaced else None
        if steps:
            self._is_proposing = True
            local.operations.start(steps, on_done=self._ended)

    def _ended(self, reply: bytes) -> None:
        self._is_proposing = False
        self._look_at = self._local.turn.now + (0.0 if reply == OK else RETRY_S)

    def _next(self, ring: Ring) -> Steps | None:
        """Return the steps to the next ring, or None if the present one is right for now."""
        if unfinished := self._ring_paxos.unfinished():
            return self._ring_paxos.choose(unfinished)
        if disks := self._new_disks(ring):
            return self._name(disks, ring)
        if displaced := self._without_displaced(ring, after_s=ABSENCE_MAX_S):
            return self._ring_paxos.choose(displaced)
        if ring.stage:
            stage = self._next_stage(ring)
            return None if stage is None else self._ring_paxos.choose(next_ring.at_stage(ring, stage))
        if elsewhere := self._in_other_zones(ring):
            return self._ring_paxos.choose(next_ring.with_members(ring, elsewhere, is_due=False))
        if self._local.turn.now - self._since < GATHER_S:
            return None
        if problem := copies_problem(ring.members, self._local.cluster.settings.replication_factor):
            self._tell("warning", f"no partitions move: {problem}. Lower replication-factor")
            return None
        is_due = ring.is_due or not self.has_wanted_counts(ring)
        return self._plan(ring) if is_due and not self._must_wait(ring) else None

    def _without_displaced(self, ring: Ring, *, after_s: float) -> Ring | None:
        """Return the next ring if a new node runs at the address of a member that is down, or else None.

        The member may have moved, and be about to return. So it has to be down for `after_s`, and is only forgotten
        once it holds nothing. A node that holds partitions does not count as new, because restarted containers may swap
        addresses. Such a node displaces only a member without partitions, and only if it is not leaving itself.
        """
        local = self._local
        if local.turn.now - self._since < after_s:
            return None
        displaced = local.membership.displaced()
        staying = {member.node for member in ring.members if member.weight} if displaced else set()
        leaving = {
            node: other
            for node, other in displaced.items()
            if node in staying and (other not in ring.holders or (other in staying and node not in ring.holders))
        }
        for node, other in leaving.items():
            advice = f"If that returns and is to stay: RESPKV WEIGHT {node[:8]} 1"
            self._tell(
                "notice", f"{other[:8]} takes the place of {node[:8]}, which is down and had the same address. {advice}"
            )
        if leaving:
            return next_ring.with_weights(ring, dict.fromkeys(leaving, 0))
        gone = displaced.keys() - ring.active
        return (
            next_ring.with_members(ring, [member for member in ring.members if member.node not in gone], is_due=False)
            if gone
            else None
        )

    def _must_wait(self, ring: Ring) -> bool:
        """Return whether a staying member is down, or still has leftover copies from an earlier change."""
        live = self._local.live.usable()
        staying = {member.node for member in ring.members if member.weight}
        unreachable = staying - live
        for node in sorted(unreachable):
            self._tell(
                "warning",
                f"no data moves while {node[:8]} is down. Start it, or ask `respkv status` what to do",
            )
        return bool(unready(ring, self._local.membership, live))

    def _tell(self, level: str, text: str) -> None:
        """Log a message, at most once for each ring."""
        if text not in self._told:
            self._told.add(text)
            self._local.turn.events.append((level, text))

    def has_wanted_counts(self, ring: Ring) -> bool:
        return has_wanted_counts(ring, self._local.cluster.settings.replication_factor)

    def _plan(self, ring: Ring) -> Steps:
        """Work out the next replica sets in small steps, and begin to move partitions."""
        assert not ring.stage  # The ring has one change at a time.
        counts = next_counts(ring, self._local.cluster.settings.replication_factor)
        machines = machines_of(self._local.membership, ring.places)
        sets = yield from next_sets(ring, counts, self._local.turn, machines)
        yield Rest(self._local.turn.now)
        following = next_ring.moving_to(ring, sets)
        yield Rest(self._local.turn.now)
        return (yield from self._ring_paxos.choose(following))

    def _new_disks(self, ring: Ring) -> dict[NodeId, str]:
        """Return the new directory ids of the nodes that were started on a copied directory.

        The votes of these nodes count again once the ring has their new ids.
        """
        membership = self._local.membership
        changed = {}
        for member in ring.members:
            disk = membership.application_value(member.node, DISK)
            if (
                member.disk
                and isinstance(disk, str)
                and disk not in {"", member.disk}
                and not self._local.live.lacks_data(member.node)
            ):
                changed[member.node] = disk
        return changed

    def _name(self, disks: Mapping[NodeId, str], ring: Ring) -> Steps:
        """Propose a ring with the new directory ids of these nodes."""
        named = next_ring.with_members(ring, next_ring.with_disks(ring, disks).members, is_due=False)
        try:
            return (yield from self._ring_paxos.choose(named))
        except CopiedVotersError as error:
            self._tell("warning", str(error))
            raise

    def _in_other_zones(self, ring: Ring) -> list[Member]:
        """Return the members with their current zones, or an empty list if the ring is up to date.

        Data moves only when an operator asks for it, because several nodes often get new zones one after the other.
        """
        zones = self._local.membership.zones()
        if all(zones.get(member.node, member.zone) == member.zone for member in ring.members):
            return []
        return [msgspec.structs.replace(member, zone=zones.get(member.node, member.zone)) for member in ring.members]

    # --- When a stage is complete.

    def _next_stage(self, ring: Ring) -> int | None:
        local = self._local
        published = local.membership.application_value
        live = local.live.usable()
        if ring.stage == BOTH and self._is_anyone_unreachable(ring.newcomers - live):
            return COPY
        done = frozenset(node for node in live if is_done(published(node, MOVES), ring.epoch))
        if not ring.newcomers <= done:
            return None
        if ring.stage == COPY:
            return BOTH
        if self._moves is None:
            self._moves = regional_moves(ring)
        knowing = frozenset(node for node in live if node == local.me or published(node, RING_EPOCH) == ring.epoch)
        storing = frozenset(node for node in live if not published(node, REFUSES))
        moving = [move for move in self._moves if move.present != move.following]
        giving = [move for move in self._moves if move.takers(local.live.lost)]
        holders = {node for move in moving for node in move.following}.union(*(move.present for move in giving))
        are_ready = holders & storing <= done and self._can_read(moving, done) and self._know_enough(moving, knowing)
        return BOTH + 1 if are_ready and self._have_given(giving, done) else None

    def _is_anyone_unreachable(self, unreachable: frozenset[NodeId]) -> bool:
        now = self._local.turn.now
        self._unreachable_since = {node: self._unreachable_since.get(node, now) for node in unreachable}
        return any(now - since >= ABSENCE_MAX_S for since in self._unreachable_since.values())

    def _know_enough(self, moves: list[Move], knowing: frozenset[NodeId]) -> bool:
        """Return whether enough of the present replicas refuse reads that ignore the newcomers."""
        return self._meet_all_reads(knowing | self._local.live.lost, {(move.partition, move.present) for move in moves})

    def _can_read(self, moves: list[Move], done: frozenset[NodeId]) -> bool:
        """Return whether every read quorum of the next replica sets includes a node that has finished comparing."""
        return self._meet_all_reads(done, {(move.partition, move.following) for move in moves})

    def _meet_all_reads(self, nodes: frozenset[NodeId], sets: set[tuple[int, frozenset[NodeId]]]) -> bool:
        """Return whether every read quorum of these (partition, replica set) pairs includes one of `nodes`."""
        quorums = self._local.table.quorums
        return all(
            len(replicas & nodes) > len(replicas) - quorums(partition, replicas=len(replicas)).r
            for partition, replicas in sets
            if replicas
        )

    def _have_given(self, moves: list[Move], done: frozenset[NodeId]) -> bool:
        """Return whether the current replicas in `done` together have every acknowledged write of their region."""
        quorums, lost = self._local.table.quorums, self._local.live.lost
        return all(
            len(move.present & done) >= sources_needed(quorums(move.partition, replicas=len(move.present)))
            for move in moves
            if not move.present <= done | lost
        )
