"""Planted bugs in the rules by which a node that stops answering loses its keys, and gets them back."""

from __future__ import annotations

import math

from respkv.cluster import detector
from respkv.cluster.fitness import Fitness
from respkv.cluster.gossip import Membership
from respkv.cluster.liveness import Liveness
from respkv.cluster.verdicts import Jury
from respkv.leader.executor import Executor
from respkv.linearizable.abstention import Abstention
from respkv.node.membership import probation
from respkv.node.membership.handover import Handover
from respkv.node.membership.topology import Topology
from respkv.storage.load_queue import LoadQueue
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


@bug("leader without other regions stays")
def leader_without_other_regions_stays() -> list[Patch]:
    """A replica leads a linearizable database although only the other replicas reach a majority."""
    return [(Abstention, "follow_majority", lambda self: None)]


@bug("hung reads go unnoticed")
def hung_reads_go_unnoticed() -> list[Patch]:
    """A node goes on leading while its disk finishes no load."""
    return [(LoadQueue, "oldest_load", lambda self: 0)]


@bug("busy disk counts as hung")
def busy_disk_counts_as_hung() -> list[Patch]:
    """A disk counts as hung while there is always a load, although each one finishes."""
    oldest_load, first_key_of = LoadQueue.oldest_load, LoadQueue.first_key_of
    return [
        (LoadQueue, "oldest_load", lambda self: min(oldest_load(self), 1)),
        (LoadQueue, "first_key_of", lambda self, token: first_key_of(self, oldest_load(self))),
    ]


@bug("shared disk stall convicts")
def shared_disk_stall_convicts() -> list[Patch]:
    """A node with a stalled disk becomes unfit although the disks of its peers are no better."""
    return [(Fitness, "is_reported_by_fit_peer", lambda self, kind: False)]


@bug("only healthy replica stays on probation")
def only_healthy_replica_stays_on_probation() -> list[Patch]:
    """A fit peer keeps a node on probation, even if that peer has no copy of its keys."""
    return [(probation.Probation, "_is_needed", lambda self: not self._fitness.has_fit_peer())]


@bug("unfit leader is replaced without a link")
def unfit_leader_is_replaced_without_a_link() -> list[Patch]:
    """An unfit replica leads as soon as it has no link to the unfit one before it."""
    awaiting = Membership.awaiting_verdict
    return [(Membership, "awaiting_verdict", lambda self, now: awaiting(self, now) - self.fitness.unfit)]
