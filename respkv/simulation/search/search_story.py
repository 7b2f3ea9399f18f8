"""What clients did with one index and its documents, and which states of a document a query may see.

This is the model against which `search_promises` checks replies. The workload follows the rules below, so that the
possible states can be computed.

Rule 1: each key has one writer, which stays in its region, and waits between two writes for longer than the clock skew.
Rule 2: a write without a clear outcome, and one that sets an expiry, is the last one of its key.
So the states of a document form a sequence, as long as each write has seen the one before it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from respkv.cluster.state import FLUSH_LEAD_MS
from respkv.simulation.checks.promises import SAME_MOMENT_S, UNSYNCED_S, is_fresh
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.search.naive_search import Document, Question, Schema
from respkv.simulation.world import World

States = list[Document | None]
"""None stands for a key that does not exist."""
MARK, OLD = "s", "old"
"""A TAG field beside those of the schema, and its value in the old documents."""
FLUSH_SLACK_S: Final = FLUSH_LEAD_MS / 1000 + SAME_MOMENT_S


class Change(NamedTuple):
    """A write, and the document that results from it."""

    request: Request
    document: Document | None
    ttl_s: float | None = None
    """If the write sets an expiry: the seconds until that result applies."""


class Query(NamedTuple):
    """A question that a client has sent."""

    request: Request
    question: Question
    is_about_old: bool
    """Whether its filter lets only the old documents pass."""


@dataclass(slots=True)
class Story:
    """What clients did with one index. All of its definitions give the same answers."""

    database: int
    name: bytes
    schema: Schema
    old: dict[bytes, Document] = field(default_factory=dict)
    """The documents that were on all replicas before the first fault. They never change."""
    old_at: float = 0.0
    changes: dict[bytes, list[Change]] = field(default_factory=dict)
    """The writes of the other documents. Refused requests are left out, here and in the next three lists."""
    definitions: list[Request] = field(default_factory=list)
    """FT.CREATE, FT.DROPINDEX and FLUSHDB, one after the other."""
    schema_changes: list[Request] = field(default_factory=list)
    """FT.ALTER, FT.ALIASADD and FT.ALIASUPDATE since the last of `definitions`."""
    flushes: list[Request] = field(default_factory=list)
    queries: list[Query] = field(default_factory=list)

    @property
    def prefix(self) -> bytes:
        """The prefix of the documents' keys, which are in no family of other clients (see `history`)."""
        return self.name + b":"

    def creation(self, variant: int = 0) -> list[bytes]:
        """Return FT.CREATE. Its variants differ in a field that no document has."""
        start = "$." * self.schema.is_json
        others = f"{start}{MARK} AS {MARK} TAG {start}none AS none{variant} NUMERIC".encode().split()
        return [b"FT.CREATE", self.name, *self.schema.words(self.prefix), *others]

    def alteration(self, name: str) -> list[bytes]:
        """Return an FT.ALTER that indexes the mark under a further name."""
        start = "$." * self.schema.is_json
        return [b"FT.ALTER", self.name, *f"SCHEMA ADD {start}{MARK} AS {name} TAG".encode().split()]


def is_calm(world: World, region: str) -> bool:
    """Return whether the nodes of a region only join, leave and restart in order."""
    return set(world.scenario.within(region).faults) <= {Feature.INDEXES}


def is_due(earlier: Request, later: Request) -> bool:
    """Return whether a request of the same region has succeeded before another one."""
    is_before = earlier.replied < later.invoked
    return earlier.outcome is Outcome.DONE and earlier.region == later.region and is_before


def has_old_documents(world: World, story: Story, query: Request) -> bool:
    """Return whether all replicas must still have the old documents."""
    scenario = world.scenario
    if story.database == scenario.cache or any(flush.invoked <= query.replied for flush in story.flushes):
        return False
    power_cuts = [when for process in world.processes for when in process.power_cuts]
    return not (scenario.loses_power and min(power_cuts, default=NEVER) < story.old_at + UNSYNCED_S)


def states_of(world: World, story: Story, key: bytes, query: Request) -> States | None:
    """Return what a read of a key may find while a query runs, or None if nothing is promised."""
    changes = [change for change in story.changes.get(key, ()) if change.request.invoked <= query.replied]
    if _is_flushed(world, story, changes, query):
        return [None]
    if key in story.old:
        return [story.old[key], *([] if has_old_documents(world, story, query) else [None])]
    if not changes:
        return [None]
    if not _is_in_sequence(world, story, changes[0].request, query):
        return [None, changes[0].document] if len(changes) == 1 else None
    states: States = [None]
    slack_s = world.skew_s() + SAME_MOMENT_S
    for request, document, ttl_s in changes:
        if is_due(request, query) and (ttl_s is None or request.replied + ttl_s + slack_s < query.invoked):
            states = [document]
        elif ttl_s is None or request.invoked + ttl_s - slack_s <= query.replied:
            states.append(document)
    return states


def _is_in_sequence(world: World, story: Story, first: Request, query: Request) -> bool:
    scenario, slack_s = world.scenario, world.skew_s() + FLUSH_SLACK_S
    if story.database == scenario.linearizable:
        return first.region == query.region
    if story.database == scenario.cache or first.region != query.region:
        return False
    for flush in story.flushes:
        if flush.invoked <= query.replied and (
            flush.outcome is not Outcome.DONE or first.invoked <= flush.replied + slack_s
        ):
            return False
    return is_calm(world, query.region) or (is_fresh(world, query) and not scenario.loses_data)


def _is_flushed(world: World, story: Story, changes: list[Change], query: Request) -> bool:
    last = max((change.request.replied for change in changes), default=story.old_at)
    is_certain = all(change.request.outcome is Outcome.DONE for change in changes) and is_calm(world, query.region)
    return is_certain and any(
        is_due(flush, query) and last + world.skew_s() + FLUSH_SLACK_S < flush.invoked for flush in story.flushes
    )
