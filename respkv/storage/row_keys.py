"""The key of a row in the tables: partition (2 bytes), xxh64 of the key (8), key. Pure."""

from __future__ import annotations

from typing import Final

from xxhash import xxh64_digest

from respkv.storage.freeze import UNITS_PARTITION

KEY_AT: Final = 10


def row_key(partition: int, key: bytes) -> bytes:
    """Return the RocksDB key of a row. `partition` is its number in the tables (see `freeze.in_tables`).

    The key of a unit of a large collection is an increasing number. It is also used in place of the hash, so that new
    units are appended and compactions seldom rewrite the old ones.
    """
    return partition.to_bytes(2, "big") + (key if partition == UNITS_PARTITION else xxh64_digest(key)) + key


def number_key(number: int) -> bytes:
    """Return the key of a numbered row, such as a unit of a large collection."""
    return number.to_bytes(8, "big")
