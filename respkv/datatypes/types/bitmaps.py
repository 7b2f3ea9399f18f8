"""Strings as bit arrays, for SETBIT, BITCOUNT, BITOP and BITFIELD.

Bit 0 is the highest bit of the first byte. Everything is arithmetic on long integers, because a loop over the bytes
would take a hundred times as long.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import and_, or_, xor
from typing import Final

from respkv.pulse import PULSE

WRAP: Final = b"WRAP"
SAT: Final = b"SAT"
FAIL: Final = b"FAIL"

COMBINE: Final[dict[bytes, Callable[[int, int], int]]] = {b"AND": and_, b"OR": or_, b"XOR": xor}
WITH_OTHERS: Final[dict[bytes, Callable[[int, int], int]]] = {
    b"DIFF": lambda first, others: first & ~others,
    b"DIFF1": lambda first, others: ~first & others,
    b"ANDOR": and_,
}
"""The operations that combine the first string with the OR of all others."""
_INVERTED: Final = bytes(range(255, -1, -1))


def bits_between(value: bytes | bytearray, first: int, last: int) -> int:
    """Return the bits from `first` to `last` as a number. Bits past the end of the value are 0."""
    start, end = first >> 3, (last >> 3) + 1
    PULSE.announce_bytes(end - start)
    number = int.from_bytes(value[start:end], "big")
    if end > len(value):
        number <<= 8 * (end - max(start, len(value)))
    number >>= 7 - (last & 7)
    return number & ((1 << (last - first + 1)) - 1) if first & 7 else number


def find_bit(value: bytes, bit: int, first: int, last: int) -> int:
    """Return the position of the first bit with this value between `first` and `last`, or -1."""
    number = bits_between(value, first, last)
    size = last - first + 1
    if not bit:
        number ^= (1 << size) - 1
    return first + size - number.bit_length() if number else -1


def set_bits(buffer: bytearray, offset: int, size: int, number: int) -> None:
    """Write the lowest `size` bits of a number at a bit offset inside the buffer."""
    start, end = offset >> 3, (offset + size + 7) >> 3
    shift = 8 * end - offset - size
    mask = ((1 << size) - 1) << shift
    around = int.from_bytes(buffer[start:end], "big") & ~mask
    buffer[start:end] = (around | (number << shift & mask)).to_bytes(end - start, "big")


def inverted(value: bytes) -> bytes:
    return value.translate(_INVERTED)


def combined(operation: bytes, values: Iterator[bytes]) -> bytes:
    """Return AND, OR or XOR of strings. Shorter ones count as if they ended with zeros."""
    combine = COMBINE[operation]
    value = next(values)
    total, size = int.from_bytes(value, "little"), len(value)
    for value in values:
        total, size = combine(total, int.from_bytes(value, "little")), max(size, len(value))
    return total.to_bytes(size, "little")


def combined_with_others(operation: bytes, first: bytes, others: Iterator[bytes]) -> bytes:
    """Return DIFF, DIFF1 or ANDOR of strings."""
    union = combined(b"OR", others)
    total = WITH_OTHERS[operation](int.from_bytes(first, "little"), int.from_bytes(union, "little"))
    return total.to_bytes(max(len(first), len(union)), "little")


def set_in_one(values: Iterator[bytes]) -> bytes:
    """Return the bits that are set in exactly one of the strings."""
    once = twice = size = 0
    for value in values:
        number = int.from_bytes(value, "little")
        once, twice, size = once | number, twice | (once & number), max(size, len(value))
    return (once ^ twice).to_bytes(size, "little")


class IntegerType:
    """The type of a number in a string, like `u8` or `i64`."""

    __slots__ = ("_greatest", "_is_signed", "_least", "size")

    def __init__(self, size: int, *, is_signed: bool) -> None:
        self.size = size
        self._is_signed = is_signed
        self._least = -(1 << size - 1) if is_signed else 0
        self._greatest = (1 << size - is_signed) - 1

    def read(self, value: bytes | bytearray, offset: int) -> int:
        """Return the number that begins at a bit offset."""
        return self._wrapped(bits_between(value, offset, offset + self.size - 1))

    def fitted(self, number: int, overflow: bytes) -> int | None:
        """Return what to store for a number: itself if it fits, and otherwise what OVERFLOW demands.

        None means that nothing is stored.
        """
        if self._least <= number <= self._greatest:
            return number
        if overflow == FAIL:
            return None
        if overflow == SAT:
            return self._greatest if number > self._greatest else self._least
        return self._wrapped(number)

    def assigned(self, number: int) -> int:
        """Return a 64-bit number as BITFIELD SET understands it.

        Like Redis, treat some very low numbers as very large ones.
        """
        if not self._is_signed:
            return number & (1 << 64) - 1
        overflows = self.size < 64 and self._greatest - number >= 1 << 63
        return number + (1 << 64) if overflows else number

    def _wrapped(self, number: int) -> int:
        number &= (1 << self.size) - 1
        return number - (1 << self.size) if number > self._greatest else number
