"""The slot of a key, as in Redis Cluster. The 16,384 slots are divided into equal partitions."""

from __future__ import annotations

from binascii import crc_hqx
from typing import Final

from respkv.pulse import PULSE

SLOT_COUNT: Final = 16384
_BRACE: Final = 0x7B
"""`b"{" in key` takes eight times as long, because Python first tries to use the bytes as a number."""
_HEAD_BYTES_MAX: Final = 256
_crc16: Final = crc_hqx
"""Compiled code finds a constant without a dictionary."""


class _LastTag:
    """The last key with a tag, up to the end of that tag. The keys of a script or a queue usually share this part."""

    __slots__ = ("head_and_slot",)

    def __init__(self) -> None:
        self.head_and_slot = b"{0}", _crc16(b"0", 0) & 16383
        """One value, because several threads use it."""


_LAST_TAG: Final = _LastTag()


def key_slot(key: bytes) -> int:
    """CRC16/XMODEM of the key modulo 16384. If the key has a `{tag}`, only the first tag counts, unless it is empty.

    Source: Redis Cluster specification, "Keys hash tags".
    """
    PULSE.step()
    if _BRACE in key:
        head, slot = _LAST_TAG.head_and_slot
        if key.startswith(head):
            return slot
        start = key.index(_BRACE) + 1
        end = key.find(b"}", start)
        if end > start:
            slot = _crc16(key[start:end], 0) & 16383
            if end < _HEAD_BYTES_MAX:
                _LAST_TAG.head_and_slot = key[: end + 1], slot
            return slot
    return _crc16(key, 0) & 16383


def partition_shift(ring_size: int) -> int:
    """By how many bits to shift a slot to the right to get its partition."""
    return (SLOT_COUNT // ring_size).bit_length() - 1
