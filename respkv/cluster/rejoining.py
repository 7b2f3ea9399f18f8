"""Decides whether a node that was removed from the ring may join again with its data. Pure.

Flush stamps only rise, and spread to all members. Suppose that a cluster was restored from snapshots to undo a
FLUSHALL, and that one node was removed instead of restored. If that node joined again, its stamp would delete the
restored keys. So a removed node first compares its flush stamps with those of a present member.

Rule 1: the node does not ask to join before that comparison.
Rule 2: it keeps its data if a member has all its flushes, because it may have the only copy of some writes.
"""

from __future__ import annotations

import enum
from collections.abc import Collection

from respkv.config.shared_config import SharedConfig, flush_stamps_in
from respkv.ids import NodeId


class Rejoin(enum.Enum):
    """How a removed node joins again."""

    UNDECIDED = enum.auto()
    WITH_DATA = enum.auto()
    AS_NEW_NODE = enum.auto()


class Rejoining:
    """The comparison after one removal."""

    def __init__(self) -> None:
        self.decision = Rejoin.UNDECIDED
        self._members: Collection[NodeId] = ()
        """The members of the ring that lacks this node. Other removed nodes may have the same flush as this one."""
        self._differed_at: dict[NodeId, float] = {}

    def on_other_hash(self, peer: NodeId, now: float) -> None:
        """Note a frame with another hash of the shared config. This comes before the messages of that frame."""
        self._differed_at[peer] = now

    def on_ring(self, peer: NodeId, members: Collection[NodeId], *, now: float) -> None:
        """Note a ring that lacks this node. A peer with the same shared config does not send that config."""
        self._members = members
        if peer in members and self._differed_at.get(peer) != now:
            self.decision = Rejoin.WITH_DATA

    def on_config(self, peer: NodeId, *, theirs: SharedConfig, own: SharedConfig) -> None:
        if peer in self._members and self.decision is not Rejoin.WITH_DATA:
            known = flush_stamps_in(theirs)
            is_ahead = any(stamp > known.get(database, b"") for database, stamp in flush_stamps_in(own).items())
            self.decision = Rejoin.AS_NEW_NODE if is_ahead else Rejoin.WITH_DATA
