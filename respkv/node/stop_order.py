"""With `sigterm-waits-for-peers`, delays the stop of a node until the cluster can do without it. Pure.

An orchestrator may send SIGTERM while another node is down: the StatefulSet controller of Kubernetes does. The node
then goes on serving, and publishes that it wants to stop.

Rule 1: Of the nodes that wait, only the first in a common order stops. Each waits for `GOSSIP_S` before it decides, so
that two nodes that got the signal together know of each other.
Rule 2: A node that does not count for quorums never waits, so that a broken node can be replaced.
Rule 3: If all members wait, the operator is stopping the cluster, and all of them stop.
Rule 4: The first node of a full stop may be gone before the others get their signals. So all stop as well if every
member got SIGTERM, each within `SIGNAL_GAP_S` of the one before, and none is back `RETURN_S` after the last signal. A
member that crashed or stopped earlier still holds the others back: a rollback can signal both that are left of three.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from respkv.background.local_node import LocalNode
from respkv.cluster import published
from respkv.cluster.published import GOSSIP_S
from respkv.ids import NodeId
from respkv.transport.steps import Pause, Steps

SIGNAL_GAP_S: Final = 30.0
RETURN_S: Final = 20.0
"""If a stopped node is back within this time, the others restart one after the other, and the quorum stays."""
LOOK_S: Final = 0.25
REMINDER_S: Final = 60.0
"""How often the log repeats why the node waits."""


class StopOrder:
    """Decides when it is the turn of this node to stop."""

    def __init__(self, local: LocalNode) -> None:
        self._local = local

    def is_needed(self) -> bool:
        """Return whether other nodes rely on this one for their quorums (rule 2)."""
        cluster = self._local.cluster
        is_member = cluster.is_bootstrapped and cluster.me in cluster.ring.active
        return is_member and bool(self._peers()) and not self._local.live.lacks_data(cluster.me)

    def wait_for_turn(self) -> Steps:
        """End when this node may stop."""
        local, turn = self._local, self._local.turn
        local.membership.publish(published.WANTS_STOP, turn.wall_ms)
        decide_at, remind_at = turn.now + GOSSIP_S, 0.0
        in_company_at = turn.now
        while local.cluster.settings.sigterm_waits_for_peers and self.is_needed():
            live = self._peers() & local.live.usable()
            if self._is_full_stop():
                turn.events.append(("notice", "all nodes were told to stop"))
                # The others have to see this too, before the first node is gone.
                yield Pause(turn.now + GOSSIP_S)
                break
            in_company_at = turn.now if live else in_company_at
            if turn.now >= decide_at:
                obstacle = self._obstacle()
                # A node that reaches nobody is part of no quorum.
                if not obstacle or turn.now >= in_company_at + GOSSIP_S:
                    break
                if turn.now >= remind_at:
                    remind_at = turn.now + REMINDER_S
                    text = f"not stopping yet, because {obstacle}. SIGINT or SHUTDOWN stops this node anyway"
                    turn.events.append(("warning", text))
            yield Pause(turn.now + LOOK_S)
        return b""

    def _is_full_stop(self) -> bool:
        """Return whether the operator is stopping the whole cluster (rules 3 and 4).

        Only published times are used, so that all nodes decide alike.
        """
        local, peers = self._local, self._peers()
        if not all(map(self._signalled_ms, peers)):
            return False
        if peers <= local.live.usable():
            return True
        times_ms = sorted(map(self._signalled_ms, peers | {local.cluster.me}))
        are_close = all(later - earlier <= 1000 * SIGNAL_GAP_S for earlier, later in pairwise(times_ms))
        return are_close and local.turn.wall_ms >= times_ms[-1] + 1000 * RETURN_S

    def _peers(self) -> frozenset[NodeId]:
        """Return the members that may form a quorum with this node."""
        cluster, live = self._local.cluster, self._local.live
        others = cluster.ring.active - {cluster.me}
        return others if live.shares_databases() else others - live.far_members()

    def _obstacle(self) -> str:
        """Return which node is in the way and why, or an empty string."""
        live, me = self._local.live, self._local.cluster.me
        usable, behind = live.usable(), live.behind()
        for node in sorted(self._peers()):
            if node not in usable:
                problem = "is down"
            elif self._refusal(node) == published.STOPPING:
                problem = "is stopping"
            elif live.lacks_data(node):
                problem = "is being rebuilt"
            elif self._refusal(node) and not self._refusal(me):
                problem = "refuses writes"
            elif node in behind:
                problem = "is behind"
            elif self._signalled_ms(node) and self._place(node) < self._place(me):
                problem = "stops first"
            else:
                continue
            return f"node {node[:8]} {problem}"
        return ""

    def _place(self, node: NodeId) -> tuple[bool, NodeId]:
        """Return the sort key for the order in which nodes stop.

        A node that refuses writes comes first, because the others wait for it.
        """
        return not self._refusal(node), node

    def _refusal(self, node: NodeId) -> str:
        return str(self._local.membership.application_value(node, published.REFUSES) or "")

    def _signalled_ms(self, node: NodeId) -> int:
        """Return when the last known process of a node began to wait for its turn, or 0 if it never did."""
        value = self._local.membership.application_value(node, published.WANTS_STOP)
        return value if isinstance(value, int) else 0
