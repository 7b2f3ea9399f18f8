"""Copy all data from the other replicas to a node that lacks data, before it counts for quorums again. Pure.

A node lacks data if its directory is new or was emptied, if its log was damaged, or if it is marked: it was down for
too long (see `downtime`), or an operator asked for it. In a new cluster no node has data, so its members are done as
soon as they have met.

Rule 1: until the copy is complete, this node stores writes, but its acknowledgements and answers do not count.
Rule 2: a marked node restarts, and *sets aside* its data at startup, so that it begins empty. A small file keeps the
stamp of the mark, so that this happens once. When the copy is complete, the node removes its mark from the shared
config.
Rule 3: a damaged node marks itself if the other replicas have everything that was acknowledged, because its own records
may be older than tombstones that were purged everywhere. Otherwise it keeps them, and merges what the others have.
Rule 4: the copy is complete when it is on the disk, because it is never checked again.
Rule 5: a node that may have been down for too long is *held*: it does not count until it has the same shared config as
a majority of the cluster or of its region. No tombstone is purged without that node before all of them know that it is
marked.
Rule 6: a copied directory may lack promises and proposals, so it counts as damaged on a replica of a linearizable
database. The ring in the copy may be old too, so this applies to each ring until all members have the same one.
Rule 7: only the replicas in a node's own region can show that it may be marked. The others may lack its last writes.
Rule 8: if the other replicas were compared before the mark, each acknowledged write is on W of them, and not on W - 1.
So one source fewer is enough, and a second node that is down does not keep this one from counting.
Rule 9: a directory is *outdated* if it is a copy, and the original has written or voted since (see
`node.membership.positions`). It counts as damaged. If rule 3 does not let the node mark itself, it first sends the
other replicas the records that cannot have been deleted. It keeps its records and merges only if some partition has no
complete replica, and then deleted keys can return.
Rule 10: after a restart, the rebuild continues with the partitions that it had not finished, unless the directory is
damaged or a copy. The hidden records of Paxos are always read again.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.cluster.members import MemberState
from respkv.config.shared_config import is_marked_after_comparison, mark_of, marked_nodes
from respkv.ids import NodeId
from respkv.repair.rebalancing.copy_progress import FinishedPartitions
from respkv.repair.rebalancing.partition_transfer import PartitionTransfer, sources_needed
from respkv.repair.rebuilding.lone_writes import LoneWrites
from respkv.storage.small_files import COPIED_NAME, COPY, OUTDATED_COPY

SET_ASIDE_FILE = "set-aside"
REBUILT_FILE = "rebuilt-partitions"
REPORT_S = 2.0
LOOK_S = 0.1
SETTLE_S = 0.5
"""How often a node with an outdated directory checks what to do with its records. The check visits every partition, and
must leave time for handing over the records."""
DAMAGE_PATIENCE_S = 3.0


class Rebuild:
    """Copies what this node lacks, and decides whether its answers count for quorums."""

    def __init__(
        self,
        local: LocalNode,
        *,
        on_change: Callable[[], None],
        on_complete: Callable[[], None],
        restart: Callable[[], None],
        lone_writes: LoneWrites,
    ) -> None:
        """Start with a node that has all its data.

        `on_change` is called when `lacks_data` or `is_held` may have changed.
        """
        self._local = local
        self._on_change = on_change
        self._on_complete = on_complete
        self._restart = restart
        self._lone_writes = lone_writes
        self._is_copy = False
        """Whether the directory is a copy that may lack Paxos promises and proposals. If so, this node is rebuilt as
        soon as it shares a linearizable database with other replicas (rule 6)."""
        self._is_outdated = False
        """Whether the directory is an outdated copy, and it is still undecided whether its records are kept (rule
        9)."""
        self._awaited: set[NodeId] = set()
        """The down replicas that an outdated node waits for, and that it has already named in the log."""
        self._transfer: PartitionTransfer | None = None
        self.finished = FinishedPartitions(REBUILT_FILE, turn=local.turn)
        self._epoch = 0
        """The epoch of the ring for which `_transfer` copies."""
        self._is_restarting = self._is_finishing = False
        self._look_at = 0.0
        self._waiting_since: float | None = None
        """Since when enough other replicas have been up to decide what happens to a damaged or outdated directory."""
        self.needed = False
        self.is_damaged = False
        """Whether the directory was damaged or is a copy, and may still have old records."""
        self.is_held = False
        """Whether this node waits to hear if it is marked."""
        self.set_aside = 0
        """The stamp of the last mark for which this node has set aside its data."""

    @property
    def lacks_data(self) -> bool:
        """Whether the answers of this node must not count."""
        return self.needed or self.is_held

    @property
    def is_new(self) -> bool:
        """Whether this node has nothing yet, or only a part of what it copies from the others."""
        return self.needed and not self.is_damaged

    @property
    def may_set_aside(self) -> bool:
        """Whether no other node may copy from this one, because its data may have to be set aside."""
        return self.is_held or self._is_outdated or self._mark() > self.set_aside

    def _mark(self) -> int:
        return mark_of(self._local.cluster.config, self._local.me)

    def begin(self, reason: str, *, is_damaged: bool = False) -> None:
        """Begin a rebuild. This node does not count for quorums until the rebuild is complete."""
        self.needed = True
        self.is_damaged = is_damaged
        self._waiting_since = None
        self._cancel()
        self._on_change()
        self._local.turn.events.append(
            ("warning", f"rebuilding from the other replicas, and not counting until that is done: {reason}")
        )

    def hold(self, reason: str) -> None:
        """Stop counting for quorums until it is known whether this node is marked."""
        self.is_held = True
        self._on_change()
        text = f"this node does not count until it has heard from a majority whether it must be rebuilt: {reason}"
        self._local.turn.events.append(("warning", text))

    def note_copy(self, *, is_accepted: bool) -> None:
        """Note that the directory is a copy. With `is_accepted`, the operator wants it used as it is."""
        self._is_copy = True
        if is_accepted:
            self._trust_copy()
        self.follow_ring()

    def note_outdated(self, evidence: str) -> None:
        """Start a rebuild because the directory is an outdated copy. With `accept-data-loss`, use it as it is."""
        local, reason = self._local, f"its directory is an old copy or snapshot, and {evidence}"
        if local.cluster.settings.accept_data_loss:
            self.note_copy(is_accepted=True)
            text = f"accept-data-loss: this node counts although {reason}. Deleted keys may return, and writes be lost"
            local.turn.events.append(("warning", text))
            return
        self._is_copy = self._is_outdated = True
        self._local.turn.save(COPIED_NAME, OUTDATED_COPY)
        local.membership.publish(published.OUTDATED, 1)
        self.begin(reason, is_damaged=True)

    def follow_ring(self) -> None:
        """Start a rebuild if the directory is a copy and this node shares a linearizable database (rule 6).

        Call this before the node answers any request under a new ring.
        """
        if self._is_copy and not self.is_damaged and self._shares_linearizable():
            self.begin("its directory is a copy, and it is a replica of a linearizable database", is_damaged=True)

    def _shares_linearizable(self) -> bool:
        """Return whether this node and others are replicas of a linearizable database."""
        ring = self._local.cluster.ring
        sets = [ring.placements[ring.layout.first(group)].stored for group in ring.deciding]
        return any(self._local.me in replicas and len(replicas) > 1 for replicas in sets)

    def _all_have_this_ring(self) -> bool:
        local, ring = self._local, self._local.cluster.ring
        others = ring.active - local.live.lost - {local.me}
        epochs = {local.membership.application_value(node, published.RING_EPOCH) for node in others}
        return others <= local.live.usable() and epochs <= {ring.epoch}

    def _trust_copy(self) -> None:
        self._is_copy = False
        self._local.turn.save(COPIED_NAME, b"")

    def tick(self) -> None:
        now, mark = self._local.turn.now, self._mark()
        self._look_at = now + LOOK_S
        if mark > self.set_aside:
            self._set_aside()
            return
        if self.is_held:
            self._judge()
        if self._is_copy and not self.needed and self._all_have_this_ring():
            self._trust_copy()
        if self._is_outdated:
            self._settle_outdated()
        elif self.needed and self._local.cluster.ring.epoch:
            self._copy(may_finish=not self.is_damaged or bool(mark) or not self._marks_itself())
        elif mark and not self.is_held:
            self._look_at = now + REPORT_S
            self._local.operations.start(self._local.cluster.report_rebuilt(self.set_aside))

    def next_due(self) -> float:
        return self._look_at if self.lacks_data or self._is_copy or self._mark() else math.inf

    def _set_aside(self) -> None:
        """Restart once the mark is on disk. Until then, no request may use the data of this node."""
        if not self.lacks_data:
            self.is_held = True
            self._on_change()
        if self._local.cluster.is_saved() and not self._is_restarting and self._lone_writes.are_handed_over():
            self._is_restarting = True
            self._local.turn.events.append(
                ("warning", "this node must be rebuilt, so it restarts and sets aside its data")
            )
            self._restart()

    def _judge(self) -> None:
        """End the hold once a majority has the same shared config as this node, in which it is not marked."""
        assert self._mark() <= self.set_aside  # Rule 2: only a restart ends the hold of a marked node.
        local, name = self._local, published.CONFIG_HASH
        agrees_with_region = local.is_with_its_region() and self._all_agree(name)
        if self._agrees_with_majority(name) or agrees_with_region or not local.cluster.settings.max_downtime:
            self.is_held = False
            self._on_change()
            self._local.turn.events.append(("notice", "this node need not be rebuilt, so it counts again"))

    def _agrees_with_majority(self, name: str) -> bool:
        """Return whether a majority of the nodes is up, and all of them have published the same value under a name."""
        return self._local.live.has_majority() and self._all_agree(name)

    def _all_agree(self, name: str) -> bool:
        return len({self._local.membership.application_value(node, name) for node in self._local.live.usable()}) == 1

    def _marks_itself(self) -> bool:
        """Return whether the other live replicas have all acknowledged writes.

        Once that has been true for a while, mark this node.
        """
        is_dispensable = not self.objection(self._local.me, among=self._local.live.usable())
        if self._has_lasted(is_met=is_dispensable):
            self._local.operations.start(self._local.cluster.mark(self._local.me))
        return is_dispensable

    def _has_lasted(self, *, is_met: bool) -> bool:
        """Return whether a condition has held for long enough that other nodes have published what they lack."""
        now, interval_s = self._local.turn.now, self._local.cluster.settings.gossip_interval / 1000
        if not is_met:
            self._waiting_since = None
            return False
        if self._waiting_since is None:
            self._waiting_since = now
        return now - self._waiting_since >= max(DAMAGE_PATIENCE_S, 5 * interval_s)

    def _settle_outdated(self) -> None:
        """Decide whether an outdated node marks itself, first hands over its records, or keeps them (rule 9).

        This waits until the other replicas are up. The rebuild that follows would have to wait for them anyway.
        """
        local, usable = self._local, self._local.live.usable()
        self._look_at = local.turn.now + SETTLE_S
        # One partition stands for all that have the same replicas.
        held = [some[0] for _, some in local.table.whole.groups if local.me in local.table.primaries(some[0])]
        is_dispensable = not self.objection(local.me, among=usable)
        unreachable = {node for partition in held for node in self._other_replicas(partition)} - usable
        self._report_awaited(set() if is_dispensable else unreachable)
        if not self._has_lasted(is_met=is_dispensable or not unreachable):
            return
        if not is_dispensable and not all(map(self._takers, held)):
            self._is_outdated = False
            text = "no other node has a complete copy of some keys, so this node keeps its old records and merges them"
            local.turn.events.append(("warning", f"{text}. Keys that were deleted since its copy was made may return"))
        elif is_dispensable or self._lone_writes.is_all_handed_over(self._takers):
            local.operations.start(local.cluster.mark(local.me))

    def _report_awaited(self, unreachable: set[NodeId]) -> None:
        down = {node for node in unreachable if self._local.membership.state_of(node) is MemberState.DOWN}
        if down - self._awaited:
            names = ", ".join(sorted(node[:8] for node in down))
            text = f"the rebuild waits for {names}. Start these nodes, or let them leave if they are lost for ever"
            self._local.turn.events.append(("warning", text))
        self._awaited = down

    def _other_replicas(self, partition: int) -> list[NodeId]:
        """Return the other replicas in this region. If none is complete, add the replicas in other regions."""
        local = self._local
        near = [node for node in local.table.primaries(partition) if node != local.me and node not in local.live.lost]
        if not all(map(local.live.lacks_data, near)):
            return near
        return near + [node for node in local.far_replicas(partition) if node not in local.live.lost]

    def _takers(self, partition: int) -> list[NodeId]:
        """Return the live, complete replicas that can filter outdated records. Releases up to 0.6.0 cannot."""
        live, published_by = self._local.live, self._local.membership.application_value
        return [
            node
            for node in self._other_replicas(partition)
            if node in live.usable() and not live.lacks_data(node) and published_by(node, published.POSITION)
        ]

    def is_redundant(self) -> bool:
        """Return whether the other replicas that are up and complete have every acknowledged write of this node."""
        local = self._local
        return local.cluster.is_bootstrapped and not self.objection(local.me, among=local.live.usable())

    def objection(self, member: NodeId, *, among: frozenset[NodeId] | None = None) -> str:
        """Return why a node must not be marked, or "".

        Of the other nodes, only those in `among` count, or all if it is None. A marked node sets aside all its data. It
        must not have the last copy of an acknowledged write.
        """

        def lacks_data(node: NodeId) -> bool:
            return self.lacks_data if node == self._local.me else self._local.live.lacks_data(node)

        table = self._local.table
        members = self._local.cluster.members
        # Nodes that lack data may have acknowledged writes that only this member still has.
        whole = {node for node in members - marked_nodes(self._local.cluster.config) - {member} if not lacks_data(node)}
        if among is not None:
            whole &= among
        ring = table.whole.regional(table.whole.region_of(member))
        for partition, placement in enumerate(ring.placements):
            primaries = placement.present
            count = None if table.routes[partition].is_linearizable else ring.replica_count
            quorum = table.quorums(partition, replicas=count)
            needed = quorum.n - quorum.w + 1
            if member in primaries and len(whole.intersection(primaries)) < needed:
                left = len(whole.intersection(primaries))
                database = table.ring.layout.database(partition)
                is_usual = quorum == table.cluster_quorums or (table.has_regions and not database)
                keys = "some keys" if is_usual else f"the keys of database {database}"
                where = " in its region" if table.has_regions and count else ""
                return (
                    f"{keys} have only {left} other complete replicas{where}, "
                    f"and {needed} are needed to have all acknowledged writes"
                )
        return ""

    def _copy(self, *, may_finish: bool) -> None:
        ring, table = self._local.cluster.ring, self._local.table
        if self._transfer is None or ring.epoch != self._epoch:
            # A node that lost everything learns from the others which partitions it holds.
            self._cancel()
            self._epoch = ring.epoch
            held = [partition for partition in ring.partitions if self._local.me in table.primaries(partition)]
            self._transfer = PartitionTransfer(
                self._local,
                held,
                sources_needed=self._sources_needed,
                finished=self._finished_earlier(),
                earlier_total=self.finished.total_of(self._copy_name()),
            )
        is_copied = self._transfer.tick()
        if self._may_resume():
            self.finished.note(self._copy_name(), self._transfer.finished, total=self._transfer.progress.total())
        self._local.membership.publish(
            published.REBUILT_KEYS, published.encode_progress(self._transfer.progress.keys())
        )
        # With a single replica there is nothing to copy, but the cluster may have another ring by now.
        if is_copied and may_finish and not self._is_finishing and self._agrees_with_majority(published.RING_EPOCH):
            self._is_finishing = True
            self._local.turn.when_durable(partial(self._finish, self._transfer))

    def _copy_name(self) -> str:
        return f"{self._local.me}.{self.set_aside}.{self._epoch}"

    def _may_resume(self) -> bool:
        return not self.is_damaged and not self._is_copy

    def _finished_earlier(self) -> dict[int, int]:
        """Return the partitions that need not be copied again (rule 10)."""
        if not self._may_resume():
            self.finished.clear()
        is_hidden = self._local.store.layout.is_hidden
        return {each: size for each, size in self.finished.of(self._copy_name()).items() if not is_hidden(each)}

    def _cancel(self) -> None:
        if self._transfer is not None:
            self._transfer.is_over = True
        self._transfer = None
        self._is_finishing = False

    def _sources_needed(self, partition: int) -> int:
        """Return from how many replicas a partition must be read.

        In a linearizable database that is all of them, because the leader may still count an answer that this node has
        forgotten.
        """
        table = self._local.table
        quorums = table.quorums(partition)
        if table.routes[partition].is_linearizable:
            return quorums.n
        is_compared = is_marked_after_comparison(self._local.cluster.config, self._local.me)
        if is_compared and not table.reachable.issuperset(table.primaries(partition)):
            return max(sources_needed(quorums) - 1, 1)
        return sources_needed(quorums)

    def _finish(self, transfer: PartitionTransfer) -> None:
        if transfer.is_over or self._mark() > self.set_aside:
            return
        if self._is_copy and self._shares_linearizable():
            self._trust_copy()
        if self._local.membership.application_value(self._local.me, published.OUTDATED):
            self._local.membership.publish(published.OUTDATED, 0)
            self._local.turn.save(COPIED_NAME, COPY if self._is_copy else b"")
        assert self.needed  # Rule 1: this node has not counted during the copy.
        self.needed = self.is_damaged = False
        self.finished.clear()
        self._local.membership.publish(published.REBUILT_KEYS, "")
        self._on_change()
        self._on_complete()
        self._local.turn.events.append(("notice", f"rebuild complete: copied {transfer.keys_total} records"))
