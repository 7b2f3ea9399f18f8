"""Checks of what nodes hold when a healed cluster is at rest. Each check returns the violations that it found."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from functools import reduce

from xxhash import xxh64_intdigest

from respkv import formats
from respkv.databases import database_of, is_linearizable, shown
from respkv.datatypes.collection import merge, open_record, without_flushed
from respkv.datatypes.comparison import REMOVER_PREFIX
from respkv.datatypes.elements.cells import entries_of, take_body
from respkv.datatypes.types.deadlines import DEADLINES_OF, TIME_AT
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.node.node import Node
from respkv.repair.reaping.tombstones import KEEP, SETTLE, plan
from respkv.simulation.clients import Reader
from respkv.simulation.paging.stored_units import record_of
from respkv.simulation.process import Process
from respkv.simulation.world import World
from respkv.storage.hash_trees import item_hash
from respkv.storage.key_counts import KeyCounts
from respkv.storage.section_rows import refers_to_rows
from respkv.versions.records import (
    ABSENT,
    FOREVER,
    HEADER_BYTES,
    STRING,
    context_end,
    expiry_of,
    has_timer,
    holds_value,
    is_collection,
    is_visible,
    stamp_at,
    value_of,
    without_expired_value,
)
from respkv.versions.records import describe as describe_version
from respkv.versions.vectors import settled

EXPIRES_SOON_MS = 20_000
SCAN_COUNTS = (b"10", b"100")
"""How many keys SCAN is asked for at a time: the default on the first node, and usually all of them on the second."""


def held_record(process: Process, key: bytes) -> bytes:
    """Return the record that a node holds for a key, in memory or in its tables."""
    node = process.node
    assert node is not None
    partition = node.store.partition(key)
    record = node.store.records(partition).get(key)
    collection = node.store.elements.view().get(key)
    if record and collection is not None and any(part.is_divided() for part in collection.parts.values()):
        record = open_record(record_of(collection, process.disk), is_divisible=False).pack()
    elif record is not None:
        record = node.store.elements.whole(key, record)
    else:
        # The key was removed from memory, and will be removed from the tables with the next flush.
        record = (
            ABSENT if node.store.residency.is_on_its_way(partition, key) else process.disk.whole_row(partition, key)
        )
        if not refers_to_rows(record):
            # So does every reader of the tables.
            record = without_flushed(record, node.store.flush_stamps[partition])
    return record if record >= node.store.flush_stamps[partition] else ABSENT


def _settled(record: bytes) -> bytes:
    """Return a record as it is once all replicas have settled it."""
    if not is_collection(record):
        return settled(record)
    collection = open_record(record)
    collection.settle()
    return collection.pack()


def _without_removers(record: bytes) -> bytes:
    collection = open_record(record, is_divisible=False)
    removers = [actor for actor in collection.context.intervals if actor.startswith(REMOVER_PREFIX)]
    for actor in removers:
        del collection.context.intervals[actor]
    return collection.pack() if removers else record


def newest_record(world: World, key: bytes) -> bytes:
    return reduce(merge, (held_record(process, key) for process in world.primaries(key)), ABSENT)


def value_seen(world: World, key: bytes) -> bytes | None:
    """Return what clients see once all is merged: the value of a string, or of the only element of a collection."""
    record, wall_ms = newest_record(world, key), world.last_wall_ms()
    if not is_collection(record):
        return value_of(record, wall_ms)
    if not is_visible(record, wall_ms):
        return None
    collection = open_record(record)
    assert collection.parts_count() == 1
    if collection.kind() == STRING:
        return collection.string()
    part = collection.parts[collection.kind()]
    (name,) = part.cells
    return b"%d" % part.scores()[name] if isinstance(part, SortedSet) else part.get(name)


def all_keys(world: World) -> list[bytes]:
    """Return the stored keys, except those of a linearizable database: a minority may lack them until they are used."""
    return [key for key in _stored_keys(world) if not is_linearizable(key)]


def _stored_keys(world: World) -> list[bytes]:
    found: set[bytes] = set()
    for process, node in world.nodes():
        for records in node.store.partitions:
            found.update(records)
        found.update(process.disk.row_keys())
    return sorted(found)


def check_replicas(world: World) -> Iterator[str]:
    """Check that all primaries of a key hold the same bytes."""
    for key in all_keys(world):
        records = {process.index: comparable(held_record(process, key), world) for process in world.primaries(key)}
        if len(set(records.values())) > 1:
            held = ", ".join(f"n{index} {describe(record)}" for index, record in records.items())
            yield f"replicas of {key!r} differ: {held}"


def comparable(record: bytes, world: World) -> bytes:
    """Return a record in the form in which replicas must agree.

    Each node drops the bytes of expired values on its own, and with clocks an hour apart at very different times.
    Without anti-entropy, a node that missed the removal of a tombstone keeps it for ever. And a node that has taken
    many removals of a large collection from another one may be the only one that knows the actor it made up for them.
    """
    wall_ms = world.furthest_wall_ms()
    record = without_expired_value(record, wall_ms)
    if is_collection(record) and not world.scenario.compares_trees:
        record = _without_removers(record)
    if world.scenario.reaps and not world.scenario.compares_trees:
        decided = plan(record, wall_ms=wall_ms) if record else KEEP
        if decided != KEEP:
            record = _settled(record) if decided == SETTLE else ABSENT
    if is_collection(record):
        parts, gone = take_body(record)
        # Elements are packed in the order in which they came.
        return (
            record[: context_end(record)]
            + repr((sorted((kind, sorted(cells.items())) for kind, cells in parts.items()), gone)).encode()
        )
    return record


def describe(record: bytes) -> str:
    return f"{describe_version(record)} {record[HEADER_BYTES:][:50]!r}"


def check_copies(world: World) -> Iterator[str]:
    """Check that no node keeps a copy that it only held for another node."""
    for key in all_keys(world):
        owners = {process.index for process in world.primaries(key)}
        for process, _ in world.nodes():
            if process.index not in owners and held_record(process, key):
                yield (
                    f"n{process.index} still holds {key!r}, which belongs to {sorted(owners)}: "
                    f"{describe(held_record(process, key))}"
                )


def check_trees(world: World) -> Iterator[str]:
    """Check that the hash trees and the running totals of each node match its records."""
    for process, node in world.nodes():
        trees, store = node.store.trees, node.store
        while not store.update_trees(store.tree_changes.count()):
            pass
        roots = [0] * store.layout.count
        for key in _stored_keys(world):
            record = held_record(process, key)
            if record:
                roots[store.partition(key)] ^= item_hash(xxh64_intdigest(key), record)
        wrong = [
            partition
            for partition, root in enumerate(roots)
            if root != trees.roots[partition] and partition not in trees.spoilt
        ]
        if wrong:
            yield f"n{process.index}: the hash trees of partitions {wrong} are not those of what it holds"
        if trees.corrected_total:
            yield f"n{process.index} found {trees.corrected_total} leaves of its hash trees wrong"
        yield from _check_totals(store.key_counts, index=process.index)


def _check_totals(counts: KeyCounts, *, index: int) -> Iterator[str]:
    kept = (counts.reapable_count, counts.conflicted_count, counts.overdue.total)
    summed = (sum(map(len, counts.reapable)), sum(counts.conflicted), sum(counts.overdue.counts))
    if kept != summed:
        yield f"n{index} has the totals {kept} of reapable, conflicted and overdue keys, its partitions {summed}"


def check_startup_scans(world: World) -> Iterator[str]:
    """Check that DBSIZE and SCAN return the keys of the selected database, from the whole cluster."""
    has_databases = all(formats.DATABASES.is_in(node.cluster.ring.format) for _, node in world.nodes())
    if not has_databases and (early := [key for key in all_keys(world) if database_of(key)]):
        yield f"keys of databases are stored in a format that has none: {early[:5]}"
    for database in world.scenario.databases if has_databases else (0,):
        yield from [f"database {database}: {violation}" for violation in _check_startup_scan(world, database)]


def _ended(world: World, database: int, records: dict[bytes, bytes]) -> set[bytes]:
    """Return the keys that have lost their values since `records` was read, because the check itself takes time.

    Any key may expire meanwhile. After a rebuild, the leader of a cache may also still be evicting.
    """
    if database == world.scenario.cache:
        records = {shown(key): newest_record(world, key) for key in all_keys(world) if database_of(key) == database}
    return {key for key, record in records.items() if not is_visible(record, world.furthest_wall_ms())}


def _check_startup_scan(world: World, database: int) -> Iterator[str]:
    records = {shown(key): newest_record(world, key) for key in all_keys(world) if database_of(key) == database}
    slowest_ms = min(process.clock.read(world.schedule.now) for process in world.processes)
    visible = {key for key, record in records.items() if is_visible(record, slowest_ms)}
    surely = {key for key, record in records.items() if is_visible(record, world.furthest_wall_ms())}
    # An expired value that only the tables hold counts until somebody reads it, as in Redis.
    stored = sum(holds_value(record) for record in records.values())
    # The deletion of an expired one may still be on its way from the first region.
    stored += sum(
        not holds_value(records[shown(key)])
        and any(holds_value(held_record(each, key)) for each in world.primaries(key))
        for key in all_keys(world)
        if world.scenario.regions and database_of(key) == database
    )
    asked = world.gateways() if world.scenario.regions else world.present[: len(SCAN_COUNTS)]
    for process, count in zip(asked, itertools.cycle(SCAN_COUNTS)):
        reader = Reader(world, process)
        reader.select(database)
        (size,) = reader.ask([b"DBSIZE"])
        surely -= _ended(world, database, records)
        if not isinstance(size, int) or not len(surely) <= size <= stored:
            yield f"DBSIZE on n{process.index} is {size}, there are {len(surely)} keys"
        scanned: list[bytes] = []
        cursor = b"0"
        while True:
            (reply,) = reader.ask([b"SCAN", cursor, b"COUNT", count])
            if not isinstance(reply, list):
                yield f"SCAN {cursor!r} on n{process.index}: {reply!r}"
                break
            cursor = reply[0]
            scanned += reply[1]
            if cursor == b"0":
                break
        surely -= _ended(world, database, records)
        if not surely <= set(scanned) <= visible or len(scanned) != len(set(scanned)):
            lacking, extra = sorted(surely - set(scanned)), sorted(set(scanned) - visible)
            yield f"SCAN on n{process.index} lacks {lacking}, has {extra} or twice"
        reader.close()


def last_expiry_s(world: World) -> float:
    """Return how long to wait until no key is about to expire. Keys that expire much later do not matter."""
    now_ms = world.last_wall_ms()
    left_ms = [0]
    for key in all_keys(world):
        for process in world.primaries(key):
            left_ms += [
                when - now_ms for when in _expiries(held_record(process, key)) if when - now_ms < EXPIRES_SOON_MS
            ]
    return max(left_ms) / 1000 + 2 * world.skew_now_s() + 0.5


def _expiries(record: bytes) -> list[int]:
    """Return when a key expires, and the times of all deadlines of its fields."""
    parts = open_record(record).parts if has_timer(record) else {}
    cells = [cell for code in DEADLINES_OF.values() if code in parts for cell in parts[code].cells.together().values()]
    return [
        expiry_of(record) or FOREVER,
        *(stamp_at(entry, TIME_AT) for cell in cells for entry in entries_of(cell)[0]),
    ]


def check_idle(world: World) -> Iterator[str]:
    """Check that nodes at rest have no locks, waiting requests or errors left."""
    for process, node in world.nodes():
        yield from [f"n{process.index}: {text}" for text in (*_unfinished(node), *_miscounts(process, node))]


def _unfinished(node: Node) -> Iterator[str]:
    if node.executor.reservations.reserved:
        yield f"{len(node.executor.reservations.reserved)} keys are still reserved"
    if node.coordinator.request_stats.waiting_count:
        yield f"{node.coordinator.request_stats.waiting_count} requests are still counted as waiting"
    for number, session in node.clients.items():
        if session.pending or session.backlog:
            yield (
                f"client {number} still waits for {len(session.pending)} replies, "
                f"{len(session.backlog)} commands are not begun"
            )


def _miscounts(process: Process, node: Node) -> Iterator[str]:
    keys = {key for records in node.store.partitions for key in records}
    if not node.store.residency.resident:
        keys |= process.disk.row_keys()
    keys = {key for key in keys if not node.store.layout.is_hidden(node.store.partition(key))}
    counted, held = node.store.keys_count(), sum(holds_value(held_record(process, key)) for key in keys)
    if held != counted:
        yield f"{counted} live keys are counted, {held} are there"
