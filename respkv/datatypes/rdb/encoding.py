"""The format in which Redis saves values: lengths, strings, and the footer of what DUMP returns. Pure.

A length takes 1 to 9 bytes. The two highest bits of the first one say how many:

    00nnnnnn             n
    01nnnnnn nnnnnnnn    n, big-endian like the next two
    10000000             4 more bytes
    10000001             8 more bytes
    11cccccc             not a length, but a string in a special form: an integer of 1, 2 or 4 bytes, or LZF (see below)

A string is its length and its bytes. In the form LZF two lengths follow, of the compressed and of the original bytes.

The footer has the version of the format (2 bytes) and a checksum of everything before it (8 bytes), both little-endian.
"""

from __future__ import annotations

import copy
import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

import anycrc  # type: ignore[import-untyped]
import lzf  # type: ignore[import-not-found]

from respkv.errors import ClientError, MalformedDumpError, RefusalError
from respkv.pulse import PULSE
from respkv.resp.budget import PART_BYTES, Budget

VERSION: Final = 9
"""The RDB version that respkv writes. Redis 5 and later can read it."""
VERSION_MAX: Final = 999
"""The highest RDB version that respkv accepts: the largest that fits into the header of a Valkey file.

New versions only add types, so the type decides whether a value can be read.
"""
FOOTER_BYTES: Final = 10
UNPACKED_BYTES_MAX: Final = 512 << 20
"""The limit on the total decompressed size of the strings in a payload."""
UNPACKED_ELEMENTS_MAX: Final = UNPACKED_BYTES_MAX // PART_BYTES
"""How many more elements than bytes a payload may have. Only compression makes that possible."""
STEP_BYTES: Final = 256 << 10
"""How much of a long string is written or read at once."""

_TOO_MUCH: Final = "the value would take too much memory"
_LZF_RATIO_MAX: Final = 88
_INTEGER_BYTES: Final = {0: 1, 1: 2, 2: 4}
_LZF: Final = 3
_LZF_WINDOW_BYTES: Final = 8 << 10
RELEASE_BYTES: Final = 2 << 20
"""After reading this many bytes of a memory-mapped file, the reader releases its pages."""
checksum: Final[Callable[..., int]] = anycrc.Model("CRC64-REDIS").calc
"""Returns the CRC-64 of some bytes. An optional second argument is the checksum of the preceding bytes."""


def sealed(body: bytes, version: int = VERSION) -> bytes:
    body += version.to_bytes(2, "little")
    return body + checksum(body).to_bytes(8, "little")


def version_of(payload: bytes) -> int:
    return int.from_bytes(payload[-FOOTER_BYTES:-8], "little")


def opened(payload: bytes) -> bytes:
    """Check the footer of a payload, and return the payload without it."""
    if (
        len(payload) < FOOTER_BYTES
        or version_of(payload) > VERSION_MAX
        or checksum(payload[:-8]) != int.from_bytes(payload[-8:], "little")
    ):
        raise ClientError("DUMP payload version or checksum are wrong")
    return payload[:-FOOTER_BYTES]


def length(number: int) -> bytes:
    if number < 1 << 6:
        return bytes((number,))
    if number < 1 << 14:
        return (number | 0x4000).to_bytes(2, "big")
    return b"\x80" + number.to_bytes(4, "big") if number < 1 << 32 else b"\x81" + number.to_bytes(8, "big")


def string(value: bytes) -> bytes:
    return length(len(value)) + value


class Reader:
    """Reads from a payload, step by step. Raises MalformedDumpError if it is damaged or too short."""

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data = data
        self.position = position
        self._unchecked_until = len(data)
        """Up to this position, `skip` would do nothing but advance. Short strings then avoid calling it."""
        self.unpacked_bytes = 0
        self._elements_left = len(data) + UNPACKED_ELEMENTS_MAX
        self.budget = Budget(UNPACKED_BYTES_MAX, _TOO_MUCH)
        """Limits the memory for names that a stream saves once, and that decoding copies into each entry."""

    def skip(self, size: int) -> None:
        self.position += size
        if self.position > len(self._data):
            raise MalformedDumpError

    def take(self, size: int) -> bytes:
        self.skip(size)
        return self._data[self.position - size : self.position]

    def byte(self) -> int:
        if self.position >= len(self._data):
            raise MalformedDumpError
        self.position += 1
        return self._data[self.position - 1]

    def double(self) -> float:
        return float(struct.unpack("<d", self.take(8))[0])

    def length(self) -> int:
        return self._length_from(self.byte())

    def _length_from(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first in {0x80, 0x81}:
            return int.from_bytes(self.take(8 if first & 1 else 4), "big")
        raise MalformedDumpError

    def _pass_short(self) -> int:
        """Skip an uncompressed string below 16 KB, and return the offset of its bytes. Returns 0 if it skipped nothing.

        Most of the time of reading a large collection is spent here, so this calls no other method.
        """
        start = self.position + 1
        if start >= self._unchecked_until or (size := self._data[start - 1]) >= 0x80:
            return 0
        if size >= 0x40:
            size, start = (size & 0x3F) << 8 | self._data[start], start + 1
        if start + size > self._unchecked_until:
            return 0
        self.position = start + size
        return start

    def string(self) -> bytes:
        if start := self._pass_short():
            return self._data[start : self.position]
        first = self.byte()
        if first < 0xC0:
            return self.take(self._length_from(first))
        form = first & 0x3F
        if form == _LZF:
            return self._decompressed()
        if form not in _INTEGER_BYTES:
            raise MalformedDumpError
        return b"%d" % int.from_bytes(self.take(_INTEGER_BYTES[form]), "little", signed=True)

    def strings(self, count: int) -> list[bytes]:
        """Read `count` strings. Those below 64 bytes need no further call."""
        found: list[bytes] = []
        data, at, end = self._data, self.position, self._unchecked_until - 0x40
        for _ in range(count):
            if at < end and (size := data[at]) < 0x40:
                at += size + 1
                found.append(data[at - size : at])
            else:
                self.position = at
                found.append(self.string())
                at = self.position
        self.position = at
        return found

    def elements(self, unpack: Callable[[bytes], Iterator[bytes]]) -> list[bytes]:
        """Read a string in one of the forms of `listpacks`. Raises ClientError if the payload has too many elements."""
        found = list(islice(unpack(self.string()), self._elements_left + 1))
        self._elements_left -= len(found)
        if self._elements_left < 0:
            raise RefusalError(_TOO_MUCH)
        return found

    def skip_string(self) -> None:
        """Skip a string without copying or decompressing it."""
        if self._pass_short():
            return
        first = self.byte()
        if first < 0xC0:
            self.skip(self._length_from(first))
        elif first & 0x3F == _LZF:
            packed_size, size = self.length(), self.length()
            self.unpacked_bytes += size
            self.skip(packed_size)
        elif first & 0x3F in _INTEGER_BYTES:
            self.skip(_INTEGER_BYTES[first & 0x3F])
        else:
            raise MalformedDumpError

    def _decompressed(self) -> bytes:
        packed_size, size = self.length(), self.length()
        packed = self.take(packed_size)
        self.unpacked_bytes += size
        if self.unpacked_bytes > UNPACKED_BYTES_MAX or size > _LZF_RATIO_MAX * packed_size:
            raise MalformedDumpError
        PULSE.announce_bytes(size)
        try:
            value = lzf.decompress(packed, size)
        except ValueError:
            value = None
        if value is None or len(value) != size:
            raise MalformedDumpError
        return bytes(value)


class FileReader(Reader):
    """Reads from a memory-mapped file. The limits apply to each string, because the caller keeps only a few."""

    def __init__(self, data: bytes, position: int, release: Callable[[], object]) -> None:
        """`release` is called regularly, to drop the pages that were already read from memory."""
        super().__init__(data, position)
        self._release = release
        self._unchecked_until = min(position + RELEASE_BYTES, len(data))

    def fork(self) -> FileReader:
        """Return a second reader at the same position."""
        return copy.copy(self)

    def is_at(self, start: bytes) -> bool:
        """Return whether these bytes come next."""
        return self._data[self.position : self.position + len(start)] == start

    def skip(self, size: int) -> None:
        self.position += size
        if self.position > self._unchecked_until:
            if self.position > len(self._data):
                raise MalformedDumpError
            self._unchecked_until = min(self.position + RELEASE_BYTES, len(self._data))
            self._release()

    def elements(self, unpack: Callable[[bytes], Iterator[bytes]]) -> list[bytes]:
        self._elements_left, self.budget = UNPACKED_ELEMENTS_MAX, Budget(UNPACKED_BYTES_MAX, _TOO_MUCH)
        return super().elements(unpack)

    def _decompressed(self) -> bytes:
        self.unpacked_bytes = 0
        return super()._decompressed()

    def chunks(self) -> tuple[int, Iterator[bytes]]:
        """Skip a string, and return its length and a lazy iterator over its bytes in chunks."""
        start = self.fork()
        self.skip_string()
        return start.chunks_until(self.position)

    def chunks_until(self, end: int) -> tuple[int, Iterator[bytes]]:
        """Like `chunks`, for a string that ends at the offset `end`. Reading the chunks advances this reader."""
        first = self._data[self.position]
        if first < 0xC0:
            size = self.length()
            return size, (self.take(min(STEP_BYTES, size - at)) for at in range(0, size, STEP_BYTES))
        if first & 0x3F != _LZF:
            number = self.string()
            return len(number), iter([number])
        _, _, size = self.byte(), self.length(), self.length()
        return size, self._decompressed_chunks(end=end, size=size)

    def _decompressed_chunks(self, *, end: int, size: int) -> Iterator[bytes]:
        """Decompress LZF in chunks. The library cannot do this: it needs the whole string in memory.

        A control byte below 32 is followed by that many literal bytes, plus one. Any other is a back reference. Its
        upper three bits are the length minus 2. If all three are set, the next byte is added to the length. Its lower
        five bits, followed by one more byte, are the distance minus 1.
        """
        found = bytearray()
        while self.position < end:
            first = self.byte()
            if first < 32:
                found += self.take(first + 1)
            else:
                count = (first >> 5) + (self.byte() if first >> 5 == 7 else 0) + 2
                distance = ((first & 0x1F) << 8 | self.byte()) + 1
                if distance > len(found):
                    raise MalformedDumpError
                start = len(found) - distance
                found += (found[start : start + count] * -(-count // distance))[:count]
            if len(found) >= STEP_BYTES + _LZF_WINDOW_BYTES:
                size -= STEP_BYTES
                yield bytes(found[:STEP_BYTES])
                del found[:STEP_BYTES]
        if self.position != end or len(found) != size:
            raise MalformedDumpError
        yield bytes(found)


def aligned(chunks: Iterable[bytes], unit_bytes: int) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, bytes) for a string's chunks, split again so that each offset is a multiple of `unit_bytes`."""
    offset, rest = 0, b""
    for chunk in chunks:
        rest += chunk
        if size := len(rest) - len(rest) % unit_bytes:
            yield offset, rest[:size]
            offset, rest = offset + size, rest[size:]
    if rest:
        yield offset, rest
