"""Planted bugs in the way of rows around memory: one for each rule of `storage.direct_rows`."""

from __future__ import annotations

from respkv.storage.changes import Change
from respkv.storage.direct_rows import DirectRows
from tests.simulation.bug import Patch, bug


def without(name: str) -> list[Patch]:
    """Return the patch that makes a check find nothing, or leaves out a step."""
    return [(DirectRows, name, lambda *_: False)]


@bug("direct row of a key in memory")
def in_memory() -> list[Patch]:
    """A copy replaces the row of a key whose newer version is in memory."""
    return without("_is_in_memory")


@bug("direct row of a dirty key")
def dirty() -> list[Patch]:
    """A copy is written although the next freeze will delete its row."""
    return without("_is_dirty")


@bug("direct row of an awaited key")
def awaited() -> list[Patch]:
    """A copy is written while its key is being loaded."""
    return without("_is_awaited")


@bug("direct row in a hidden partition")
def hidden() -> list[Patch]:
    """Hidden records are left in the tables like others. `warm` would keep them, so it is passed by as well."""
    count_copies = DirectRows._count_copies

    def count(self: DirectRows, copies: list[Change]) -> None:
        count_copies(self, [each for each in copies if not self._store.layout.is_hidden(each[0])])

    return [*without("_is_hidden"), (DirectRows, "_count_copies", count)]


@bug("direct row in a spoilt partition")
def spoilt() -> list[Patch]:
    """A copy is counted although its partition is being counted anew."""
    return without("_is_being_counted")


@bug("direct row under a scan")
def scanned() -> list[Patch]:
    """A row is deleted while a scan that has read it is on its way."""
    return without("_is_scanned")


@bug("direct copies not logged")
def copies_not_logged() -> list[Patch]:
    """Only the write buffer of the tables has the copies."""
    return without("_log_copies")


@bug("direct deletions not logged")
def deletions_not_logged() -> list[Patch]:
    """Only the write buffer of the tables has the deletions."""
    return without("_log_deletions")


@bug("feed misses direct copies")
def copies_untold() -> list[Patch]:
    """Listeners do not hear of rows that go straight to the tables."""
    count_copies = DirectRows._count_copies

    def count(self: DirectRows, copies: list[Change]) -> None:
        feed = self._store.feed
        was_on, feed.is_on = feed.is_on, False
        count_copies(self, copies)
        feed.is_on = was_on

    return [(DirectRows, "_count_copies", count)]


@bug("feed misses direct deletions")
def deletions_untold() -> list[Patch]:
    """Listeners do not hear of rows that are deleted straight from the tables."""
    return without("_tell_deletions")
