"""Checks of consumer groups. The streams of the family `g` have one group each, and nobody removes their entries.

A `Story` records what clients did with one stream and its group. The rules below are checked against it at the end of
the run.

Rule 1: a group gets every entry: at the end each one is pending, waits to be delivered, or was acknowledged.
Rule 2: on a healthy cluster it gets each entry once, and never again after it was acknowledged.
Rule 3: XAUTOCLAIM never takes an entry for a deleted one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from respkv.databases import database_of, shown
from respkv.simulation.checks.promises import is_done_before, is_excused
from respkv.simulation.clients import Reader
from respkv.simulation.history import History, Outcome, Request
from respkv.simulation.world import World

PENDING_MAX = b"100000"


@dataclass(slots=True)
class Story:
    """What clients did with one stream and its group. Entries are named by their IDs."""

    created: list[Request] = field(default_factory=list)
    added: dict[bytes, Request] = field(default_factory=dict)
    delivered: list[tuple[Request, list[bytes]]] = field(default_factory=list)
    """What XREADGROUP and XAUTOCLAIM have returned."""
    acknowledged: dict[bytes, Request] = field(default_factory=dict)
    maybe_acknowledged: set[bytes] = field(default_factory=set)
    dropped: list[Request] = field(default_factory=list)
    """Calls of XAUTOCLAIM that have reported deleted entries."""

    def note(self, request: Request) -> None:
        is_done = request.outcome is Outcome.DONE
        match request.words, request.reply:
            case [b"XGROUP", *_], _ if is_done:
                self.created.append(request)
            case [b"XADD", *_], bytes(entry_id):
                self.added[entry_id] = request
            case [b"XREADGROUP", *_], [[_, list(entries)]]:
                self.delivered.append((request, [entry_id for entry_id, _ in entries]))
            case [b"XAUTOCLAIM", *_], [_, list(entries), deleted]:
                self.delivered.append((request, [entry_id for entry_id, _ in entries]))
                if deleted:
                    self.dropped.append(request)
            case [b"XACK", _, _, entry_id], reply if request.outcome is not Outcome.REFUSED and reply != 0:
                self.maybe_acknowledged.add(entry_id)
                if reply == 1:
                    self.acknowledged[entry_id] = request


def stories(history: History) -> dict[bytes, Story]:
    found: defaultdict[bytes, Story] = defaultdict(Story)
    for request in history.requests:
        keys = [word for word in request.words[1:] if word[:1] == b"g" and word[1:].isdigit()]
        if keys:
            found[request.stored(keys[0])].note(request)
    return found


def check_groups(world: World) -> Iterator[str]:
    """Check all groups. This reads what was not delivered yet, so it has to be the last check."""
    for key, story in sorted(stories(world.history).items()):
        if world.scenario.counts_exactly:
            yield from _check_deliveries(key, story)
        for request in story.dropped:
            yield f"{key!r}: a pending entry was dropped: {request}"
        yield from _check_end(world, key, story)


def _check_deliveries(key: bytes, story: Story) -> Iterator[str]:
    counts = Counter(
        entry_id for request, ids in story.delivered if request.words[0] == b"XREADGROUP" for entry_id in ids
    )
    if twice := [entry_id for entry_id, count in counts.items() if count > 1]:
        yield f"{key!r}: a group got entries twice: {twice}"
    for request, ids in story.delivered:
        for entry_id in ids:
            acknowledged = story.acknowledged.get(entry_id)
            if acknowledged is not None and is_done_before(acknowledged, request):
                yield f"{key!r}: an entry was delivered after it was acknowledged: {request} after {acknowledged}"


def _check_end(world: World, key: bytes, story: Story) -> Iterator[str]:
    reader = Reader(world, world.gateways()[0] if world.scenario.regions else world.present[0])
    reader.select(database_of(key))
    rest, pending = reader.ask(
        [b"XREADGROUP", b"GROUP", b"g", b"checker", b"STREAMS", shown(key), b">"],
        [b"XPENDING", shown(key), b"g", b"-", b"+", PENDING_MAX],
    )
    reader.close()
    if not isinstance(pending, list):
        if any(not is_excused(world, request) for request in story.created) or not str(pending).startswith("NOGROUP"):
            yield f"{key!r}: its group is gone: {rest!r} {pending!r}"
        return
    known = story.maybe_acknowledged.union(entry_id for entry_id, *_ in pending)
    for entry_id, request in story.added.items():
        if entry_id not in known and not is_excused(world, request):
            yield f"{key!r}: a group never gets an entry: {request}"
