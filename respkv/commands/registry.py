"""Imports the modules with handlers, which add their commands to the table.

HELP lists subcommands in this order, and a subcommand has to follow its container.
"""

from __future__ import annotations

import importlib
from typing import Final

MODULES: Final = (
    "server.acl",
    "strings.bitmaps",
    "connection.client",
    "cluster.redis_cluster",
    "cluster.slot_keys",
    "server.command_info",
    "server.configuration",
    "connection.basic",
    "keys.rename",
    "strings.counters",
    "server.debugging",
    "documents.arrays",
    "documents.basic",
    "documents.scalars",
    "documents.several",
    "documents.shapes",
    "scripting.functions",
    "sorted_sets.geo",
    "sorted_sets.geo_searches",
    "hashes",
    "hash_fields",
    "strings.hyperloglogs",
    "server.info",
    "internal",
    "keys.basic",
    "keys.scan",
    "server.latency",
    "lists",
    "server.memory",
    "keys.objects",
    "pubsub",
    "cluster.admin",
    "cluster.status",
    "cluster.ring",
    "cluster.sentinel",
    "scripting.scripts",
    "scripting.pipelines",
    "server.basic",
    "server.snapshots",
    "server.moments",
    "keys.dumps",
    "server.sync",
    "filters",
    "search.aggregations",
    "search.indexes",
    "search.queries",
    "search.schemas",
    "sets",
    "sorted_sets.algebra",
    "sorted_sets.ranges",
    "sorted_sets.basic",
    "keys.sorting",
    "streams.groups",
    "streams.deletions",
    "streams.info",
    "streams.reads",
    "streams.basic",
    "strings.basic",
    "strings.compare_and_set",
    "strings.lcs",
    "strings.msetex",
    "connection.tracking",
    "transactions",
    "legacy.subcommands",
)

for _name in MODULES:
    importlib.import_module(f"respkv.commands.{_name}")
