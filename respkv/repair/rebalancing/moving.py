"""This node's part in a change of the ring: it copies and compares the partitions that move to it. Pure.

`placement.ring` has the stages. In each stage a node publishes its progress, and `ring_changes` starts the next stage.
A *newcomer* is a node that becomes a replica of a partition.

Rule 1: a newcomer reads each partition once, from one replica. Comparing hash trees finds what that replica lacked, and
the writes of coordinators that did not know of the newcomer yet.
Rule 2: a comparison counts only if both nodes knew of the stage when it began. From then on they refuse writes from
nodes that do not know of it.
Rule 3: the end of a stage is published when the copies are on the disk. After a restart, the partitions that were not
finished are copied again.
Rule 4: the Paxos state of a group (its promise and its proposal) is fetched separately, because a comparison skips
records that keep changing.
Rule 5: each region moves its own copies. If a region has none of a partition, or gives up its last ones, the present
replicas give it to the other regions in the second stage (see `regions.comparisons`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial

from respkv.background.local_node import LocalNode
from respkv.cluster.published import DONE, MOVED_KEYS, MOVES, MOVES_SINCE, encode_progress
from respkv.consensus.rounds import Rounds
from respkv.placement.moves import Move, regional_moves
from respkv.placement.ring import BOTH, COPY, Ring
from respkv.repair.anti_entropy.schedule import AntiEntropy
from respkv.repair.rebalancing.copy_progress import FinishedPartitions
from respkv.repair.rebalancing.partition_transfer import PartitionTransfer, sources_needed
from respkv.transport.steps import Steps

MOVED_FILE = "moved-partitions"
LOOK_S = 0.1


class Moving:
    """Does this node's work in the current stage of a move, and publishes its progress."""

    def __init__(
        self,
        local: LocalNode,
        anti_entropy: AntiEntropy,
        *,
        has_compared_far: Callable[[Collection[str], int], bool],
        set_aside: Callable[[], int],
    ) -> None:
        """`has_compared_far` is `has_compared` of `regions.comparisons`. `set_aside` returns `Rebuild.set_aside`."""
        self._set_aside = set_aside
        self._local = local
        self._anti_entropy = anti_entropy
        self._has_compared_far = has_compared_far
        self._epoch = -1
        """The epoch of the ring whose stage this node is working on."""
        self._transfer: PartitionTransfer | None = None
        self._is_done = self._is_ending = False
        self._look_at = 0.0
        self._lacking_ballots: set[int] = set()
        """The groups whose promise and proposal this node has yet to fetch in this stage."""
        self._is_fetching = False
        self._moves: frozenset[Move] = frozenset()
        self._began_s = 0
        """When the present transfer began, in unix seconds."""
        self.finished = FinishedPartitions(MOVED_FILE, turn=local.turn)
        """The partitions copied so far in this move. They are kept across epochs, because each node that joins
        meanwhile makes a new ring."""

    def next_due(self) -> float:
        ring = self._local.cluster.ring
        return self._look_at if ring.stage or self._epoch != ring.epoch else math.inf

    def tick(self) -> None:
        local, ring = self._local, self._local.cluster.ring
        if self._epoch != ring.epoch:
            # Start the work in the next turn, because this turn has already had to install the new ring.
            self._begin(ring)
            return
        self._look_at = local.turn.now + LOOK_S
        if not self._is_done and not self._is_ending and not local.live.lacks_data(local.me) and self._has_all(ring):
            self._is_ending = True
            local.turn.when_durable(partial(self._end, ring.epoch))
        local.membership.publish(MOVES, f"{ring.epoch}.{DONE if self._is_done else self.percent()}")
        if self._transfer is not None:
            self._note_finished(self._transfer, at_once=False)
            self._publish_keys(self._transfer)

    def _copy_name(self) -> str:
        return f"{self._local.me}.{self._set_aside()}"

    def _note_finished(self, transfer: PartitionTransfer, *, at_once: bool) -> None:
        self.finished.note(self._copy_name(), transfer.finished, total=transfer.progress.total(), at_once=at_once)

    def _publish_keys(self, transfer: PartitionTransfer) -> None:
        publish, now_s = self._local.membership.publish, self._local.turn.wall_ms // 1000
        keys, resumed = transfer.progress.keys(), transfer.progress.resumed_keys
        publish(MOVED_KEYS, encode_progress(keys))
        if keys and resumed and not self._is_done:
            # `status` estimates the time left from the progress and the time at which the copy began. After a restart,
            # publish the time at which it would have begun if all keys had been copied at the present pace.
            publish(MOVES_SINCE, now_s - (now_s - self._began_s) * keys[0] // max(keys[0] - resumed, keys[0] // 100, 1))

    def _begin(self, ring: Ring) -> None:
        if self._transfer is not None:
            self._transfer.is_over = True
            self._note_finished(self._transfer, at_once=True)
            self._local.membership.publish(MOVED_KEYS, "")
            self._transfer = None
        if not ring.stage:
            self.finished.clear()
        self._epoch = ring.epoch
        self._moves = regional_moves(ring) if ring.stage == BOTH else frozenset()
        self._is_done = self._is_ending = False
        self._local.membership.publish(MOVES, "")
        moving = {ring.group_of(ring.partitions_of_set(number)[0]) for number in self._joined(ring)}
        self._lacking_ballots = moving.intersection(ring.deciding) if ring.stage == BOTH else set()
        if ring.stage == COPY:
            local, finished = self._local, self.finished.of(self._copy_name())
            wanted, total = ring.gained_by(local.me), self.finished.total_of(self._copy_name())
            self._transfer = PartitionTransfer(
                local, wanted, sources_needed=lambda _: 1, finished=finished, earlier_total=total
            )
            self._began_s = local.turn.wall_ms // 1000
            local.membership.publish(MOVES_SINCE, self._began_s)
            if total:
                # Otherwise the first gossip after a restart would say that nothing is copied.
                local.membership.publish(MOVES, f"{ring.epoch}.{self.percent()}")
                self._publish_keys(self._transfer)

    def _end(self, epoch: int) -> None:
        self._is_done = self._is_done or epoch == self._epoch
        self._look_at = self._local.turn.now

    def percent(self) -> int:
        return 99 if self._transfer is None else min(self._transfer.progress.percent(), 99)

    def _has_all(self, ring: Ring) -> bool:
        """Return whether this node has done its part of the stage."""
        if self._transfer is not None:
            return self._transfer.tick()
        if self._lacking_ballots and not self._is_fetching:
            self._is_fetching = True
            self._local.operations.start(self._fetch_ballots(ring), on_done=self._fetched)
        return ring.stage != BOTH or (self._has_given(ring) and not self._lacking_ballots and self._has_compared(ring))

    def _joined(self, ring: Ring) -> list[int]:
        """Return the numbers of the replica sets that move, and that this node will belong to."""
        me = ring.places.get(self._local.me)
        return [number for number, following in ring.moves if me in following]

    def _fetch_ballots(self, ring: Ring) -> Steps:
        local = self._local
        for group in sorted(self._lacking_ballots):
            home = ring.layout.first(group)
            present = set(ring.placements[home].present) - local.live.lost
            live = sorted(present & local.live.usable())
            shown = (yield from Rounds(group, local.operations, local.acceptor).collect(live)) if live else {}
            pairs = [word for each in shown.values() for word in each]
            yield from local.when_loaded(pairs[::2], partial(local.replica.take_held, pairs))
            needed = min(sources_needed(local.table.quorums(home)), len(present))
            if self._epoch == ring.epoch == local.table.ring.epoch and len(shown) >= needed:
                self._lacking_ballots.discard(group)
        return b""

    def _fetched(self, _: bytes) -> None:
        self._is_fetching = False

    def _has_compared(self, ring: Ring) -> bool:
        """Return whether this node was compared with enough present replicas of each partition that it will hold."""
        local = self._local
        live = {node for node in local.live.usable() if not local.live.lacks_data(node)}
        compared = {local.me, *self._anti_entropy.compared_in(ring.epoch)}
        groups = {
            (move.present - local.live.lost, sources_needed(local.table.quorums(move.partition)))
            for move in self._moves
            if local.me in move.following and move.present != move.following
        }
        return all(
            group & live <= compared and len(group & compared) >= min(needed, len(group)) for group, needed in groups
        )

    def _has_given(self, ring: Ring) -> bool:
        """Return whether this node has given its copies to the regions that depend on them."""
        local = self._local
        regions = {
            region for move in self._moves if local.me in move.present for region in move.takers(local.live.lost)
        }
        return self._has_compared_far(regions, ring.epoch)


def progress_of(published: object, epoch: int) -> str:
    """Return a node's progress in the stage of this epoch: a percentage, `done`, or "" if it has not begun."""
    if not isinstance(published, str):
        return ""
    at, _, how_far = published.partition(".")
    return how_far if at == str(epoch) else ""


def is_done(published: object, epoch: int) -> bool:
    return progress_of(published, epoch) == DONE
