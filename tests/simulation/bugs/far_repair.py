"""Planted bugs in reaping and anti-entropy between regions."""

from __future__ import annotations

from respkv.regions.comparisons import FarComparisons
from respkv.repair.reaping import reaper
from respkv.repair.reaping.reaper import Reaper
from respkv.repair.reaping.tombstones import SETTLE
from tests.simulation.bug import Patch, bug


@bug("reaping asks one region")
def reaping_asks_one_region() -> list[Patch]:
    """A tombstone is removed once the replicas in the region of its reaper have it."""
    members = Reaper.members
    return [(Reaper, "members", lambda self: [node for node in members(self) if node in self._local.table.near])]


@bug("reaping gives new versions")
def reaping_gives_new_versions() -> list[Patch]:
    """The reaper makes a new value of each number, although another region may delete it at that moment."""
    return [(reaper, "RAISE_FLOOR", SETTLE)]


@bug("writes of a dead node stay in its region")
def writes_of_a_dead_node_stay() -> list[Patch]:
    """The other replicas do not compare with other regions when a node has gone."""
    return [(FarComparisons, "_owe_for", lambda self, node: None)]
