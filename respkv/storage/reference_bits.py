"""Marks the records that requests have used recently, so that other records are unloaded first. Pure.

This is the CLOCK algorithm: unloading clears the bit of a used record and spares it until the next round. The bit is
selected by the record's stamp, because hashing the key made a pipelined GET cost 25% more. So a new version begins with
its bit clear, but it stays in memory anyway until the tables have it. If two records share a bit, one of them may be
unloaded too early or too late, which does no harm.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter, read_u16_be, read_u32_be

RECORD_BYTES_PER_BIT: Final = 64
"""There is one bit, kept in a byte, for this much of `maxmemory`. That is about three bits for a very short record."""
BITS_MAX: Final = 1 << 25
_SCATTER: Final = 0x1E3779B1
"""A multiplier that puts the bits of successive milliseconds far apart. The bits of one millisecond are adjacent."""


class ReferenceBits:
    """The bits are allocated when a record is first used while memory is limited. An absent key has no bit."""

    __slots__ = ("_bits", "_count", "cleared_total")

    def __init__(self) -> None:
        self._count = 0
        self._bits = BytesWriter()
        """Compiled code indexes this faster than a bytearray."""
        self.cleared_total = 0

    def limit(self, memory_bytes_max: int) -> None:
        """Follow a change of `maxmemory`."""
        count = min(memory_bytes_max // RECORD_BYTES_PER_BIT, BITS_MAX)
        if count != self._count:
            self._count, self._bits = count, BytesWriter()

    def note_use(self, record: bytes) -> None:
        if self._count and len(record):
            if not len(self._bits):
                self._bits.write(bytes(self._count))
            self._bits[self._place(record)] = 1

    def clear(self, record: bytes) -> bool:
        """Clear the bit of a record. Returns whether it was set."""
        if not (len(self._bits) and len(record) and self._bits[self._place(record)]):
            return False
        self._bits[self._place(record)] = 0
        self.cleared_total += 1
        return True

    def _place(self, record: bytes) -> int:
        at_ms: int = read_u32_be(record, 2)
        counter: int = read_u16_be(record, 6)
        # Compiled code multiplies without allocating an integer object only if the factors are below 2 ** 30.
        return ((at_ms & 0xFFFFFFF) * _SCATTER + counter) % self._count
