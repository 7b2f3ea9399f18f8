"""Planted bugs in large collections that leave memory: one for each rule of their rows, their cache and their syncs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain

from respkv.datatypes.comparison import Lack
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.units import Page, Unit
from respkv.node.restore import Restoration
from respkv.repair.anti_entropy import collection_sync
from respkv.simulation.features import Feature
from respkv.storage import collection_freeze, dropped_rows, freeze
from respkv.storage.dropped_rows import DroppedRows
from respkv.storage.freeze import DROPPED_PARTITION, Row
from respkv.storage.open_collections import OpenCollections
from respkv.storage.section_cache import SectionCache
from tests.simulation.bug import Patch, bug

paged_bug = partial(bug, features=[Feature.LARGE_COLLECTIONS])


@paged_bug("rows deleted under a reader")
def unpinned() -> list[Patch]:
    """A freeze deletes the rows of sections that a sync has yet to read."""
    return [(DroppedRows, "_is_pinned", lambda *_: False)]


@paged_bug("section leaves before it is written")
def leaves_early() -> list[Patch]:
    """A unit may leave memory as soon as its batch is built."""
    take_over = SectionCache.take_over

    def taken(self: SectionCache, unit: Unit, row: int) -> None:
        take_over(self, unit, row)
        self._written[self._writing.pop()] = None

    return [(SectionCache, "take_over", taken)]


@paged_bug("last section stays in the tables")
def last_section() -> list[Patch]:
    """A collection that shrinks to one section keeps referring to its row, which the next freeze deletes."""
    fill_with = Directory.fill_with

    def filled(self: Directory, bounds: list[bytes], units: list[Unit]) -> None:
        is_last = len(units) == 1 and len(self._pages) == 1 and len(self._pages[0].units) == 1
        fill_with(self, bounds, self._pages[0].units.copy() if is_last else units)

    return [(Directory, "fill_with", filled)]


@bug("start merges the log without the rows")
def log_first() -> list[Patch]:
    """A start sums up the deltas of the log, without the rows that they change."""
    return [(Restoration, "_load", lambda self, key: self.store.partition(key))]


@paged_bug("stored section is changed")
def changed_in_place() -> list[Patch]:
    """A change does not copy a section that has a row."""
    own_unit = Directory._own_unit

    def owned(self: Directory, page: Page) -> Unit:
        unit = page.units[self._at]
        return unit if unit.is_stored else own_unit(self, page)

    return [(Directory, "_own_unit", owned)]


@bug("undone change is not stored")
def undone() -> list[Patch]:
    """A freeze writes only the keys whose records have changed."""
    begin_freeze = collection_freeze.begin_freeze
    return [(collection_freeze, "begin_freeze", lambda elements: begin_freeze(elements)[:0])]


@paged_bug("failed read is only an error")
def swallowed() -> list[Patch]:
    """The process goes on after a failed read, with half a command done."""
    return [(SectionCache, "guard", lambda *_, **__: None)]


@paged_bug("freeze leaves no entry")
def no_entry() -> list[Patch]:
    """Nothing tells a start which rows an interrupted freeze has left."""
    entry_rows = DroppedRows._entry_rows

    def rows(self: DroppedRows, number: int, entry: dropped_rows.Entry) -> list[Row]:
        return entry_rows(self, number, entry)[: 2 if entry.partition == DROPPED_PARTITION else 1]

    return [(DroppedRows, "_entry_rows", rows)]


@bug("roots written before old entries")
def entries_last() -> list[Patch]:
    """A freeze deals with the entries of earlier ones at its end."""
    all_rows = freeze.Freeze._rows

    def rows(self: freeze.Freeze) -> Iterator[Row]:
        extra, self._extra = self._extra, ()
        return chain(all_rows(self), extra)

    return [(freeze.Freeze, "_rows", rows)]


@bug("page deleted before its units")
def page_first() -> list[Patch]:
    """After a crash, nothing lists the units of a page that is gone."""
    deleted = dropped_rows._deleted
    return [(dropped_rows, "_deleted", lambda numbers: deleted(reversed(list(numbers))))]


@paged_bug("start counts from one")
def counter_forgotten() -> list[Patch]:
    """A process uses the numbers of the one before it again."""
    restore = DroppedRows.restore

    def restored(self: DroppedRows, rows: Iterable[tuple[bytes, bytes]]) -> None:
        restore(self, rows)
        self.next_number = min(self.next_number, 2)

    return [(DroppedRows, "restore", restored)]


@bug("start skips no numbers")
def counter_trusted() -> list[Patch]:
    """A start believes the counter in the tables."""
    return [(dropped_rows, "NUMBERS_SKIPPED", 0)]


@paged_bug("old root is overwritten unread")
def root_overlooked() -> list[Patch]:
    """A key that is deleted or becomes small is written like any other."""
    without_sections = collection_freeze._without_sections

    def rows(
        elements: OpenCollections, partition: int, key: bytes, record: bytes | None, **more: bytes
    ) -> Iterator[Row]:
        elements.stored.roots.discard(key)
        return without_sections(elements, partition, key, record, **more)

    return [(collection_freeze, "_without_sections", rows)]


@paged_bug("spilled removals are not told")
def no_actor() -> list[Patch]:
    """The removals that do not fit into one delta are not told in the name of a new actor, and so not at all."""
    removal_deltas = Lack.removal_deltas

    def deltas(self: Lack, removals: Iterator[object], *, actor: bytes, entries_max: int) -> Iterator[bytes]:
        return removal_deltas(self, iter(()), actor=actor, entries_max=entries_max)

    return [(Lack, "removal_deltas", deltas)]


@bug("removals follow the writes")
def removals_last() -> list[Patch]:
    """A copy has seen all writes of the other one before it has removed what they have removed."""
    return [(collection_sync, "chain", lambda *parts: chain(*reversed(parts)))]
