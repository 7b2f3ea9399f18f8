"""Decide whether to mark an absent member for a rebuild before `max-downtime`, because dead keys pile up. Pure.

No tombstone is purged while a member is down, unless it is marked. A marked node sets aside its data when it returns,
and copies it from the others. That is cheaper once the tombstones take more room than this copy. But it must not lose a
write that only the absent node has. So a member is marked early only if all of these hold:

Rule 1: in each region, fewer members are down than the lowest W of any member there (see `lowest_quorums`). Marked
members count as down. Otherwise the absent nodes may have acknowledged writes among themselves, as fallbacks or as
replicas.
Rule 2: since the last contact with an absent node, all hints for live members were delivered, and then all live
replicas were compared. So if another disk fails, no write is lost that the marked node could have brought back.
Rule 3: purging can continue afterwards: all absent members qualify for a mark, and no partitions move.
Rule 4: all members run a release that publishes its W, and hands over its `lone_writes`.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any, Final

import msgspec
from xxhash import xxh64_intdigest

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.config.shared_config import marked_nodes
from respkv.ids import NodeId
from respkv.repair.anti_entropy.schedule import AntiEntropy
from respkv.repair.rebuilding.lowest_quorums import LowestQuorums
from respkv.repair.rebuilding.rebuild import Rebuild
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import RpcRequest, Step


class Absence(msgspec.Struct, array_like=True):
    """The request to a live member to compare itself with the other live replicas."""

    absent: list[str]
    round: int
    """Comparisons count only if they began after this number was first seen."""


class Readiness(msgspec.Struct, array_like=True):
    """A member's answer to `Absence`."""

    actor: bytes
    returns_count: int
    """How often other nodes have come back. If this and `actor` are unchanged, no absent node was reached meanwhile."""
    is_compared: bool


COMPARE_WITHOUT: Final = RpcMethod("compare-without", argument=packed(Absence), answer=packed(Readiness))


class EarlyMarks:
    """Decides whether down members may be marked early, and compares replicas when the deciding node asks."""

    def __init__(
        self,
        local: LocalNode,
        *,
        rebuild: Rebuild,
        anti_entropy: AntiEntropy,
        quorums: LowestQuorums,
        returns: Mapping[NodeId, int],
    ) -> None:
        """`returns` counts how many times each node has returned."""
        self._local = local
        self._rebuild = rebuild
        self._anti_entropy = anti_entropy
        self._quorums = quorums
        self._returns = returns
        self._round = 0
        """A hash of the last answers to `prepare`. It changes when a node returns, so that comparisons start again."""
        self._asked: tuple[int, float] | None = None
        """The round that this node was last asked about, and the time after which its comparisons count for that
        round."""

    def awaited(self) -> list[NodeId]:
        """Return the members that are down and not marked."""
        cluster = self._local.cluster
        return sorted(cluster.members - self._local.live.usable() - marked_nodes(cluster.config))

    def obstacle(self) -> str:
        """Return why the absent members must not be marked early, or an empty string."""
        local, ring = self._local, self._local.cluster.ring
        usable, members = local.live.usable(), local.cluster.members
        if not local.cluster.settings.max_downtime:
            return "max-downtime is 0"
        if local.table.unreachable_regions:
            return "a region is away"
        if not local.live.has_majority():
            return "half of the nodes or more are away"
        if ring.stage:
            return "partitions are moving"
        if unknown := sorted(node for node in members if self._quorums.of(node) is None):
            return f"node {unknown[0][:8]} runs an earlier release, or has not told its write quorum"
        for nodes in map(ring.members_in, ring.regions):
            w = min((self._quorums.of(node) or 1 for node in nodes), default=1)
            if len(nodes - usable) >= w:
                return f"the nodes that are away may have acknowledged writes by themselves, with W={w}"
        return next(filter(None, (self._rebuild.objection(node, among=usable) for node in self.awaited())), "")

    def is_worthwhile(self) -> bool:
        """Return whether the dead keys of some node exceed both the limit and the size of each needed rebuild."""
        local = self._local
        told = [local.membership.application_value(node, published.DEAD_KEYS) for node in local.live.usable()]
        dead_bytes = max((found.bytes for found in map(published.decode_dead_keys, told) if found), default=0)
        return dead_bytes > local.cluster.settings.max_dead_keys_size and all(
            dead_bytes > self._rebuild_bytes(node) for node in self.awaited()
        )

    def _rebuild_bytes(self, member: NodeId) -> int:
        """Return the size of the data that a member last published, or else the size of this node's data."""
        local, store = self._local, self._local.store
        keys, size = (local.membership.application_value(member, name) for name in (published.KEYS, published.BYTES))
        if isinstance(keys, int) and isinstance(size, int):
            return size + keys * ENTRY_OVERHEAD_BYTES
        overdue, partitions = store.key_counts.overdue, range(store.layout.count)
        unread_bytes = store.residency.unread_size(partitions)[1]
        return store.live_bytes(partitions) + unread_bytes - overdue.memory_bytes - overdue.dropped_bytes

    def prepare(self) -> Generator[Step, Any, bool]:
        """Ask the live members to compare their data. Returns whether the absent ones may be marked in this turn."""
        local = self._local
        usable, ring, asked_round = local.live.usable(), local.cluster.ring, self._round
        absent = sorted(local.cluster.members - usable)
        answers = yield from COMPARE_WITHOUT.ask(sorted(usable & local.cluster.members), Absence(absent, asked_round))
        if answers.failed():
            return False
        seen = [(node, answer.actor, answer.returns_count) for node, answer in sorted(answers.good.items())]
        self._round = xxh64_intdigest(msgspec.msgpack.encode((ring.epoch, absent, seen))) >> 1
        return (
            self._round == asked_round
            and all(answer.is_compared for answer in answers.good.values())
            and local.live.usable() == usable
            and local.cluster.ring is ring
            and not self.obstacle()
        )

    # --- the part of all live members

    def rpc_handlers(self) -> list[RpcHandler]:
        return [COMPARE_WITHOUT.served_by(self._serve)]

    def _serve(self, request: RpcRequest, absence: Absence) -> None:
        answer = Readiness(self._local.cluster.actor, sum(self._returns.values()), self._is_compared(absence))
        request.answer(COMPARE_WITHOUT.encode_answer(answer))

    def _is_compared(self, absence: Absence) -> bool:
        local, usable = self._local, self._local.live.usable()
        if not absence.round or local.cluster.members - usable != set(absence.absent) or local.replica.rebuilding:
            return False
        if self._asked is None or self._asked[0] != absence.round:
            if not usable.isdisjoint(local.live.hints_outstanding()):
                return False
            self._asked = absence.round, local.turn.now
        # Of each pair, the node with the lower id compares.
        return self._anti_entropy.has_compared({node for node in usable if node > local.me}, since=self._asked[1])
