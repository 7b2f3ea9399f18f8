"""Mark nodes that were down for longer than `max-downtime`, so that they are rebuilt when they return. Pure.

Such a node may hold values whose tombstones were purged everywhere else. Merging its data would bring them back.

Rule 1: a node counts the downtime of a member only while it reaches a majority of the ring's voters, and while no node
that it reaches can reach that member either. So no node is marked because the whole cluster was suspended, because a
minority was partitioned off, or because one link is broken.
Rule 2: only the node with the lowest id in the majority sets marks, even if an operator asks another node. If two nodes
decided at the same time, they could mark two replicas that are the only ones to have some acknowledged writes.
Rule 3: a small file keeps the counts, and when this node last reached a majority. A node that starts after a long time
first asks whether it was marked (see `rebuild`).
Rule 4: a region that is partitioned off continues to accept writes. So a member's downtime does not count while most of
its region is unreachable, unless it was told to leave. For rule 3, reaching most of one's own region counts as reaching
a majority.
Rule 5: after `min-downtime`, a member is marked as soon as `early_marks` finds that worthwhile and safe.
"""

from __future__ import annotations

from typing import Final

import msgspec

from respkv.background.local_node import LocalNode
from respkv.cluster.published import UNREACHABLE, encode_unreachable, reached_by
from respkv.config.shared_config import marked_nodes, with_mark
from respkv.errors import ClientError, Outcome, PeerProtocolError
from respkv.ids import NodeId
from respkv.repair.rebuilding.early_marks import EarlyMarks
from respkv.repair.rebuilding.rebuild import Rebuild
from respkv.transport import codec
from respkv.transport.rpc_methods import RAW, Codec, RpcHandler, RpcMethod
from respkv.transport.steps import RpcRequest, Steps

SEEN_FILE = "seen"
LOOK_S = 1.0
STEP_MAX_S = 5.0
"""The most downtime that one check adds. A process that was suspended has not observed the others meanwhile."""
SAVE_S = 60.0
LOST_S = 60.0
DISPLACED_S = 10.0
"""A member that was told to leave counts as lost after it was down for `LOST_S`, or for `DISPLACED_S` if another node
has its address. Until then it may just be restarting, perhaps at another address."""


class LastContacts(msgspec.Struct, array_like=True):
    """The content of `SEEN_FILE`."""

    wall_ms: int
    """When this node last reached a majority."""
    unreachable_s: dict[str, float]
    """How long each unreachable member has been down."""


_encode = msgspec.msgpack.Encoder().encode
_decode = codec.decoder(LastContacts)


def _decode_ok(answer: bytes) -> bytes:
    if answer != b"+OK\r\n":
        msg = 'an unknown answer to the call "mark"'
        raise PeerProtocolError(msg)
    return answer


MARK: Final = RpcMethod("mark", argument=RAW, answer=Codec(encode=bytes, decode=_decode_ok))
"""The argument is the id of a member."""


class Downtime:
    """Counts how long members are down, and marks them for a rebuild."""

    def __init__(self, local: LocalNode, *, rebuild: Rebuild, early_marks: EarlyMarks) -> None:
        self._early_marks = early_marks
        self._local = local
        self._rebuild = rebuild
        self._unreachable_s: dict[NodeId, float] = {}
        self._looked_at = self._local.turn.now
        self._save_at = 0.0
        self._is_marking = False

    def restore(self, content: bytes) -> None:
        """Load the content of `SEEN_FILE` at startup. It may be empty or damaged."""
        try:
            seen = _decode(content)
        except PeerProtocolError:
            return
        self._unreachable_s = dict(seen.unreachable_s)
        absent_s = (self._local.turn.wall_ms - seen.wall_ms) / 1000
        limit = self._local.cluster.settings.max_downtime
        if limit and absent_s > limit and self._local.cluster.members_count > 1 and not self._rebuild.needed:
            self._rebuild.hold(f"it was last with the majority {int(absent_s)} seconds ago (max-downtime {limit})")

    def next_due(self) -> float:
        return self._looked_at + LOOK_S

    def tick(self) -> None:
        now = self._local.turn.now
        step_s, self._looked_at = min(now - self._looked_at, STEP_MAX_S), now
        usable = self._local.live.usable()
        members = self._local.cluster.members
        unreachable = members - usable
        self._local.membership.publish(UNREACHABLE, encode_unreachable(unreachable))
        has_majority = self._local.live.has_majority()
        if self._rebuild.is_held or not (has_majority or self._local.is_with_its_region()):
            self._save_at = now
            return
        if has_majority:
            unreachable -= reached_by(
                (usable & members) - {self._local.me}, unreachable, membership=self._local.membership
            )
            self._count(unreachable, step_s)
        if now >= self._save_at:
            self._save_at = now + SAVE_S
            self._local.turn.save(SEEN_FILE, _encode(LastContacts(self._local.turn.wall_ms, self._unreachable_s)))
        if has_majority and min(usable) == self._local.me and not self._is_marking:
            self._mark_next()

    def _count(self, unreachable: set[NodeId], step_s: float) -> None:
        leaving = {member.node for member in self._local.cluster.ring.members if not member.weight}
        displaced = self._local.membership.displaced()
        absent = unreachable - (self._cut_off() - leaving)
        self._unreachable_s = {member: self._unreachable_s.get(member, 0.0) + step_s for member in absent}
        self._local.live.lost = frozenset(
            member
            for member, seconds in self._unreachable_s.items()
            if member in leaving and seconds >= (DISPLACED_S if member in displaced else LOST_S)
        )

    def _cut_off(self) -> set[NodeId]:
        """Return the members of the regions in which fewer than half of the nodes with data are reachable."""
        ring, usable = self._local.cluster.ring, self._local.live.usable()
        regions = [ring.members_in(name) for name in ring.regions if ring.has_regions]
        return {
            node
            for members in regions
            if 2 * len(members & ring.holders & usable) < len(members & ring.holders)
            for node in members
        }

    def _mark_next(self) -> None:
        assert self._local.live.has_majority()  # A minority may itself be the part that is cut off.
        # Two deciding nodes could mark all replicas that have some write.
        assert min(self._local.live.usable()) == self._local.me
        limit, marked = self._local.cluster.settings.max_downtime, marked_nodes(self._local.cluster.config)
        for member, seconds in sorted(self._unreachable_s.items()):
            if limit and seconds > limit and member not in marked and not self._rebuild.objection(member):
                self._is_marking = True
                text = f"node {member[:8]} has been down for longer than max-downtime"
                self._local.turn.events.append(("warning", f"{text}, so it will be rebuilt when it returns"))
                self._local.operations.start(self._local.cluster.mark(member), on_done=self._marked)
                return
        # The live replicas are compared in the second half of `min-downtime`.
        early = self._early_marks
        if self._have_been_unreachable(share=0.5) and early.is_worthwhile() and not early.obstacle():
            self._is_marking = True
            self._local.operations.start(self._mark_early(), on_done=self._marked)

    def _have_been_unreachable(self, *, share: float) -> bool:
        """Return whether unmarked members are down, and all for longer than the fraction `share` of `min-downtime`."""
        seconds = [self._unreachable_s.get(member, 0.0) for member in self._early_marks.awaited()]
        return bool(seconds) and min(seconds) > share * self._local.cluster.settings.min_downtime

    def _mark_early(self) -> Steps:
        if not (yield from self._early_marks.prepare()) or not self._have_been_unreachable(share=1.0):
            return b""
        member = self._early_marks.awaited()[0]
        text = f"the tombstones that are kept for node {member[:8]} exceed max-dead-keys-size and the size of its data"
        self._local.turn.events.append(("warning", f"{text}, so it will be rebuilt when it returns"))
        cluster = self._local.cluster
        return (yield from cluster.spread(lambda old: with_mark(old, member, cluster.clock.next(), is_compared=True)))

    def _marked(self, _: bytes) -> None:
        self._is_marking = False

    def mark(self, member: NodeId) -> Steps:
        """Handle an operator's request to mark a member, by passing it to the live node with the lowest id.

        Raises ClientError if this node does not see a majority.
        """
        if not self._local.live.has_majority():
            msg = "this node cannot reach more than half of the members, and the others may mark another node meanwhile"
            raise ClientError(msg, outcome=Outcome.NOTHING_DONE)
        decider = min(self._local.live.usable())
        timeout_s = 2 * self._local.operations.coordinator.request_timeout_s
        answers = yield MARK.to([decider], member.encode(), timeout_s=timeout_s)
        return (
            answers[decider]
            or b"-TIMEOUT node %b did not answer in time, and may still mark the node\r\n" % decider[:8].encode()
        )

    def rpc_handlers(self) -> list[RpcHandler]:
        return [MARK.served_by(self._serve_mark), *self._early_marks.rpc_handlers()]

    def _serve_mark(self, request: RpcRequest, argument: bytes) -> None:
        """Mark a member. Raises ClientError if acknowledged writes could be lost."""
        member = argument.decode("ascii", "replace")
        if member not in self._local.cluster.members:
            msg = "a mark for a node that is no member"
            raise PeerProtocolError(msg)
        if member in marked_nodes(self._local.cluster.config):
            # A second mark would set aside what was copied because of the first, and delete what was set aside then.
            reason = "it is marked already"
        elif min(self._local.live.usable()) != self._local.me or not self._local.live.has_majority():
            reason = "nodes do not agree on which of them are up"
        elif member in self._local.live.usable() and (late := self._local.live.hints_outstanding().keys() - {member}):
            # The member may hold these hints, or the only other copy of the hinted writes.
            reason = f"hints for {min(late)[:8]} are not delivered yet"
        else:
            reason = self._rebuild.objection(member)
        if reason:
            raise ClientError(reason, outcome=Outcome.NOTHING_DONE)
        self._local.operations.start(self._local.cluster.mark(member), on_done=request.answer)
