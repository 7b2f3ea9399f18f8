"""Planted bugs in backups and restores: one for each rule of docs/internals/moments.md."""

from __future__ import annotations

from msgspec.structs import replace

from respkv.backup import replay
from respkv.backup.cut import ConsistentCut, ShareRange
from respkv.moments import taking
from respkv.moments.notes import Clocks, moment_of, state_in
from respkv.node import restore
from respkv.simulation.holds import ShareFiles
from respkv.versions.clock import LOGIC_BITS
from tests.simulation.bug import Patch, bug


@bug("cut without the proposal")
def cut_without_the_proposal() -> list[Patch]:
    """A cut has only what the stores of a linearizable database hold."""
    return [(ConsistentCut, "_proposed_in", lambda *_: {})]


@bug("moment of one wall clock")
def moment_of_one_wall_clock() -> list[Patch]:
    """The node that is asked for a backup takes its own wall time for the moment."""
    return [(taking, "_choose_moment", lambda cluster, _: moment_of(cluster.turn.wall_ms << LOGIC_BITS))]


@bug("base after the moment")
def base_after_the_moment() -> list[Patch]:
    """The tables are linked only when the share is built."""
    build = ShareFiles._build

    def with_late_tables(self: ShareFiles, backup: int, moment: int) -> object:
        self._holds[backup].tables = dict(self._disk._visible)
        return build(self, backup, moment)

    return [(ShareFiles, "_build", with_late_tables)]


@bug("logs cut by wall clocks")
def logs_cut_by_wall_clocks() -> list[Patch]:
    """A log that goes on for long enough counts until the wall clock of its node has passed the moment."""
    find_place, clocks_in = replay.find_place, replay.clocks_in

    def by_wall_clock(log: replay.Log, moment: int) -> replay.Place:
        place = find_place(log, moment)
        notes = ((count, clocks_in(*record) or Clocks(0, 0)) for count, record in enumerate(log()))
        later = (count for count, clocks in notes if clocks.wall_ms << LOGIC_BITS > moment)
        return place._replace(records_count=next(later, place.records_count))

    return [(replay, "find_place", by_wall_clock)]


@bug("flush stamps of today")
def flush_stamps_of_today() -> list[Patch]:
    """A share is built with the last config of its node."""
    find_place = replay.find_place

    def with_last_state(log: replay.Log, moment: int) -> replay.Place:
        place = find_place(log, moment)
        *_, last = filter(None, (state_in(*record) for record in log()))
        return place._replace(state=replace(place.state, config=last.config))

    return [(replay, "find_place", with_last_state)]


@bug("marked node in a cut")
def marked_node_in_a_cut() -> list[Patch]:
    """A share counts unless its node has known itself that it is marked."""
    return [(ConsistentCut, "_distrust", lambda _self, _node, summary: summary.state.distrust)]


@bug("cut of one region")
def cut_of_one_region() -> list[Patch]:
    """Only the shares of the nearest region are read."""
    copies_of = ConsistentCut._copies_of

    def near_copies(self: ConsistentCut, partition: int) -> list[list[ShareRange]]:
        all_of_them = self._summaries
        first = next(iter(all_of_them))
        near = self.ring.members_in(self.ring.region_of(first))
        self._summaries = {node: summary for node, summary in all_of_them.items() if node in near}
        found = copies_of(self, partition)
        self._summaries = all_of_them
        return found

    return [(ConsistentCut, "_copies_of", near_copies)]


@bug("start ignores notes")
def start_ignores_notes() -> list[Patch]:
    """A node that starts absorbs only the stamps of its records."""
    return [(restore, "clocks_in", lambda *_: None)]
