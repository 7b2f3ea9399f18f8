"""Keep track of the lowest W with which each member may have acknowledged writes that other replicas lack. Pure.

The present `write-quorum` does not tell that. A connection may have chosen its own, the directive may have been lower
before, and an unreachable node continues with the last value that it knows.

Rule 1: each node publishes the lowest W that is in force on it, for any database or connection.
Rule 2: it also publishes the lowest W that it has seen in its region. This number rises only when that W has been out
of use for `min-downtime`, and this node has been compared with all other replicas since then.
Rule 3: a small file keeps the numbers of all members, because a member that is down cannot publish them again. Nodes of
earlier releases publish none.
Rule 4: the file also says since when this node uses a W that the others may not have heard of (see `lone_writes`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.config.shared_config import mark_of, quorums_among
from respkv.databases import DATABASES
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.schedule import AntiEntropy
from respkv.transport import codec
from respkv.versions.clock import LOGIC_BITS

LOWEST_QUORUMS_FILE: Final = "lowest-quorums"
LOOK_S: Final = 1.0
HEARD_AFTER_INTERVALS: Final = 100
"""After this many rounds of gossip with the majority, a node assumes that the others know what it has published."""


class LowestQuorumsFile(msgspec.Struct, array_like=True):
    """The content of `LOWEST_QUORUMS_FILE`."""

    lowest: dict[str, int]
    unheard_since: int
    """The saved value of `LowestQuorums.unheard_since`: a stamp of this node's clock, or 0."""


_encode: Final = msgspec.msgpack.Encoder(order="deterministic").encode
_decode: Final = codec.decoder(LowestQuorumsFile)


def unheard_since_in(content: bytes) -> int:
    """Return the `unheard_since` that the previous process saved, given the content of the file."""
    try:
        return _decode(content).unheard_since
    except PeerProtocolError:
        return 0


class LowestQuorums:
    """Publishes the lowest W that this node uses and has seen, and remembers what the other members publish."""

    def __init__(
        self,
        local: LocalNode,
        anti_entropy: AntiEntropy,
        *,
        chosen: Callable[[], Iterable[int]],
    ) -> None:
        """`chosen` returns the W of each open connection that has chosen one."""
        self._local = local
        self._anti_entropy = anti_entropy
        self._chosen = chosen
        self.file = local.turn.saved_file(LOWEST_QUORUMS_FILE)
        self._look_at = 0.0
        self._configured = 0
        """The lowest W of any database, or 0 while this node belongs to no cluster."""
        self._in_force = 0
        self._told_until = 0.0
        """`_in_force` does not rise before this time, so that the others also learn the W of a short-lived
        connection."""
        self._lowest: dict[NodeId, int] = {}
        """For each member that has published it: the lowest W that the member has seen in its region (rule 2)."""
        self._used_at = local.turn.now
        """When the lowest W that this node has seen was last in force on any member of its region."""
        self._alone_at = local.turn.now
        """When this node was last without a majority, or lowered its W."""
        self._majority_at = local.turn.now
        """When this node last reached a majority."""
        self._saved: bytes | None = None
        """The content of the small file, or None until `restore`. Nothing is saved before that."""
        self.unheard_since = 0
        """The stamp from which this node may have acknowledged writes with a lower W than the others know, or 0."""

    def restore(self, content: bytes) -> None:
        """Load the content of the file at startup. It may be empty or damaged."""
        self._saved = content
        with suppress(PeerProtocolError):
            kept = _decode(content)
            self._lowest, self.unheard_since = dict(kept.lowest), kept.unheard_since
        self._use(self._in_force)

    def of(self, member: NodeId) -> int | None:
        """Return the lowest W that a member has seen, or None if it has published none."""
        return self._lowest.get(member)

    def lowest_beside(self, w: int) -> int:
        """Return the lowest W that may have been used in a database with this W, such as by a single connection."""
        seen = self._lowest.get(self._local.me, w)
        return min(w, seen) if seen < self._configured else w

    def heard_after_s(self) -> float:
        return HEARD_AFTER_INTERVALS * self._local.cluster.settings.gossip_interval / 1000

    def follow_config(self) -> None:
        """Recompute the lowest configured W. Call this before any write uses a new ring or shared config."""
        cluster = self._local.cluster
        if cluster.is_bootstrapped:
            count = cluster.ring.regional(cluster.region).replica_count
            available = [number for number in range(DATABASES) if number not in cluster.ring.linearizable]
            self._configured = min(quorums_among(cluster.config, count, each).w for each in (None, *available))
            self._use(self._configured)

    def note_chosen(self, w: int) -> None:
        """Call this before a write of a connection that has chosen its W."""
        self._use(w)

    def note_handed_over(self) -> None:
        """Note that other nodes have all writes since `unheard_since`."""
        self.unheard_since = 0
        self._tell()

    def _use(self, w: int) -> None:
        local = self._local
        if not w or not self._configured:
            return
        if w <= (self._in_force or w):
            self._in_force, self._told_until = w, local.turn.now + self.heard_after_s()
        if w < self._lowest.get(local.me, 0):
            self.unheard_since = self.unheard_since or self._unheard_from()
            self._alone_at = local.turn.now
        self._see(w)
        self._tell()

    def _unheard_from(self) -> int:
        """Return the stamp for a W that is lowered now.

        `lone_writes` hands over a record of the first seconds after this stamp only if it has a hint. Late in a long
        network partition no hints are kept, so the stamp is moved back towards the loss of the majority.
        """
        local = self._local
        alone_s = 0.0 if local.live.has_majority() else min(local.turn.now - self._majority_at, self.heard_after_s())
        return local.coordinator.clock.last - (int(1000 * alone_s) << LOGIC_BITS)

    def _see(self, w: int) -> None:
        me = self._local.me
        if w <= self._lowest.get(me, math.inf):
            self._lowest[me], self._used_at = w, self._local.turn.now

    def next_due(self) -> float:
        return self._look_at

    def tick(self) -> None:
        local, now = self._local, self._local.turn.now
        if now - self._look_at > LOOK_S or not local.live.has_majority() or mark_of(local.cluster.config, local.me):
            self._alone_at = now
        if local.live.has_majority():
            self._majority_at = now
        self._look_at = now + LOOK_S
        if not self._configured:
            return
        if now - self._alone_at >= self.heard_after_s():
            self.unheard_since = 0
        if self._in_force < self._configured and now >= self._told_until:
            self._in_force = min([self._configured, *self._chosen()])
        in_force = min([self._in_force, *self._listen()])
        self._see(in_force)
        if in_force > self._lowest[local.me] and self._is_compared():
            self._lowest[local.me] = in_force
        assert self._lowest[local.me] <= self._in_force
        self._tell()

    def _listen(self) -> list[int]:
        """Read what the other members have published. Returns the W in force on each live member of this region."""
        local, usable, found = self._local, self._local.live.usable(), []
        members = local.cluster.members
        self._lowest = {node: w for node, w in self._lowest.items() if node in members or node == local.me}
        for node in members - {local.me}:
            told = published.decode_numbers(local.membership.application_value(node, published.LOWEST_W), count=2)
            if told is None:
                if local.membership.application_value(node, published.RELEASE) is not None or node in usable:
                    self._lowest.pop(node, None)
            elif node in usable:
                found += told[:1] if not local.is_far(node) else []
                self._lowest[node] = told[1]
            else:
                # Others may pass on an older value than the one in the file.
                self._lowest[node] = min(told[1], self._lowest.get(node, told[1]))
        return found

    def _is_compared(self) -> bool:
        """Return whether all replicas have what was acknowledged with the former W. If not, schedule comparisons."""
        local = self._local
        since = self._used_at + local.cluster.settings.min_downtime
        return (
            local.turn.now >= since
            and local.live.usable() >= local.cluster.members
            and not local.live.hints_outstanding()
            and self._anti_entropy.has_compared(local.cluster.members, since=since)
        )

    def _tell(self) -> None:
        local = self._local
        local.membership.publish(published.LOWEST_W, f"{self._in_force},{self._lowest[local.me]}")
        content = _encode(LowestQuorumsFile(self._lowest, self.unheard_since))
        if self._saved not in {None, content}:
            self._saved = content
            self.file.write(content)
