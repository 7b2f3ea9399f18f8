"""Planted bugs in the commands of keys that have a leader in each region."""

from __future__ import annotations

from respkv.coordinator import route_table
from respkv.datatypes.collection import Collection
from respkv.keyspace.endings import Endings
from respkv.leader.notifications import Notifications
from respkv.regions.arrivals import FarArrivals
from respkv.versions.records import FOREVER
from tests.simulation.bug import Patch, bug


@bug("expiry removed with a new version")
def expiry_removed_with_a_new_version() -> list[Patch]:
    """An expired key ends as with one leader. That wins over the EXPIRE of its next life in another region."""

    def end_at(self: Collection, stamp: int, version: bytes) -> None:
        self.clear(version)
        self.set_expiry(version, FOREVER)

    return [(Collection, "end_at", end_at)]


@bug("floor rises while a region is away")
def floor_rises_while_a_region_is_away() -> list[Patch]:
    """A write to an expired key removes what a region beyond a cut wrote after it had extended the time."""
    return [(FarArrivals, "_update", lambda self: setattr(self._endings, "is_in_step", True))]


@bug("expiry overtakes far writes")
def expiry_overtakes_far_writes() -> list[Patch]:
    """An expired key is deleted unasked while earlier writes of another region are on their way."""
    return [(Endings, "may_delete", lambda self, expiry: self.is_in_step)]


@bug("two regions publish expired")
def two_regions_publish_expired() -> list[Patch]:
    """Each region takes itself for the first one."""
    use_routes = Notifications.use_routes

    def as_first(self: Notifications, table: route_table.RouteTable, *, me: str) -> None:
        use_routes(self, table, me=me)
        self._is_first_region = True

    return [(Notifications, "use_routes", as_first)]


@bug("two regions use the same stream IDs")
def two_regions_use_the_same_stream_ids() -> list[Patch]:
    """The ID of an entry depends only on the place of its leader in the region."""
    return [(route_table, "first_range", lambda region, regions: 0)]
