"""Lets a replica abstain: it publishes that it will not lead a group, and the next one leads. Pure.

Normally the first live replica of a group leads it. Abstaining passes that role on while the replica is up but cannot
serve well.

Rule 1: Safety does not depend on abstention. The next replica takes over like any new leader, and may abstain too. If
all replicas abstain, the first one leads.
Rule 2: No node abstains while a live node runs a release that ignores abstentions.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.cluster.published import ABSTAINS, FORMAT, REFUSES, decode_groups, encode_groups, reached_by
from respkv.databases import name_of_group
from respkv.ids import NodeId

LAGGING: Final = "it lacks part of a large collection"
WRONG_CLOCK: Final = "its clock is wrong"
CUT_OFF: Final = "it reaches no majority of the replicas"
CUT_OFF_S: Final = 0.5
"""How long this node must be cut off before it abstains. If the fault is not its own, its peers notice it meanwhile."""


class Abstention:
    """Whether this node abstains from leading one group, and why."""

    def __init__(self, group: int, local: LocalNode, *, announce: Callable[[], None]) -> None:
        """`announce` updates this node's routes after it has published an abstention, and tells all other nodes."""
        self._group = group
        self._local = local
        self._value = local.membership.application_value
        self._announce = announce
        self.reasons: set[str] = set()
        self._cut_off_since = math.inf

    def is_willing(self, node: NodeId) -> bool:
        """Return whether another replica would lead if this node abstained."""
        is_unwilling = self._value(node, REFUSES) or self._group in decode_groups(self._value(node, ABSTAINS))
        return not is_unwilling and self._is_understood()

    def _is_understood(self) -> bool:
        """Return whether all live nodes understand abstentions (rule 2).

        A node that has just started may have published nothing yet, and does not count.
        """
        return not any(
            self._value(node, FORMAT) is not None and self._value(node, ABSTAINS) is None
            for node in self._local.live.usable()
        )

    def follow_majority(self) -> None:
        """Abstain while this node reaches no majority, but a replica that it reaches does.

        A node that has only lost the other regions never becomes unfit, because its own region still hears it.
        """
        now = self._local.turn.now
        self._cut_off_since = min(self._cut_off_since, now) if self._is_cut_off_alone() else math.inf
        applies = now >= self._cut_off_since + CUT_OFF_S
        if applies != (CUT_OFF in self.reasons):
            self.follow(CUT_OFF, applies=applies)

    def _is_cut_off_alone(self) -> bool:
        table, membership = self._local.table, self._local.membership
        if not table.has_regions or self._group not in table.ring.deciding:
            return False
        replicas = table.primaries(table.ring.layout.first(self._group))
        prompt = [node for node in replicas if node in table.reachable and node not in table.suspects]
        half = len(replicas) // 2
        if self._local.me not in replicas or len(prompt) > half:
            return False
        return any(
            len(reached_by([node], replicas, membership=membership) - membership.fitness.accused_by(node)) > half
            for node in prompt
            if node != self._local.me
        )

    def follow(self, reason: str, *, applies: bool) -> None:
        """Record whether a reason to abstain applies now, and publish any change.

        Do not call this while a frame is handled, because routes may change.
        """
        self.reasons = self.reasons | {reason} if applies else self.reasons - {reason}
        local, group = self._local, self._group
        published = decode_groups(self._value(local.me, ABSTAINS))
        abstains = bool(self.reasons) and self._is_understood()
        if abstains != (group in published):
            local.membership.publish(ABSTAINS, encode_groups(published ^ {group}))
            if abstains:
                text = f"this node lets others lead {name_of_group(group)}, because {min(self.reasons)}"
            else:
                text = f"this node can lead {name_of_group(group)} again"
            local.turn.events.append(("notice", text))
            self._announce()
