"""Which keys in memory requests have used, so that other records are unloaded first. Pure.

This is the CLOCK algorithm: unloading clears the bit of a key and spares it until its next round. Keys with the same
hash share a bit, which at worst spares or unloads the wrong record.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh32_intdigest

RECORD_BYTES_PER_BIT: Final = 64
"""Each bit is kept in a byte. There are about three for each of the shortest records."""
BITS_MAX: Final = 1 << 25


class ReferenceBits:
    """There are none unless memory is limited."""

    __slots__ = ("_bits", "_count", "cleared_total")

    def __init__(self) -> None:
        self._count = 0
        self._bits = bytearray()
        self.cleared_total = 0

    def limit(self, memory_bytes_max: int) -> None:
        """Follow a change of `maxmemory`."""
        count = min(memory_bytes_max // RECORD_BYTES_PER_BIT, BITS_MAX)
        if count != self._count:
            self._count, self._bits = count, bytearray()

    def note_use(self, key: bytes) -> None:
        if self._count:
            if not self._bits:
                self._bits = bytearray(self._count)
            self._bits[xxh32_intdigest(key) % self._count] = 1

    def clear(self, key: bytes) -> bool:
        """Clear the bit of a key. Returns whether it was set."""
        if not self._bits:
            return False
        place = xxh32_intdigest(key) % self._count
        if not self._bits[place]:
            return False
        self._bits[place] = 0
        self.cleared_total += 1
        return True
