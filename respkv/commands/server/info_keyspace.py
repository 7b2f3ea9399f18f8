"""INFO keyspace: the copies of this node, or on `standalone-port` the whole databases.

Tools such as RedisShake copy only the databases that this section names.

Rule 1: Only an INFO that names the section asks other nodes. Clients send a plain INFO on each connection, and monitors
send INFO ALL, so these must not wait. They get the sizes from gossip, which are a second or two old.
Rule 2: A database that cannot be counted is listed with its size from gossip. A tool then fails when it reads the
database, instead of skipping it.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from contextlib import suppress
from itertools import chain, compress, islice
from typing import Any

from respkv.commands.cluster.databases import published_counts
from respkv.commands.keys.key_counts import estimate_sizes
from respkv.commands.keys.partition_walk import Walk
from respkv.commands.keys.scan import pass_barrier
from respkv.databases import DATABASES
from respkv.engine.context import Context, Request
from respkv.errors import ClientError
from respkv.transport.steps import Step
from respkv.versions.records import expiry_of

TTL_SAMPLES = 64


def own_keyspace(context: Context) -> dict[str, str]:
    """The keys of which this node has a copy, as in a Redis cluster. DBSIZE counts the keys of the whole cluster."""
    return _lines(context, dict(enumerate(_own_counts(context))))


def whole_keyspace(context: Context, counted: Mapping[int, int]) -> dict[str, str]:
    """The keys of the whole cluster. `counted` has the databases that were just counted."""
    found: dict[int, tuple[int, int, int]] = {}
    for number, own in enumerate(_own_counts(context)):
        known = own
        if number in _numbers(context) and not _has_whole(context, number):
            known = max(known, published_counts(context, number))
        keys = counted.get(number, known[0])
        found[number] = keys, keys * known[1] // max(known[0], 1), keys * known[2] // max(known[0], 1)
    return _lines(context, found)


def count_databases(request: Request) -> Generator[Step, Any, dict[int, int]]:
    """Ask a read quorum of all databases for their numbers of keys, in one round. Those that fail are left out."""
    walk, readable = Walk(request), {}
    for number in _numbers(request.context):
        partitions = database_ranges(request.context)[number]
        with suppress(ClientError):
            walk.groups(partitions)
            readable[number] = partitions
    asked = list(chain.from_iterable(readable.values()))
    with suppress(ClientError):
        yield from pass_barrier(request, asked)
    try:
        sizes = yield from estimate_sizes(walk, asked)
    except ClientError:
        return {}
    return {number: round(sum(map(sizes.__getitem__, partitions))) for number, partitions in readable.items()}


def _numbers(context: Context) -> range:
    """Return the databases of the ring. Earlier formats have one, and a node without a cluster has none."""
    ring = context.cluster.ring
    return range(0 if not ring.epoch else DATABASES if ring.single_leader_count else 1)


def database_ranges(context: Context) -> list[range]:
    """Return the partitions of each database."""
    layout = context.store.layout
    found: list[range] = context.cached(
        "database ranges",
        (layout, context.cluster.is_distributed),
        lambda: [layout.partitions_behind(context.prefix_for(number)) for number in range(DATABASES)],
    )
    return found


def _has_whole(context: Context, number: int) -> bool:
    table, partitions = context.coordinator.table, database_ranges(context)[number]
    is_complete = context.me in table.usable and not table.ring.stage
    return is_complete and all(table.holds[partitions.start : partitions.stop])


def _own_counts(context: Context) -> list[tuple[int, int, int]]:
    """Return the `keys`, `expires` and `subexpiry` of this node's copy of each database."""
    counts, residency = context.store.key_counts, context.store.residency
    found = []
    for partitions in database_ranges(context):
        keys = counts.size_of(partitions) + residency.unread_size(partitions)[0]
        expires, subexpiry = counts.expiry_counts(partitions) if keys else (0, 0)
        found.append((keys, expires, subexpiry))
    return found


def _lines(context: Context, found: Mapping[int, tuple[int, int, int]]) -> dict[str, str]:
    fields, counts = {}, context.store.key_counts
    for number, (keys, expires, subexpiry) in found.items():
        if keys:
            partitions = database_ranges(context)[number]
            timed = compress(partitions, counts.volatile[partitions.start : partitions.stop])
            ttl_ms = _mean_ttl_ms(context, map(counts.expiring, timed))
            fields[f"db{number}"] = f"keys={keys},expires={expires},avg_ttl={ttl_ms},subexpiry={subexpiry}"
    return fields


def _mean_ttl_ms(context: Context, volatile: Iterable[Iterable[bytes]]) -> int:
    """Return the mean of a few keys of this node. Expired keys that have not been removed yet count as 0."""
    store, now_ms = context.store, context.turn.wall_ms
    expiring = (store.get(key) for names in volatile for key in names)
    ttls = [max((expiry_of(record) or 0) - now_ms, 0) for record in islice(expiring, TTL_SAMPLES)]
    return sum(ttls) // len(ttls) if ttls else 0
