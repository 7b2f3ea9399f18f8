"""The key of a row in the tables: partition (2 bytes), xxh64 of the key (8), key. Pure."""

from __future__ import annotations

from typing import Final

from xxhash import xxh64_digest

KEY_AT: Final = 10


def row_key(partition: int, key: bytes) -> bytes:
    """`partition` is its number in the tables (see `freeze.in_tables`)."""
    return partition.to_bytes(2, "big") + xxh64_digest(key) + key
