"""Bugs in the removal of a range in slices."""

from __future__ import annotations

from functools import partial

from respkv.commands.sorted_sets import slices
from respkv.datatypes.types.ranking import Ranking
from respkv.node.clients.session import Session
from respkv.simulation.features import Feature
from respkv.simulation.mixed.mixed_scenario import SLICED
from tests.simulation.bug import Patch, bug

slices_bug = partial(bug, features=[Feature.LARGE_COLLECTIONS], slice_members=1, sliced=SLICED)


@slices_bug("slice removes later writes")
def later_writes() -> list[Patch]:
    """A slice removes all members of its range, whenever they were written."""
    return [(slices, "anchors_in", lambda _: [])]


@slices_bug("slices skip a member")
def skipped_member() -> list[Patch]:
    """Each slice begins one member too late."""
    member_at = slices._member_at

    def behind(ranking: Ranking, rank: int) -> bytes:
        return member_at(ranking, rank) + b"\0"

    return [(slices, "_member_at", behind)]


@slices_bug("pipeline overtakes slices")
def not_held() -> list[Patch]:
    """The later commands of a connection do not wait for its removal."""
    return [(Session, "hold_for_slices", lambda *_: True)]
