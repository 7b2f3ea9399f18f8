"""MEMORY: the memory that a key or the node takes."""

from __future__ import annotations

import sys

from respkv.commands.legacy import fields as legacy
from respkv.commands.server.info import memory_fields
from respkv.commands.server.info_keyspace import database_ranges
from respkv.commands.shared.options import options_in
from respkv.engine.context import Context, Request
from respkv.engine.declare import command, container, key_command
from respkv.engine.spec import EITHER
from respkv.errors import SyntaxProblemError
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK, encode, integer, verbatim
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES

_ZEROS = """
allocator.muzzy allocator-fragmentation.bytes allocator-rss.bytes rss-overhead.bytes clients.normal.shared
cluster.slot_export cluster.slot_import db.dict.rehashing.count overhead.db.hashtable.lut
overhead.db.hashtable.rehashing replica.fullsync.buffer replicas.repl.buffer
"""
"""Fields of MEMORY STATS about parts of Redis and Valkey that a node does not have."""

container("MEMORY", since="4.0.0")


@key_command("MEMORY|USAGE key [SAMPLES count:integer]", flags="readonly", since="4.0.0", access=EITHER)
def memory_usage(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells roughly how many bytes one copy of a key takes, with its name and overhead."""
    for _, (count,) in options_in(words[3:], {b"SAMPLES": 1}):
        if parse_integer(count) < 0:
            raise SyntaxProblemError
    return integer(db.size(words[2])) if db.exists(words[2]) else db.nil


@command(
    "MEMORY|STATS", since="4.0.0", tips="nondeterministic_output request_policy:all_shards response_policy:special"
)
def memory_stats(request: Request) -> bytes:
    """Breaks this node's memory down into data, clients and overhead, as a map."""
    fields, keys_count = memory_fields(request.context), request.context.store.keys_count()
    used, peak, dataset = fields["used_memory"], fields["used_memory_peak"], fields["used_memory_dataset"]
    stats = {
        "peak.allocated": peak,
        "total.allocated": used,
        "startup.allocated": fields["used_memory_startup"],
        "clients.normal": fields["mem_clients_normal"],
        "clients.normal.unshared": fields["mem_clients_normal"],
        "cluster.links": fields["mem_cluster_links"],
        "lua.caches": fields["used_memory_lua"],
        "script.VMs": fields["used_memory_lua"],
        **_databases(request.context),
        "overhead.total": fields["used_memory_overhead"],
        "keys.count": keys_count,
        "keys.bytes-per-key": dataset // max(keys_count, 1),
        "dataset.bytes": dataset,
        "dataset.percentage": 100 * dataset / max(dataset + fields["used_memory_overhead"], 1),
        "peak.percentage": 100 * used / peak if peak else 100.0,
        # The allocator tells nothing about itself, so all resident memory counts as allocated.
        **dict.fromkeys(("allocator.allocated", "allocator.active", "allocator.resident"), fields["used_memory_rss"]),
        **dict.fromkeys(("allocator-fragmentation.ratio", "allocator-rss.ratio", "rss-overhead.ratio"), 1.0),
        **dict.fromkeys(_ZEROS.split(), 0),
    }
    return encode(stats | legacy.memory_stats(request.context, fields), request.resp)


def _databases(context: Context) -> dict[str, dict[str, int]]:
    """Return what the entries of records take besides keys and values, for each database that has keys here."""
    store, found = context.store, {}
    for database, partitions in enumerate(database_ranges(context)):
        part = slice(partitions.start, partitions.stop)
        if any(store.key_counts.live[part]):
            records_count = sum(map(len, store.partitions[part]))
            expires = sum(map(sys.getsizeof, filter(None, store.key_counts.volatile[part])))
            found[f"db.{database}"] = {
                "overhead.hashtable.main": records_count * ENTRY_OVERHEAD_BYTES,
                "overhead.hashtable.expires": expires,
            }
    return found


@command(
    "MEMORY|MALLOC-STATS",
    since="4.0.0",
    tips="nondeterministic_output request_policy:all_shards response_policy:special",
)
def memory_malloc_stats(request: Request) -> bytes:
    """Replies with a note that the allocator has no figures to show."""
    return verbatim("Figures of the allocator are not supported. See INFO memory.", request.resp)


@command(
    "MEMORY|DOCTOR", since="4.0.0", tips="nondeterministic_output request_policy:all_shards response_policy:special"
)
def memory_doctor(request: Request) -> bytes:
    """Makes no diagnosis, and refers to INFO memory and MEMORY STATS."""
    return verbatim("There is no diagnosis here. See INFO memory and MEMORY STATS.", request.resp)


@command("MEMORY|PURGE", since="4.0.0", tips="request_policy:all_shards response_policy:all_succeeded")
def memory_purge(_: Request) -> bytes:
    """Does nothing, because the allocator gives memory back by itself."""
    return OK
