"""Checks of the rows of large collections, and of the memory that they take, when a healed cluster is at rest.

- rows at rest: none is orphaned or waits to be deleted, and no key is pinned. Summaries and orders are what the cells
  give.
- memory at rest: each unit equals its row, and can leave. The accounts of memory, and of the bytes on disk, equal a
  recount.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements.directory import Directory
from respkv.datatypes.elements.sections import Section, bytes_in
from respkv.datatypes.elements.units import Page, Unit
from respkv.datatypes.types.ranking import Block, Ranking
from respkv.node import turns
from respkv.simulation.disk import Disk
from respkv.simulation.paging.stored_units import pages_of, rows_of, unit_row, units_of
from respkv.simulation.world import World
from respkv.storage.dropped_rows import COUNTER_KEY
from respkv.storage.freeze import DROPPED_PARTITION, UNITS_PARTITION, from_tables
from respkv.storage.paged_rows import cells_bytes, open_root
from respkv.storage.section_cache import SectionCache
from respkv.storage.store import Store

SETTLE_S: Final = 20.0
FREEZES_MAX: Final = 8
"""Expiry, reaping and settling go on at rest, so one freeze may not be the last one that is needed."""
FRAMING_BYTES_MAX: Final = 64
ALL_BYTES: Final = 1 << 60


def check_sections(world: World) -> Iterator[str]:
    """Wait until no reader is left, let each node store what it has changed, and check its rows and its accounts."""
    if world.scenario.paging is None:
        return
    world.end_slow_reads()
    for process, node in world.nodes():
        yield from [f"n{process.index}: {text}" for text in _check_accounts(node.store)]
    for _ in range(FREEZES_MAX):
        if _unfinished(world):
            world.wait(lambda: _pins(world), SETTLE_S)
            for process, node in world.nodes():
                process.deliver(turns.ThreadEnded(node.persistence.freeze_soon))
            world.schedule.run_until(world.schedule.now + 0.01)
            world.wait(lambda: "busy" * any(_is_busy(node.store) for _, node in world.nodes()), SETTLE_S, step_s=0.02)
    if unfinished := _unfinished(world):
        yield f"after {FREEZES_MAX} freezes at rest, {unfinished}"
        return
    for process, node in world.nodes():
        store, disk = node.store, process.disk
        found = [*_check_rows(store, disk), *_check_accounts(store), *_check_memory(store, disk)]
        yield from [f"n{process.index}: {text}" for text in found]


def _is_busy(store: Store) -> bool:
    return store.frozen is not None or not store.garbage.is_empty()


def _pins(world: World) -> str:
    pinning = (process for process, node in world.nodes() if node.store.elements.dropped_rows.pins_count())
    return next((f"n{process.index} still pins a key" for process in pinning), "")


def _unfinished(world: World) -> str:
    for process, node in world.nodes():
        store, elements = node.store, node.store.elements
        if elements.dropped_rows.waiting_count():
            return f"n{process.index} has rows that wait to be deleted"
        if elements.unstored_bytes:
            return f"n{process.index} has sections that cannot leave memory"
        if elements.stored.is_paging and (staying := [key for key in elements.view() if elements.must_stay(key)]):
            return f"n{process.index} has keys that cannot leave memory: {staying}"
        is_dirty = any(store.residency.is_on_its_way(store.partition(key), key) for key in elements.stored.roots)
        if is_dirty or store.frozen or not store.garbage.is_empty() or store.residency.unread:
            return f"n{process.index} still changes its tables"
    return _pins(world)


def _check_rows(store: Store, disk: Disk) -> Iterator[str]:
    roots = disk.roots()
    needed = Counter(number for root in roots.values() for number in rows_of(root, disk))
    held = {int.from_bytes(key) for _, key, _ in disk.rows(UNITS_PARTITION, UNITS_PARTITION + 1)}
    if held - needed.keys():
        yield f"rows {sorted(held - needed.keys())[:8]} are orphaned"
    if twice := [number for number, count in needed.items() if count > 1]:
        yield f"rows {twice[:8]} are listed twice"
    if any(key != COUNTER_KEY for _, key, _ in disk.rows(DROPPED_PARTITION, DROPPED_PARTITION + 1)):
        yield "RocksDB has an entry about dropped rows, for which no freeze will come"
    cold_bytes = [0] * store.layout.count
    for (number, key), root in roots.items():
        partition = from_tables(number)[0]
        if root < store.flush_stamps[partition]:
            yield f"the rows of {key!r} are kept, although it was flushed"
        elif key not in store.partitions[partition]:
            cold_bytes[partition] += cells_bytes(root)
        elif key not in store.elements.stored.roots:
            yield f"{key!r} is in memory, and the store does not know that its row is a root"
        yield from [f"the rows of {key!r} have {text}" for text in _check_root(root, disk)]
    if cold_bytes != store.elements.stored.cold_bytes:
        counted = sum(store.elements.stored.cold_bytes)
        yield f"{counted} bytes of large collections are counted on disk, not {sum(cold_bytes)}"


def _check_root(root: bytes, disk: Disk) -> Iterator[str]:
    """Check that summaries and orders are what the cells give."""
    cache = SectionCache()
    cache.connect(disk.row)
    stored = open_root(root, cache)
    anew = open_record(stored.pack())
    if not root.startswith(anew.identity()):
        yield "another identity than their cells give"
    for kind, part in stored.parts.items():
        for directory in part.directories():
            yield from _check_summaries(directory)
        if part.cells and (orders := part.directories()[1:]):
            list(anew.parts[kind].build_order_gradually())
            if list(map(_members, orders)) != list(map(_members, anew.parts[kind].directories()[1:])):
                yield "another order than their cells give"


def _members(order: Directory) -> list[tuple[float, bytes]]:
    assert isinstance(order, Ranking)
    return order.slice(0, order.count)


def _check_summaries(directory: Directory) -> Iterator[str]:
    for page in pages_of(directory):
        page.open()
        for unit in (*page.units, page):
            anew = _rebuilt(unit)
            if isinstance(unit, Section) and _is_about(unit.packed_bytes, anew):
                anew.packed_bytes = unit.packed_bytes
            if anew.summary()[1:] != unit.summary()[1:]:
                yield f"the summary {unit.summary()[1:]} of row {unit.row}, instead of {anew.summary()[1:]}"


def _is_about(size: int, section: Unit) -> bool:
    """A section that was read in format 7 is measured by its row, which has a few bytes of framing more."""
    return 0 <= size - section.packed_bytes <= FRAMING_BYTES_MAX


def _rebuilt(unit: Unit) -> Unit:
    if isinstance(unit, Page):
        page = Page(unit.new_unit)
        page.fill(unit.bounds, unit.units)
        return page
    if isinstance(unit, Block):
        return Block(unit.open())
    assert isinstance(unit, Section)
    return Section(unit.view())


def _check_accounts(store: Store) -> Iterator[str]:
    """Check the sums that are kept up to date with each change."""
    elements, collections = store.elements, store.elements.view()
    if elements.large_bytes != sum(each.pinned_bytes for each in collections.values()):
        yield f"{elements.large_bytes} bytes of large collections are counted as unable to leave memory, wrongly"
    if elements.unstored_bytes != sum(each.unstored_bytes for each in collections.values()):
        yield f"{elements.unstored_bytes} bytes of large collections are counted as not stored, wrongly"
    for key, collection in collections.items():
        for directory in _directories(collection):
            size = sum(unit.memory_bytes() for unit in units_of(directory) if not unit.is_stored)
            if size != directory.unstored_bytes():
                yield f"{key!r} has {size} bytes that are not stored, and counts {directory.unstored_bytes()}"
            if isinstance(only := directory.only, Section) and not _is_about(directory.size_bytes, _rebuilt(only)):
                yield f"{key!r} has {bytes_in(only.view())} bytes of cells, and counts {directory.size_bytes}"


def _directories(collection: Collection) -> list[Directory]:
    return [directory for part in collection.parts.values() for directory in part.directories()]


def _check_memory(store: Store, disk: Disk) -> Iterator[str]:
    """Check that stored units equal their rows, and that all of them can leave memory. This lets them leave."""
    elements = store.elements
    large = [each for each in elements.view().values() if elements.stored.is_paging and each.is_divided()]
    units = [unit for each in large for directory in _directories(each) for unit in units_of(directory)]
    for unit in units:
        if unit.counted_bytes != unit.memory_bytes():
            yield f"row {unit.row} takes {unit.memory_bytes()} bytes of memory, and counts {unit.counted_bytes}"
        if unit.is_stored and unit.memory_bytes() and unit.pack() != unit_row(disk, unit.row):
            yield f"row {unit.row} has changed in memory"
    elements.cache.unload(ALL_BYTES)
    if staying := [unit.row for unit in units if unit.memory_bytes()]:
        yield f"{len(staying)} units cannot leave memory"
    if elements.cache.used_bytes:
        yield f"{elements.cache.used_bytes} bytes are counted in an empty section cache"
