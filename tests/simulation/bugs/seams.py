"""Planted bugs that show only where two features meet. Mixed seeds have to find them as they are drawn."""

from __future__ import annotations

from msgspec.structs import replace

from respkv import formats
from respkv.cluster.ring_paxos import Electorate
from respkv.commands import internal
from respkv.commands.sorted_sets import basic as sorted_sets
from respkv.coordinator import operations
from respkv.coordinator.late_repairs import LateRepairs
from respkv.coordinator.writes import Writes
from respkv.engine.plans import scratch
from respkv.engine.plans.script import ScriptRun
from respkv.errors import RefusalError
from respkv.keyspace.rules import rules_for
from respkv.linearizable.closings import Closings, Holding
from respkv.node.membership import positions
from respkv.repair.hints.handoff import Handoff
from respkv.simulation.features import Feature
from respkv.storage import copies
from tests.simulation.bug import Patch, bug

BEFORE_PAGES = formats.PAGES.format - 1
"""In this format, large collections fill memory."""


@bug("script refused midway", newest_format=BEFORE_PAGES, features={Feature.MAXMEMORY, Feature.LARGE_COLLECTIONS})
def script_refused_midway() -> list[Patch]:
    """A script keeps what it has written before full memory refuses its next write."""

    def refuse(_: ScriptRun, refusal: RefusalError) -> None:
        raise refusal

    return [(ScriptRun, "refuse", refuse)]


@bug("transaction refused midway", newest_format=BEFORE_PAGES, features={Feature.MAXMEMORY, Feature.LARGE_COLLECTIONS})
def transaction_refused_midway() -> list[Patch]:
    """A transaction goes on without the commands that full memory refuses."""
    return [(internal, "_ends_transaction", lambda _: False)]


@bug("copy passes for the original", features={Feature.COPIES, Feature.LINEARIZABLE})
def copy_passes_for_the_original() -> list[Patch]:
    """Only the inode number of the lock tells a copied directory, and not what the other members remember."""
    return [
        (copies, "is_copy", lambda *, saved, present: saved.lock_inode != present.lock_inode),
        (positions, "has_reached", lambda _runs, _position: True),
    ]


@bug("copies never vote", features={Feature.COPIES, Feature.KIND_CHANGE})
def copies_never_vote() -> list[Patch]:
    """The answers of copied directories do not count, even if all members answer."""
    return [(Electorate, "decisive_copies", lambda *_: frozenset())]


@bug("change of kind waits for no write", features={Feature.KIND_CHANGE, Feature.LONG_SCRIPTS})
def change_of_kind_waits_for_no_write() -> list[Patch]:
    """A database changes its kind once it has no keys, whatever commands are under way."""
    holding = Closings._holding

    def without_commands(self: Closings, database: int, **state: bool) -> Holding:
        return replace(holding(self, database, **state), has_commands=False, has_writes=False)

    return [(Closings, "_holding", without_commands), (Writes, "seal", lambda *_: None)]


@bug("long script expects no merge", features={Feature.LONG_SCRIPTS, Feature.REGIONS}, kind="groups")
def long_script_expects_no_merge() -> list[Patch]:
    """The keyspace of a thread takes a missing entry of a stream for a deleted one."""
    return [(scratch, "rules_for", lambda **facts: rules_for(**facts | {"is_linearizable": True}))]


@bug("later score beats a better one", features={Feature.REGIONS}, kind="scores")
def later_score_beats_a_better_one() -> list[Patch]:
    """The result of ZADD GT or LT is merged like a plain write."""
    return [(sorted_sets, "bound_for", lambda *_: b"")]


@bug("refusal denies earlier steps", features={Feature.LINEARIZABLE})
def refusal_denies_earlier_steps() -> list[Patch]:
    """A command of several steps passes on the "nothing was done" of a later one."""
    return [(operations, "after_effect", lambda reply: reply)]


@bug("old hints enter as late writes", features={Feature.REGIONS, Feature.ABSENCE})
def old_hints_enter_as_late_writes() -> list[Patch]:
    """Replicas refuse the hints of another region once they have reaped a newer tombstone, and the sender backs off."""

    def back_off(self: Handoff, peer: str, sequence: int) -> None:
        flow = self._flows.get(peer)
        if flow is not None and flow.sent.pop(sequence, None) is not None and sequence == flow.awaited:
            self._pause(flow)

    return [
        (LateRepairs, "send", lambda self, sent, peer, _: self._lose(peer, sent.sequence)),
        (Handoff, "on_refused", back_off),
    ]
