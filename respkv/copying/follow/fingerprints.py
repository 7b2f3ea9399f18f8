"""Reduces the elements of a collection to one number, in little memory, although a scan may return some twice."""

from __future__ import annotations

import struct
import tempfile
import weakref
from collections.abc import Iterator
from heapq import merge
from itertools import groupby, starmap
from typing import BinaryIO, Final

from respkv.errors import RefusedError

HELD_MAX = 200_000
"""So many hashes are sorted in memory, and then go to a temporary file as one run."""
BLOCK_COUNT: Final = 256
"""So many hashes of each run are in memory while the runs are merged."""
NEVER_MS: Final = (1 << 63) - 1
_ENTRY: Final = struct.Struct("qq")


class Fingerprint:
    """The hashes of some elements, each with the time at which it expires. Its methods raise RefusedError."""

    def __init__(self) -> None:
        self._held: list[tuple[int, int]] = []
        self._file: BinaryIO | None = None
        self._runs: list[range] = []
        """The offsets of the blocks of each run."""

    def add(self, number: int, expiry_ms: int = NEVER_MS) -> None:
        self._held.append((number, expiry_ms))
        if len(self._held) >= HELD_MAX:
            try:
                self._write_run()
            except OSError as error:
                reason = f"a temporary file cannot be written: {error.strerror}. TMPDIR chooses the folder"
                raise RefusedError(f"a large key cannot be compared, because {reason}") from None

    def _write_run(self) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile()  # noqa: SIM115 - it lives as long as the fingerprint
            weakref.finalize(self, self._file.close)
        start = self._file.seek(0, 2)
        self._held.sort()
        self._file.writelines(starmap(_ENTRY.pack, self._held))
        self._file.flush()
        self._runs.append(range(start, self._file.tell(), BLOCK_COUNT * _ENTRY.size))
        self._held = []

    def _read_run(self, run: range) -> Iterator[tuple[int, int]]:
        assert self._file is not None
        for offset in run:
            self._file.seek(offset)
            yield from _ENTRY.iter_unpack(self._file.read(min(run.step, run.stop - offset)))

    def of_lasting(self, *, after_ms: int) -> tuple[int, int]:
        """Return the count and the sum of the distinct hashes that expire after some time, or never."""
        count = total = 0
        for (number, expiry_ms), _ in groupby(merge(sorted(self._held), *map(self._read_run, self._runs))):
            if expiry_ms > after_ms:
                count, total = count + 1, total + number
        return count, total
