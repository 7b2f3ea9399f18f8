"""Sorts the names of a chain's pieces into runs without a gap, and holds them in 40 bytes each. Pure.

A node stores 200,000 pieces a week, so the names are not kept as Python objects.
"""

from __future__ import annotations

import io
import struct
import sys
from array import array
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from respkv.backup.archive.layout import PieceName
from respkv.moments.notes import Clocks

_ROW: Final = struct.Struct(">QQQQ8s")
"""Start, end, stamp, wall time and digest. Big-endian, so that rows sort as names do."""
_COLUMNS: Final = 5
_NAME_LEN: Final = len(str(PieceName(0, 0, Clocks(0, 0), bytes(8).hex())))


def row_of(name: str) -> bytes | None:
    """Pack the name of a piece into a row of 40 bytes. Returns None if it is not the name of a piece.

    This takes half the time of `layout.parse_piece_name`, which builds two named tuples.
    """
    try:
        start, end, stamp, wall_ms, digest = name.split("-")
        row = _ROW.pack(int(start), int(end), int(stamp), int(wall_ms), bytes.fromhex(digest))
    except ValueError, struct.error:
        return None
    return row if len(name) == _NAME_LEN else None


def _name_in(row: bytes) -> PieceName:
    start, end, stamp, wall_ms, digest = _ROW.unpack(row)
    return PieceName(start, end, Clocks(stamp, wall_ms), digest.hex())


class Run:
    """Pieces that follow each other without a gap. The attributes are columns, with one number for each piece."""

    def __init__(self, rows: bytes | bytearray) -> None:
        numbers = array("Q", rows)
        if sys.byteorder == "little":
            numbers.byteswap()
        self.starts, self.ends, self.stamps, self.walls_ms, self._digests = (
            memoryview(numbers)[column::_COLUMNS] for column in range(_COLUMNS)
        )

    def __len__(self) -> int:
        return len(self.starts)

    def __getitem__(self, index: int) -> PieceName:
        return PieceName(self.starts[index], self.ends[index], self.clocks(index), f"{self._digests[index]:016x}")

    def clocks(self, index: int) -> Clocks:
        """Return the last clock note up to the end of a piece."""
        return Clocks(self.stamps[index], self.walls_ms[index])

    def names(self, first: int = 0, end: int | None = None) -> Iterator[PieceName]:
        return map(self.__getitem__, range(len(self))[first:end])


class Sorted(NamedTuple):
    """The runs of a chain."""

    runs: list[Run]
    mixed_at: int | None
    """The position from which two different logs were written into the chain. The runs leave that part out."""


def sort_into_runs(rows: list[bytes], *, differ: Callable[[PieceName, PieceName], bool]) -> Sorted:
    """Sort the pieces of a chain, and divide them into runs without a gap.

    Pieces overlap if one was stored again after a timeout, or if a node and its copy have continued the same chain.
    `differ` tells these cases apart: it returns whether two pieces have different bytes at the same positions.
    """
    rows.sort()
    # Most chains have neither a gap nor an overlap. That is checked without a loop in Python.
    if rows and (run := Run(_joined(rows))).starts[1:] == run.ends[:-1]:
        return Sorted([run], None)
    overlaps = _overlaps_in(rows)
    diverging = next((pair for pair in overlaps if differ(*pair)), None)
    if diverging is None:
        return Sorted(_runs_in(rows), None)
    mixed_at, end, stamp = diverging[0].start, 0, 0
    for pair in (diverging, *overlaps):
        end, stamp = max(end, *(each.end for each in pair)), max(stamp, *(each.clocks.stamp for each in pair))

    def is_of_one_log(name: PieceName) -> bool:
        return name.end <= mixed_at or (name.start > end and name.clocks.stamp > stamp)

    return Sorted(_runs_in([row for row in rows if is_of_one_log(_name_in(row))]), mixed_at)


def _joined(rows: list[bytes]) -> bytes:
    """Join rows. `bytes.join` would temporarily take 80 more bytes for each row."""
    buffer = io.BytesIO()
    buffer.writelines(rows)
    return buffer.getvalue()


def _overlaps_in(rows: list[bytes]) -> Iterator[tuple[PieceName, PieceName]]:
    furthest, furthest_end = b"", 0
    for row in rows:
        start, end, _, _, _ = _ROW.unpack(row)
        if start < furthest_end and row != furthest:
            yield _name_in(furthest), _name_in(row)
        if end > furthest_end:
            furthest, furthest_end = row, end


def _runs_in(rows: list[bytes]) -> list[Run]:
    """Divide sorted pieces at the gaps, and leave out pieces that earlier ones cover completely."""
    runs: list[bytearray] = []
    reached = -1
    for row in rows:
        start, end, _, _, _ = _ROW.unpack(row)
        if start > reached:
            runs.append(bytearray())
        if end > reached:
            runs[-1] += row
            reached = end
    return [Run(run) for run in runs if run]
