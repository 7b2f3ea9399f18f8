"""Remembers the sizes of long records that are only on disk, so that the size of a load is known in advance. Pure.

The mean record size of a partition is a poor estimate, because a few long values may lie among many short ones. This is
a hash table of fixed size. A key overwrites any other key in its slot, so the answers are only estimates.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh32_intdigest

UNIT_BYTES: Final = 4096
"""Sizes are rounded to this unit. Shorter records are not remembered."""
_LOW_BITS: Final = (1 << 17) - 1
"""These bits of a key's hash select the slot. The slot stores the other bits of the hash, with the size in place of
these."""
_SLOT_BYTES: Final = 4


class LongRows:
    """The table of sizes. Its half megabyte is allocated when the first long record is noted."""

    __slots__ = ("_slots",)

    def __init__(self) -> None:
        self._slots: bytearray | None = None

    def note(self, key: bytes, size: int) -> None:
        """Note the size of a record that is only in the tables from now on."""
        is_long = size >= UNIT_BYTES
        if not is_long and not self.size_of(key, 0):
            return
        slots = self._slots
        if slots is None:
            slots = bytearray(_SLOT_BYTES * (_LOW_BITS + 1))
            self._slots = slots
        digest: int = xxh32_intdigest(key)
        units = min((size + UNIT_BYTES // 2) // UNIT_BYTES, _LOW_BITS) if is_long else 0
        low = digest & _LOW_BITS
        entry, start = digest - low + units, _SLOT_BYTES * low
        for index in range(_SLOT_BYTES):
            slots[start + index] = (entry >> (8 * index)) & 255

    def size_of(self, key: bytes, mean_bytes: int) -> int:
        """Return about how long the record of a key is, given the mean size of the records in its partition."""
        slots = self._slots
        if slots is None:
            return min(mean_bytes, UNIT_BYTES)
        digest: int = xxh32_intdigest(key)
        low = digest & _LOW_BITS
        start = _SLOT_BYTES * low
        entry = slots[start] | slots[start + 1] << 8 | slots[start + 2] << 16 | slots[start + 3] << 24
        units = entry & _LOW_BITS
        if not units:
            return min(mean_bytes, UNIT_BYTES)
        # If another key has the slot, it may have replaced this one.
        return units * UNIT_BYTES if entry - units == digest - low else mean_bytes
