"""This node's part in a change of the ring: it copies and compares the partitions that move to it. Pure.

`placement.ring` has the stages. In each stage a node publishes how far it is, and `ring_changes` starts the next one.

Rule 1: a newcomer reads each partition once, from one replica. Comparing hash trees finds what that replica lacked, and
what nodes have written meanwhile that did not know the newcomer yet.
Rule 2: a comparison counts only if both nodes knew of the stage when it began. From then on they refuse writes of nodes
that do not.
Rule 3: progress is published when the copies are on the disk. After a restart it begins again, and hash trees show what
is missing.
"""

from __future__ import annotations

import math
from functools import partial

from respkv.cluster.published import DONE, MOVES, MOVES_SINCE
from respkv.placement.ring import BOTH, COPY, Ring
from respkv.repair.anti_entropy import AntiEntropy
from respkv.repair.local_node import LocalNode
from respkv.repair.partition_transfer import PartitionTransfer, sources_needed

LOOK_S = 0.1


class Moving:
    """Works on the present stage."""

    def __init__(self, local: LocalNode, anti_entropy: AntiEntropy) -> None:
        self._local = local
        self._anti_entropy = anti_entropy
        self._epoch = -1
        """The ring that this node works for."""
        self._transfer: PartitionTransfer | None = None
        self._is_done = self._is_ending = False
        self._look_at = 0.0

    def next_due(self) -> float:
        ring = self._local.cluster.ring
        return self._look_at if ring.stage or self._epoch != ring.epoch else math.inf

    def tick(self) -> None:
        local, ring = self._local, self._local.cluster.ring
        if self._epoch != ring.epoch:
            # The work begins in the next turn, because this one has taken over the ring.
            self._begin(ring)
            return
        self._look_at = local.turn.now + LOOK_S
        if not self._is_done and not self._is_ending and not local.live.lacks_data(local.me) and self._has_all(ring):
            self._is_ending = True
            local.turn.when_durable(partial(self._end, ring.epoch))
        local.membership.publish(MOVES, f"{ring.epoch}.{DONE if self._is_done else self.percent()}")

    def _begin(self, ring: Ring) -> None:
        if self._transfer is not None:
            self._transfer.is_over = True
            self._transfer = None
        self._epoch = ring.epoch
        self._is_done = self._is_ending = False
        self._local.membership.publish(MOVES, "")
        if ring.stage == COPY:
            gained = ring.gained_by(self._local.me)
            # If some data is there already, comparing it is cheaper than copying everything again.
            self._transfer = PartitionTransfer(
                self._local, [each for each in gained if not self._local.store.size(each)], sources_needed=lambda _: 1
            )
            self._local.membership.publish(MOVES_SINCE, self._local.turn.wall_ms // 1000)

    def _end(self, epoch: int) -> None:
        self._is_done = self._is_done or epoch == self._epoch
        self._look_at = self._local.turn.now

    def percent(self) -> int:
        return 99 if self._transfer is None else min(self._transfer.percent(), 99)

    def _has_all(self, ring: Ring) -> bool:
        """Return whether this node has done its part of the stage."""
        if self._transfer is not None:
            return self._transfer.tick()
        return ring.stage != BOTH or self._has_compared(ring)

    def _has_compared(self, ring: Ring) -> bool:
        """Return whether this node was compared with enough present replicas of each partition that it will hold."""
        local = self._local
        me = ring.places.get(local.me)
        live = {
            ring.places[node] for node in local.live.usable() if node in ring.places and not local.live.lacks_data(node)
        }
        peers = self._anti_entropy.compared_in(ring.epoch)
        compared = {me, *(ring.places[node] for node in peers if node in ring.places)}
        lost = {ring.places[node] for node in local.live.lost if node in ring.places}
        groups = {
            (frozenset(present) - lost, sources_needed(local.table.quorums(partition)))
            for partition, present, following in ring.transfers_by_database
            if me in following
        }
        return all(
            group & live <= compared and len(group & compared) >= min(needed, len(group)) for group, needed in groups
        )


def progress_of(published: object, epoch: int) -> str:
    """Return how far a node is with the stage of this epoch: a percentage, `done`, or nothing if it has not begun."""
    if not isinstance(published, str):
        return ""
    at, _, how_far = published.partition(".")
    return how_far if at == str(epoch) else ""


def is_done(published: object, epoch: int) -> bool:
    return progress_of(published, epoch) == DONE
