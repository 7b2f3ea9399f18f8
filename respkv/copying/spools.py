"""Holds the elements of a large key between reading and writing them, in a temporary file."""

from __future__ import annotations

import tempfile
import weakref
from collections.abc import Iterable, Iterator
from typing import BinaryIO, Final

import msgspec
from xxhash import xxh3_128

HELD_BYTES_MAX: Final = 1 << 20
"""Further elements go to the file."""
ELEMENT_BYTES: Final = 100
"""About what an element takes in memory besides its words."""

Element = tuple[bytes, ...]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Element]).decode


class Spool:
    """Elements in the order in which they were added. They can be read more than once. Its methods raise OSError."""

    def __init__(self, elements: Iterable[Element] = ()) -> None:
        self._file: BinaryIO | None = None
        self._blocks: list[tuple[int, int]] = []
        self._held: list[Element] = []
        self._held_bytes = self._count = 0
        self.size_bytes = 0
        """The length of all words."""
        self.extend(elements)

    def extend(self, elements: Iterable[Element]) -> None:
        for element in elements:
            size = sum(map(len, element))
            self._held.append(element)
            self._count += 1
            self.size_bytes += size
            self._held_bytes += size + ELEMENT_BYTES
            if self._held_bytes > HELD_BYTES_MAX:
                self._write_block()

    def _write_block(self) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile()  # noqa: SIM115 - it lives as long as the spool
            weakref.finalize(self, self._file.close)
        self._blocks.append((self._file.seek(0, 2), self._file.write(_encode(self._held))))
        self._file.flush()
        self._held, self._held_bytes = [], 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Element]:
        for offset, size in self._blocks:
            assert self._file is not None
            self._file.seek(offset)
            yield from _decode(self._file.read(size))
        yield from self._held

    def digest(self) -> bytes:
        """Return a hash of the elements and their order."""
        digest = xxh3_128()
        for element in self:
            digest.update(_encode(element))
        return digest.digest()
