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
        maxmemory=settings.maxmemory,
        table_cache_size=settings.table_cache_size,
        rows_count=rows_count,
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
