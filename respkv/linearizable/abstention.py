"""Lets a replica abstain: it publishes that it will not lead a group, and the next one leads. Pure.

Normally the first live replica of a group leads it. Abstaining passes that role on while the replica is up but cannot
serve well.

Rule 1: Safety does not depend on abstention. The next replica takes over like any new leader, and may abstain too. If
all replicas abstain, the first one leads.
Rule 2: No node abstains while a live node runs a release that ignores abstentions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.cluster.published import ABSTAINS, FORMAT, REFUSES, decode_groups, encode_groups
from respkv.databases import name_of_group
from respkv.ids import NodeId

LAGGING: Final = "it lacks part of a large collection"
WRONG_CLOCK: Final = "its clock is wrong"


class Abstention:
    """Whether this node abstains from leading one group, and why."""

    def __init__(self, group: int, local: LocalNode, *, announce: Callable[[], None]) -> None:
        """`announce` updates this node's routes after it has published an abstention, and tells all other nodes."""
        self._group = group
        self._local = local
        self._value = local.membership.application_value
        self._announce = announce
        self.reasons: set[str] = set()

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
