"""Planted bugs in reads without the leader: one or more for each rule of `respkv.node.clients.copy_reads`."""

from __future__ import annotations

from typing import Any

from respkv.coordinator.reads import Reads
from respkv.coordinator.routes import Route
from respkv.datatypes.packed_totals import stamp_before_last_writes
from respkv.leader.executor import Executor
from respkv.node.clients.copy_reads import CopyReads
from respkv.node.clients.dispatch import Dispatcher
from respkv.versions.records import ACTOR_AT, have_same, identity
from tests.simulation.bug import STRICT, Patch, bug

SEEDS: dict[str, Any] = {"rare": "reads", "directives": STRICT}


@bug("copy needs no confirmation", faults=("cut", "slow-link"), **SEEDS)
def copy_needs_no_confirmation() -> list[Patch]:
    """Rule 1: a node answers from its copy, whatever the other replica holds."""
    return [(CopyReads, "_is_confirmed", lambda self, read, peer, told: True)]


@bug("read joins a check that was sent")
def read_joins_a_check_that_was_sent() -> list[Patch]:
    """Rule 1: a read uses the answer to a question that is older than itself."""

    def follow(job: Any, earlier: Any, *, shows_order: bool) -> bool:
        if earlier is not None:
            earlier.jobs.append(job)
        return earlier is not None

    return [(CopyReads, "_try_follow", staticmethod(follow))]


@bug("own write counts as two copies")
def own_write_counts_as_two_copies() -> list[Patch]:
    """Rule 2: the leader shows a write that only it has."""
    return [(CopyReads, "_is_ahead", lambda self, mine, told: stamp_before_last_writes(mine, told) > 0)]


@bug("former actor is another node")
def former_actor_is_another_node() -> list[Patch]:
    """Rule 2: a write from before a restart, or from another region, counts as two copies in this one."""

    def is_ahead(self: CopyReads, mine: bytes, told: bytes) -> bool:
        is_own = have_same(mine, ACTOR_AT, self._coordinator.actor, 0)
        return not is_own and stamp_before_last_writes(mine, told) > 0

    return [(CopyReads, "_is_ahead", is_ahead)]


@bug("copy changes after its check")
def copy_changes_after_its_check() -> list[Patch]:
    """Rule 2: the answer is compared with the copy as it was at the question, and writes have run since."""
    ask, is_confirmed, asked = CopyReads._ask, CopyReads._is_confirmed, {}

    def remember(self: CopyReads, read: Any, first: str, record: bytes) -> None:
        asked[read] = identity(record)
        ask(self, read, first, record)

    def confirm(self: CopyReads, read: Any, *, peer: str, told: bytes) -> bool:
        return told == asked[read] or is_confirmed(self, read, peer=peer, told=told)

    return [(CopyReads, "_ask", remember), (CopyReads, "_is_confirmed", confirm)]


@bug("failed write spares the check")
def failed_write_spares_the_check() -> list[Patch]:
    """Rule 6 of `executor`: a forwarded version may lack a write that has missed its quorum."""
    is_confirmed = Executor._is_confirmed_by_sender

    def forget(self: Executor, *others: Any) -> bool:
        self._writes.unshared_stamp = 0
        return is_confirmed(self, *others)

    return [(Executor, "_is_confirmed_by_sender", forget)]


@bug("replica without its hints confirms")
def replica_without_its_hints_confirms() -> list[Patch]:
    """Rule 3: two replicas that have just returned are a quorum."""
    compute = Route._compute_reads

    def trust(self: Route, view: Any, **others: Any) -> None:
        compute(self, view, **others)
        self.confirmers = self.primary_set.intersection(self.read_peers) if self.spread_count else frozenset()

    return [(Route, "_compute_reads", trust)]


@bug("answer crosses a gap")
def answer_crosses_a_gap() -> list[Patch]:
    """Rule 3: a node that wakes up trusts its old routes."""
    return [(CopyReads, "_counts", lambda self, check, peer, route: peer in route.confirmers)]


@bug("order of the own copy")
def order_of_the_own_copy() -> list[Patch]:
    """Rule 4: equal versions are taken for equal orders."""
    start = CopyReads.try_start
    return [(CopyReads, "try_start", lambda self, *others, shows_order: start(self, *others, shows_order=False))]


@bug("slow leader loses its order")
def slow_leader_loses_its_order() -> list[Patch]:
    """Rule 4: two replicas that agree outvote a leader that is only slow."""
    is_confirmed = CopyReads._is_confirmed

    def speculate(self: Reads, batch: Any) -> None:
        for peer in [peer for peer in self._candidates(batch) if peer not in batch.asked][:1]:
            self._ask(batch, peer, batch.request())

    def confirm(self: CopyReads, read: Any, *, peer: str, told: bytes) -> bool:
        return told == self._store.get_whole(read.key) or is_confirmed(self, read, peer=peer, told=told)

    return [(Reads, "speculate", speculate), (CopyReads, "_is_confirmed", confirm)]


@bug("write overtakes a read of the own copy", faults=(), **SEEDS)
def write_overtakes_a_read_of_the_own_copy() -> list[Patch]:
    """Rule 5: the write goes to the leader while the read waits for its check."""
    return [(Dispatcher, "_pass_on_reads", lambda self, keys, session: None)]
