"""Planted bugs in the survey of the tables."""

from __future__ import annotations

from typing import Any

from respkv.node.restore import Restoration
from respkv.storage import store_loading
from respkv.storage.residency import Residency
from respkv.storage.store import Store
from tests.simulation.bug import Patch, bug


@bug("unread partition counted as empty")
def unread_counted_as_empty() -> list[Patch]:
    """A replica answers DBSIZE and RANDOMKEY with the counts of partitions that it has not surveyed yet."""
    return [(Residency, "has_uncounted", lambda self, partitions: False)]


@bug("unread partition has no size")
def unread_has_no_size() -> list[Patch]:
    """INFO, gossip and a change of `dbN-consistency` leave out the rows that are unread."""
    return [(Residency, "unread_size", lambda self, partitions: (0, 0))]


@bug("unread node taken for empty")
def unread_node_is_empty() -> list[Patch]:
    """A node that has counted no key yet may leave its cluster or join another one."""
    return [(Store, "may_have_keys", lambda self: self.keys_count() > 0)]


def _blind_to_the_cursor(owner: object, name: str) -> list[Patch]:
    """Return the patch with which a function whose first argument is the store takes all rows for surveyed."""
    original = getattr(owner, name)

    def blind(self: Store, *arguments: Any, **options: Any) -> Any:
        unread, self.residency.unread = self.residency.unread, {}
        try:
            return original(self, *arguments, **options)
        finally:
            self.residency.unread = unread

    return [(owner, name, blind)]


@bug("loaded key not counted")
def loaded_key_not_counted() -> list[Patch]:
    """A key that is loaded beyond the cursor of the survey is taken for counted."""
    return _blind_to_the_cursor(store_loading, "loaded")


@bug("loaded key counted twice")
def loaded_key_counted_twice() -> list[Patch]:
    """The survey also counts the rows whose keys were loaded, and thereby counted, before it reached them."""
    startup_scan = store_loading.startup_scan

    def counting_all(store: Store, partition: int, rows: list[tuple[bytes, bytes]], *rest: Any, **options: Any) -> None:
        for key, record in rows:
            if key in store.partitions[partition]:
                store.key_counts.count_row(partition, key, record)
        startup_scan(store, partition, rows, *rest, **options)

    return [(store_loading, "startup_scan", counting_all)]


@bug("unloaded key counted twice")
def unloaded_key_counted_twice() -> list[Patch]:
    """A key that leaves memory beyond the cursor stays in the counts, and the survey adds its row."""
    return _blind_to_the_cursor(Store, "remove")


@bug("newest stamp not read")
def newest_stamp_not_read() -> list[Patch]:
    """The clock of a starting node passes only the stamps in its log."""
    read_tables = Restoration.read_tables

    def forgetting(self: Restoration, *arguments: Any, **options: Any) -> None:
        last = self.clock.last
        read_tables(self, *arguments, **options)
        self.clock.last = last

    return [(Restoration, "read_tables", forgetting)]
