"""The directives `dbN-NAME`, which set NAME for database N in the whole cluster.

As in `directives`, the string below each one is its documentation. `Settings.of_database` returns their values.
"""

from __future__ import annotations

from typing import Any

from respkv.config.directive import Choice, DatabaseDirective, Memory, PerDatabase, Quorum, Text
from respkv.config.eviction import EVICTION_POLICIES

AVAILABLE, LINEARIZABLE = "available", "linearizable"
CLUSTER_ENABLED = "cluster-enabled"
BY_KEY = "key"
SHARDS = "db0-shards"
"""The ring keeps this directive, as it does `dbN-consistency`."""


class Databases:
    """Databases.

    Write the number of a database in the place of N, as in `db2-write-quorum all`. These directives belong to the
    cluster. They are unset by default, and "" unsets them again.
    """

    consistency = PerDatabase(Choice("", choices=(AVAILABLE, LINEARIZABLE)), is_shared=False)
    """With `linearizable`, a majority of the replicas decides each command, and the minority refuses them. Unset is
    `available` (eventually consistent). It can only change while the database is empty and all members are up. In a
    file, it only applies when the cluster is created. A distributed database 0 is divided into db0-shards."""
    read_quorum = PerDatabase(Quorum(""))
    """R for the keys of this database, instead of read-quorum."""
    write_quorum = PerDatabase(Quorum(""))
    """W for the keys of this database, instead of write-quorum."""
    maxmemory = PerDatabase(Memory(""))
    """How much one copy of this database may take, in memory and on disk together, without tombstones. Above it, keys
    are evicted by its policy. If there are none to evict, commands that may add data return -OOM. 0 is no limit."""
    maxmemory_policy = PerDatabase(Choice("", choices=EVICTION_POLICIES))
    """Which keys of this database are evicted, instead of maxmemory-policy. The limit is its own dbN-maxmemory, or
    without one the maxmemory of each node. With noeviction it loses no keys to any limit, which protects a queue."""
    pipeline_order = PerDatabase(Choice("", choices=("full", BY_KEY)))
    """Among which keys a connection's commands take effect in order. Unset is `full`: the whole database, or each hash
    tag if it is distributed. With `key`, that holds only for each key, and pipelines that mix GET and SET are several
    times faster. That suits caches. A linearizable database always keeps the full order."""
    change_stream = PerDatabase(Text(""))
    """The pattern, such as `*` or `cart:*`, of the keys whose changes the stream `changes:N` reports. Consumer groups
    read their names there, in change-stream-database."""


PER_DATABASE: tuple[PerDatabase[Any], ...] = tuple(
    each for each in vars(Databases).values() if isinstance(each, PerDatabase)
)
OF_DATABASES: dict[str, DatabaseDirective[Any]] = {each.name: each for family in PER_DATABASE for each in family.each}
"""Each of them under its name. The shared config has only those that are set."""
