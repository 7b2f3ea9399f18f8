"""Decide whether enough replicas have answered. Tallies count and decide; `reads` and `writes` send. Pure.

A `WriteTally` counts the acknowledgements of a write against its quorum, and a `ReadTally` the answers to a read.

Rule 1: a node counts once, even if it is the fallback for several others.
Rule 2: a read finds a key missing only if a primary says so. A fallback does not know what it never received.
Rule 3: NOQUORUM is returned before anything was done. After a TIMEOUT a write may still take effect.
"""

from __future__ import annotations

from collections.abc import Iterable

from respkv.config.quorums import Quorums
from respkv.coordinator.routes import Route
from respkv.errors import NoQuorumError, Outcome, QuorumTimeoutError
from respkv.ids import NodeId

NOTHING = Quorums(0, 0, 0, 0, 0)
NO_REPLICA = "no replica of this key can be reached"


class WriteTally:
    """The acknowledgements of a write."""

    __slots__ = ("acks", "far_acks", "far_left", "outstanding", "primary_acks", "quorum", "route")

    def __init__(self, route: Route, quorum: Quorums) -> None:
        self.route = route
        self.quorum = quorum
        self.acks = 0
        self.primary_acks = 0
        self.outstanding = 0
        """Other batches that need their quorum first: records that are sent again, and later writes of the same
        keys."""
        self.far_acks = 0
        """Other regions in which W replicas have everything."""
        self.far_left: dict[str, int] | None = None
        """If these are needed: how many leaders in each have not acknowledged their part yet."""

    def acknowledge(self, node: NodeId) -> bool:
        """Count a node that has everything in its log. Returns whether the write has its quorum."""
        route = self.route
        if node in route.counting:
            self.acks += 1
            if node in route.primary_set:
                self.primary_acks += 1
        return self.is_reached()

    def acknowledge_for(self, owner: NodeId) -> bool:
        """Count the fallbacks that together have everything that an unreachable owner should have."""
        if owner in self.route.primary_set:
            self.acks += 1
        return self.is_reached()

    def expect_far(self, region: str) -> None:
        """Note that one more leader of another region gets a part of the write."""
        if self.far_left is None:
            self.far_left = {}
        self.far_left[region] = self.far_left.get(region, 0) + 1

    def acknowledge_far(self, region: str) -> bool:
        """Count one of these leaders. Returns whether the write has its quorum."""
        assert self.far_left is not None
        self.far_left[region] -= 1
        if not self.far_left[region]:
            self.far_acks += 1
        return self.is_reached()

    def hold(self) -> None:
        """Need the quorum of another batch as well."""
        self.outstanding += 1

    def release(self) -> bool:
        """Note that one of these batches is answered. Returns whether this write has its quorum."""
        self.outstanding -= 1
        return self.is_reached()

    def waive(self) -> None:
        """Need nothing but the quorums of other batches, because these have taken over everything."""
        self.quorum = NOTHING

    def is_reached(self) -> bool:
        quorum = self.quorum
        return (
            self.acks >= quorum.w
            and self.primary_acks >= quorum.pw
            and self.far_acks >= quorum.regions - 1
            and not self.outstanding
        )

    def is_reached_near(self) -> bool:
        """Return whether enough nodes of the own region have acknowledged."""
        return self.acks >= self.quorum.w and self.primary_acks >= self.quorum.pw

    def timeout(self, *, hinted: int, is_held: bool = False) -> QuorumTimeoutError:
        """`is_held` tells that an earlier write lacks its quorum."""
        needed, answered = max(self.quorum.w, 1), self.acks
        if answered >= needed and self.far_acks < self.quorum.regions - 1:
            return QuorumTimeoutError(
                f"write needed {self.quorum.regions} regions, got {1 + self.far_acks} in time",
                outcome=Outcome.MAY_TAKE_EFFECT,
            )
        if self.outstanding or is_held:
            answered = min(answered, needed - 1)
        return QuorumTimeoutError(
            f"write needed {needed} acknowledgements, got {answered} in time (hinted {hinted})",
            outcome=Outcome.MAY_TAKE_EFFECT,
        )


class ReadTally:
    """The answers to a read."""

    __slots__ = ("asked", "asks_all", "need", "primary_answers", "quorum", "route", "waiting")

    def __init__(self, route: Route, quorum: Quorums, *, need: int) -> None:
        """`need` answers of other nodes are needed."""
        self.route = route
        self.quorum = quorum
        self.need = need
        self.asks_all = False
        """Whether to ask every node that may know more. If some do not answer in time, R answers are enough."""
        self.primary_answers = 0
        self.asked: set[NodeId] = set()
        self.waiting: set[NodeId] = set()
        """Nodes that were asked and have not answered yet."""

    def answer(self, node: NodeId) -> bool:
        """Count an answer. Returns whether enough nodes have answered."""
        self.need -= 1
        if node in self.route.primary_set:
            self.primary_answers += 1
        return self.is_reached()

    def is_reached(self) -> bool:
        return self.need <= 0 and self.primary_answers >= self.quorum.pr

    def next_to_ask(self, candidates: Iterable[NodeId]) -> list[NodeId]:
        """Return which candidates to ask, best first, so that the answers on their way and theirs are enough."""
        unasked = [node for node in candidates if node not in self.asked]
        primary_set = self.route.primary_set
        # With enough answers and none of a primary, one has to confirm that missing keys do not exist.
        primaries_lacking = (
            (self.quorum.pr or int(self.need <= 0)) - self.primary_answers - len(self.waiting & primary_set)
        )
        chosen = [node for node in unasked if node in primary_set][: max(primaries_lacking, 0)]
        lacking = self.need - len(self.waiting) - len(chosen)
        return chosen + [node for node in unasked if node not in chosen][: max(lacking, 0)]


def refusal(kind: str, route: Route, *, needed: int, up: int, primaries_needed: int) -> NoQuorumError:
    """Return the error for too few live replicas. `kind` is "read" or "write"."""
    if not route.quorum.n:
        if route.region:
            return NoQuorumError(
                f"region {route.region} has no copy of the data at present", outcome=Outcome.NOTHING_DONE
            )
        return NoQuorumError(
            "this node belongs to no cluster yet (RESPKV STATUS says why)", outcome=Outcome.NOTHING_DONE
        )
    text = f"{kind} needs {needed} replicas, {up} can answer"
    if primaries_needed:
        text += f" (primaries: needs {primaries_needed}, up {route.primaries_up})"
    return NoQuorumError(text, outcome=Outcome.NOTHING_DONE)
