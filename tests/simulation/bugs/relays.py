"""Planted bugs in the way of a write to other regions, and in what stays inside one."""

from __future__ import annotations

import math
from typing import Any

import msgspec

from respkv.commands.server import basic
from respkv.coordinator.batches import WriteBatch
from respkv.coordinator.relay import Relay
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.writes import Writes
from respkv.leader.waking import Waking
from respkv.placement.ring import Ring
from respkv.repair.hints.handoff import Handoff
from respkv.versions import records
from tests.simulation.bug import Patch, bug


@bug("far acknowledgement counts")
def far_acknowledgement_counts() -> list[Patch]:
    """The acknowledgement of another region counts for W."""
    send, on_ack = Relay._send, Relay.on_ack
    batches: dict[object, WriteBatch] = {}

    def remembering(self: Relay, leader: str, pairs: list[bytes], batch: WriteBatch) -> None:
        send(self, leader, pairs, batch)
        batches.update({sent: batch for sent in self.in_flight.get(leader, {}).values() if sent.items is pairs})

    def counting(self: Relay, peer: str, sequence: int) -> None:
        batch = batches.pop(self.in_flight.get(peer, {}).get(sequence), None)
        on_ack(self, peer, sequence)
        if batch is not None and batch.open:
            batch.tally.acks += 1
            if batch.tally.is_reached():
                self._finish(batch)

    return [(Relay, "_send", remembering), (Relay, "on_ack", counting)]


@bug("fallback in another region")
def fallback_in_another_region() -> list[Patch]:
    """Nodes of other regions stand in for replicas that are down."""
    preferences = RouteTable._preferences

    def worldwide(self: RouteTable, placements: Any) -> list[tuple[str, ...]]:
        return [(*nodes, *self.far_members) for nodes in preferences(self, placements)]

    return [(RouteTable, "_preferences", worldwide)]


@bug("question in another region")
def question_in_another_region() -> list[Patch]:
    """Version checks also ask the leaders of other regions."""
    build = RouteTable.__init__

    def asking_far(self: RouteTable, whole: Ring, **options: Any) -> None:
        build(self, whole, **options)
        for route, leaders in zip(self.routes, self.far_leaders, strict=True):
            route.consulted = (*route.read_peers, *leaders)

    return [(RouteTable, "__init__", asking_far)]


@bug("entering write sent on")
def entering_write_sent_on() -> list[Patch]:
    """A leader sends what is new to it to all other regions, even if it has come from one of them."""
    enter = Writes.enter

    def sending_on(self: Writes, partitions: list[int], pairs: list[bytes]) -> list[WriteBatch]:
        before = [self._store.get(key) for key in pairs[::2]]
        batches = enter(self, partitions, pairs)
        if before != [self._store.get(key) for key in pairs[::2]]:
            for batch in batches:
                self.relay.send(batch)
        return batches

    return [(Writes, "enter", sending_on)]


@bug("entering write restamped")
def entering_write_restamped() -> list[Patch]:
    """A string gets a new stamp where it enters a region, so it replaces later writes there."""
    enter = Writes.enter

    def restamping(self: Writes, partitions: list[int], pairs: list[bytes]) -> list[WriteBatch]:
        pairs = list(pairs)
        for place in range(1, len(pairs), 2):
            if records.is_plain(pairs[place]) and pairs[place] != self._store.get(pairs[place - 1]):
                pairs[place] = records.pack_stamp(self._clock.next()) + pairs[place][records.STAMP_BYTES :]
        return enter(self, partitions, pairs)

    return [(Writes, "enter", restamping)]


@bug("entering write answered early")
def entering_write_answered_early() -> list[Patch]:
    """A leader acknowledges the write of another region as soon as it has it itself."""
    enter = Writes.enter

    def hasty(self: Writes, partitions: list[int], pairs: list[bytes]) -> list[WriteBatch]:
        enter(self, partitions, pairs)
        return []

    return [(Writes, "enter", hasty)]


@bug("no hint for a far region")
def no_hint_for_a_far_region() -> list[Patch]:
    """What another region has not acknowledged is forgotten."""
    return [(Relay, "_keep", lambda self, leader, pairs, since: None)]


@bug("hint stays with a dead leader")
def hint_stays_with_a_dead_leader() -> list[Patch]:
    """A hint for another region waits for the node that led its key there, although the next one could take it."""
    owners = Handoff._owners
    return [(Handoff, "_owners", lambda self: [each for each in owners(self) if each in self.usable | self.set_aside])]


@bug("entering write wakes nobody")
def entering_write_wakes_nobody() -> list[Patch]:
    """Blocked commands do not notice the writes of other regions."""
    return [(Waking, "wake", lambda self, keys: None)]


@bug("WAIT answered early")
def wait_answered_early() -> list[Patch]:
    """WAIT counts every region that is up."""

    def hasty(coordinator: Any, wanted: int, *, deadline: float) -> Any:
        yield from ()
        return min(wanted, len(coordinator.table.far_regions - coordinator.table.unreachable_regions))

    return [(basic, "wait_for_regions", hasty)]


@bug("lag ignores hints")
def lag_ignores_hints() -> list[Patch]:
    """The lag counts only the writes that are on their way."""

    def lags(self: Relay) -> dict[str, float]:
        now = self._turn.now
        return {region: 0.0 if since == math.inf else now - since for region, since in self.sent_since().items()}

    return [(Relay, "lags", lags)]


@bug("new region serves early")
def new_region_serves_early() -> list[Patch]:
    """The nodes of a new region answer clients while they still get their first copy."""
    regional = Ring.regional

    def early(self: Ring, region: str) -> Ring:
        ring = regional(self, region)
        if any(ring.sets) or not ring.moves:
            return ring
        planned = dict(ring.moves)
        sets = tuple(planned.get(number, ()) for number in range(len(ring.sets)))
        return msgspec.structs.replace(ring, sets=sets, moves=(), stage=0)

    return [(Ring, "regional", early)]
