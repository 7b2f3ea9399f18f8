"""Planted bugs in how expiry and the reaper find keys that are only in the tables."""

from __future__ import annotations

from types import SimpleNamespace

from respkv.node.upkeep import sweep_pace
from respkv.node.upkeep.sweep_pace import SweepPace
from respkv.repair.reaping.reaper import Reaper
from respkv.storage import cold_reapable
from respkv.storage.cold_reapable import ColdReapable
from respkv.storage.key_counts import KeyCounts
from respkv.storage.timetables import ColdTimetable
from tests.simulation.bug import Patch, bug


@bug("sweep keeps its lowest rate")
def sweep_keeps_its_lowest_rate() -> list[Patch]:
    """A sweep does not speed up when the timetable is about to run out."""
    return [(SweepPace, "take_cycle", lambda self, rows_count, left_ms: sweep_pace.ROWS_PER_CYCLE_MIN)]


@bug("sweep for a full timetable")
def sweep_for_a_full_timetable() -> list[Patch]:
    """A sweep begins although the timetable has no room for what it finds."""
    begins_at_ms = SweepPace.begins_at_ms

    def regardless(self: SweepPace, rows_count: int) -> int:
        empty = SimpleNamespace(complete_before_ms=self._timetable.complete_before_ms, used_bytes=0, bytes_max=1)
        return begins_at_ms(SweepPace(empty), rows_count)

    return [(SweepPace, "begins_at_ms", regardless)]


@bug("sweep at any cost")
def sweep_at_any_cost() -> list[Patch]:
    """Sweeps read as many rows as it takes to be in time, however few keys expire."""
    begin = SweepPace.begin

    def with_credit(self: SweepPace, rows_count: int) -> None:
        self.note_taken(rows_count)
        begin(self, rows_count)

    return [(SweepPace, "begin", with_credit)]


@bug("expired key left out")
def expired_key_left_out() -> list[Patch]:
    """A sweep passes over expired keys once the timetable has overflowed."""
    return [(ColdTimetable, "add_expired", ColdTimetable.add)]


@bug("sweep outruns the loads")
def sweep_outruns_the_loads() -> list[Patch]:
    """A sweep goes on while the expired keys that it has found fill the timetable."""
    return [(ColdTimetable, "is_backed_up", lambda self, now_ms: False)]


@bug("tombstones on disk are scanned for")
def tombstones_scanned_for() -> list[Patch]:
    """No name is kept, so each tombstone that leaves memory makes the reaper read its partition."""
    return [(cold_reapable, "NAMES_SHARE", 1 << 60)]


@bug("surveyed tombstone not named")
def surveyed_tombstone_not_named() -> list[Patch]:
    """After a start, the reaper does not learn of the tombstones that stay in the tables."""
    count_row = KeyCounts.count_row

    def unnamed(self: KeyCounts, partition: int, key: bytes, record: bytes) -> None:
        count_row(self, partition, key, record)
        self.cold_reapable.drop_name(partition, key)

    return [(KeyCounts, "count_row", unnamed)]


@bug("names kept without a limit")
def names_without_a_limit() -> list[Patch]:
    """The names of all tombstones stay in memory."""
    limit = ColdReapable.limit
    return [(ColdReapable, "limit", lambda self, maxmemory: limit(self, 1 << 60))]


@bug("overflow of names forgotten")
def overflow_forgotten() -> list[Patch]:
    """A name that does not fit leads to no scan."""
    return [(ColdReapable, "overflow", lambda self, partition: None)]


@bug("scan forgets young tombstones")
def scan_forgets_young_tombstones() -> list[Patch]:
    """A tombstone that a scan finds before it is ripe is never looked at again."""
    return [(ColdReapable, "note_scanned", lambda self, partition, key, record: None)]


@bug("pass overtakes its batches")
def pass_overtakes_its_batches() -> list[Patch]:
    """The reaper begins a pass while batches of the last one are resting."""
    return [(Reaper, "_is_idle", lambda self: self._pass_began is None)]
