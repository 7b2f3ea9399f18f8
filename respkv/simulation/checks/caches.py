"""Checks of the database that evicts keys. The other checks allow its keys to disappear, but no others."""

from __future__ import annotations

from collections.abc import Iterator

from respkv.databases import database_of
from respkv.simulation.checks.copies import all_keys, newest_record, value_seen
from respkv.simulation.checks.promises import is_done_before
from respkv.simulation.history import END, Read, family_of
from respkv.simulation.scenario import CACHE_BYTES
from respkv.simulation.world import World
from respkv.storage.key_counts import entry_bytes
from respkv.versions.records import is_collection, is_visible


def check_evictions(world: World) -> Iterator[str]:
    """Check that an acknowledged value is not read again after a read has found it evicted."""
    scenario = world.scenario
    is_promised = scenario.reads_are_monotonic and scenario.reads_overlap and not scenario.keeps_all_siblings
    if not is_promised or scenario.flushes or world.wipes():
        return
    for key, register in world.history.registers():
        if database_of(key) != scenario.cache or family_of(key) not in b"rn":
            continue
        misses = [read.request for read in register.reads if read.value is None]
        # Clocks may disagree on whether a value has expired.
        lasting = {write.value: write for write in register.writes if write.value is not None and write.ttl_s is None}
        for value, request in [*register.reads, Read(value_seen(world, key), END)]:
            write = lasting.get(value) if value is not None else None
            if write is None:
                continue
            # A region may lack a value, or its eviction, that is still on its way.
            earlier = [miss for miss in misses if miss.visible_at(request) < request.invoked]
            if missed := [miss for miss in earlier if is_done_before(write.request, miss)]:
                yield f"{key!r}: an evicted value has returned: {request} after {missed[0]}"


def check_limit(world: World) -> Iterator[str]:
    """Check that the strings of the database fit its limit once the load has ended."""
    keys = [key for key in all_keys(world) if database_of(key) == world.scenario.cache]
    records = {key: newest_record(world, key) for key in keys}
    wall_ms = world.furthest_wall_ms()
    size = sum(
        entry_bytes(key, record)
        for key, record in records.items()
        if is_visible(record, wall_ms) and not is_collection(record)
    )
    if size > CACHE_BYTES:
        yield f"database {world.scenario.cache} has {size} bytes of strings at rest, but its limit is {CACHE_BYTES}"
