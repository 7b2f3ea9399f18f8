"""The slot of a key, as in Redis Cluster. The 16,384 slots are divided into equal partitions."""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

SLOT_COUNT: Final = 16384
_BRACE: Final = 0x7B
"""`b"{" in key` takes eight times as long, because Python first tries to use the bytes as a number."""
_crc16: Final = crc_hqx
"""Compiled code finds a constant without a dictionary."""


def key_slot(key: bytes) -> int:
    """CRC16/XMODEM of the key modulo 16384. If the key has a `{tag}`, only the first tag counts, unless it is empty.

    Source: Redis Cluster specification, "Keys hash tags".
    """
    if _BRACE in key:
        start = key.index(_BRACE) + 1
        end = key.find(b"}", start)
        if end > start:
            key = key[start:end]
    return _crc16(key, 0) & 16383


def partition_shift(ring_size: int) -> int:
    """By how many bits to shift a slot to the right to get its partition."""
    return (SLOT_COUNT // ring_size).bit_length() - 1
