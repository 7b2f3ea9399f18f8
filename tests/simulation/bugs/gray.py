"""Planted bugs in the rules by which a node that stops answering loses its keys, and gets them back."""

from __future__ import annotations

import math

from respkv.cluster import detector
from respkv.cluster.fitness import Fitness
from respkv.cluster.gossip import Membership
from respkv.cluster.liveness import Liveness
from respkv.cluster.verdicts import Jury
from respkv.leader.executor import Executor
from respkv.node.membership import probation
from respkv.node.membership.handover import Handover
from respkv.node.membership.topology import Topology
from tests.simulation.bug import Patch, bug


@bug("any frame proves health")
def any_frame_proves_health() -> list[Patch]:
    """A frame from a peer counts as an answer, although the connection to the peer may be dead."""
    heard = Liveness.heard

    def heard_an_answer(self, node, now):
        self.answered(node, now)
        heard(self, node, now)

    return [(Liveness, "heard", heard_an_answer)]


@bug("dead connection is kept")
def dead_connection_is_kept() -> list[Patch]:
    """A node never dials again while its connection is open."""
    return [(Liveness, "mute_links", lambda self, now: [])]


@bug("slowness is no complaint")
def slowness_is_no_complaint() -> list[Patch]:
    """A peer that answers just in time, again and again, goes on leading."""
    return [(detector, "SLOW", math.inf)]


@bug("one complaint convicts")
def one_complaint_convicts() -> list[Patch]:
    """A node is unfit as soon as one peer complains."""
    return [(Jury, "failed_nodes", lambda self: list(self.accusers))]


@bug("broken link convicts nobody")
def broken_link_convicts_nobody() -> list[Patch]:
    """Two nodes that cannot reach each other both go on leading."""
    return [(Jury, "broken_links", lambda self: [])]


@bug("cut-off node accuses")
def cut_off_node_accuses() -> list[Patch]:
    """The complaints of a node count although it complains about most of its peers."""
    return [(Jury, "_is_cut_off", lambda self, node, accused: False)]


@bug("unresponsive leader is awaited")
def unresponsive_leader_is_awaited() -> list[Patch]:
    """Forwarded commands wait for their timeout although another node leads."""
    return [(Topology, "_stop_waiting_for_unfit", lambda self, table, former: None)]


@bug("unfit leader is not fenced")
def no_fence() -> list[Patch]:
    """An unfit node finishes the commands that it began as the leader."""
    use_routes = Executor.use_routes

    def use_routes_unfenced(self, table):
        use_routes(self, table)
        self.fenced.clear()

    return [(Executor, "use_routes", use_routes_unfenced)]


@bug("verdict waits for the next round")
def verdict_waits_for_the_next_round() -> list[Patch]:
    """Complaints and verdicts travel only with digests, so acknowledgements overtake them."""

    def no_news(self, now, *, only=""):
        self.fitness.take_news()
        return []

    return [(Membership, "news", no_news)]


@bug("closed link is a takeover")
def closed_link_is_a_takeover() -> list[Patch]:
    """A replica leads as soon as its own link to the leader closes."""
    return [(Membership, "awaiting_verdict", lambda self, now: frozenset())]


@bug("no probation")
def no_probation() -> list[Patch]:
    """A node leads again as soon as nobody complains."""
    return [(probation, "PROBATION_MIN_S", 0.0)]


@bug("probation ends without a handover")
def probation_ends_without_a_handover() -> list[Patch]:
    """A node leads again before the other leaders know of it."""
    return [(Handover, "take_over", lambda self: None)]


@bug("BUSY is ignored")
def busy_is_ignored() -> list[Patch]:
    """A node in a long turn is taken for one that hangs."""
    return [(Liveness, "heard_busy", lambda self, node, now: None)]


@bug("verdicts beside an earlier release")
def verdicts_beside_an_earlier_release() -> list[Patch]:
    """Verdicts count although a live node ignores them."""
    return [(Fitness, "is_understood", lambda self: True)]
