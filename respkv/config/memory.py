"""How a node divides `maxmemory`, and the most memory that its process takes. Pure.

`resident_bytes_max` is the formula of docs/sizing.md and of the Helm chart. Its factor and its constant cover the other
limits of this file, so change them together.
"""

from __future__ import annotations

from typing import Final

from respkv.config.settings import Settings

RESIDENT_FACTOR: Final = 1.5
"""Records may exceed `maxmemory` by a quarter. The allocators and the lists of changed keys add a fifth to that."""
ROW_BYTES: Final = 2
"""The Bloom filter and the index of the tables, for each row. Every write of a new key needs the filters. They
displace records, but only from half of `maxmemory`."""
FIXED_BYTES: Final = 150 << 20
"""The interpreter and the code, RocksDB's write buffers and compactions, and the minimums of the limits below."""

CGROUP_RATIO: Final = 0.9
"""The rest of a cgroup's limit is left for the rows of the tables, and for the buffers of clients and peers."""
ARCHIVE_BYTES: Final = 70 << 20
"""The child process that uploads the archive."""
DERIVED_BYTES_MIN: Final = 16 << 20
NODES_VARIABLE: Final = "RESPKV_NODES_IN_CGROUP"
"""With this environment variable, `respkv up` tells its nodes how many of them share one limit."""

HOLD_SHARE: Final = 8
HOLD_BYTES_MIN: Final = 4 << 20
REFUSAL_SHARE: Final = 4
REFUSAL_BYTES_MIN: Final = 32 << 20
HINTS_SHARE: Final = 4
HINTS_BYTES_MIN: Final = 8 << 20
BACKLOG_SHARE: Final = 8
BACKLOG_BYTES_MAX: Final = 32 << 20


def resident_bytes_max(*, maxmemory: int, table_cache_size: int, rows_count: int) -> int:
    """Return the resident memory that a node stays below, or 0 without `maxmemory`.

    `rows_count` is the number of rows in its tables. The buffers of clients, peers and scripts have limits of their
    own, and are not included.
    """
    if not maxmemory:
        return 0
    return int(RESIDENT_FACTOR * maxmemory) + table_cache_size + ROW_BYTES * rows_count + FIXED_BYTES


def resident_bytes_max_of(settings: Settings, rows_count: int) -> int:
    """Return `resident_bytes_max` for a running node, given the number of rows in its tables."""
    return resident_bytes_max(
        maxmemory=settings.memory_budget,
        table_cache_size=settings.table_cache_size,
        rows_count=rows_count,
    )


def derive_limit(settings: Settings, *, cgroup_bytes: int) -> None:
    """Note the limit of the process's cgroup, and the largest `maxmemory` whose bound fits into it. 0 is no limit."""
    fixed_bytes = FIXED_BYTES + settings.table_cache_size + (ARCHIVE_BYTES if settings.archive_url else 0)
    fitting_bytes = int((CGROUP_RATIO * cgroup_bytes - fixed_bytes) / RESIDENT_FACTOR) >> 20 << 20
    settings.cgroup_bytes = cgroup_bytes
    settings.derived_maxmemory = max(fitting_bytes, DERIVED_BYTES_MIN) if cgroup_bytes else 0


def cgroup_problem(settings: Settings, rows_count: int) -> str:
    """Return a warning if the process may outgrow the limit of its cgroup, or an empty string."""
    bound_bytes = resident_bytes_max_of(settings, rows_count)
    if not 0 < settings.cgroup_bytes < bound_bytes:
        return ""
    can_lower = settings.maxmemory > settings.derived_maxmemory > DERIVED_BYTES_MIN
    return (
        f"the process may take {bound_bytes >> 20} MB, but the memory limit of its cgroup is "
        f"{settings.cgroup_bytes >> 20} MB, so the kernel may kill it. Raise that limit"
        + (f", or lower maxmemory to {settings.derived_maxmemory >> 20}mb" if can_lower else "")
    )


def hold_margin_bytes(maxmemory: int) -> int:
    """Return by how much records may exceed their limit before writers have to wait for the tables."""
    return max(maxmemory // HOLD_SHARE, HOLD_BYTES_MIN)


def refusal_margin_bytes(maxmemory: int) -> int:
    """Return by how much records may exceed their limit before writes are refused."""
    return max(maxmemory // REFUSAL_SHARE, REFUSAL_BYTES_MIN)


def backlog_bytes_max(maxmemory: int) -> int:
    """Return how much memory the names may take that wait for their change streams."""
    return min(maxmemory // BACKLOG_SHARE or BACKLOG_BYTES_MAX, BACKLOG_BYTES_MAX)


def hints_memory_bytes_max(maxmemory: int) -> int:
    """Return how much memory hints may take, or 0 for no limit."""
    return max(maxmemory // HINTS_SHARE, HINTS_BYTES_MIN) if maxmemory else 0
