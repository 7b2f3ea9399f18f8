"""Reads the log of a running node for the archive.

The process that uploads the log runs beside the node, which keeps appending to segments and deleting old ones.
`LocalLog` finds each segment in the log or in a *hold*, a directory of hard links, and reads it in pieces.

Rule 1: Only synced bytes are read. After a restart, the node cuts off the rest and writes other records there.
Rule 2: A segment is looked for in the node's log first, and then in a hold. The node links each segment into the hold
before deleting it, except segments that it has rejected when starting.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from respkv.backup.archive.layout import OBJECT_BYTES, LogPiece
from respkv.errors import DamageError
from respkv.storage.disk.mark import read_marks
from respkv.storage.log_format import (
    RECORD_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    SEGMENT_SUFFIX,
    Mark,
    SegmentHeader,
    parse_record_header,
)


class LocalLog:
    """The segments in a node's log and in a hold. Methods raise DamageError or OSError."""

    def __init__(self, directory: Path, hold: Path) -> None:
        self._folders = directory / "log", hold / "log"
        self._headers: dict[str, SegmentHeader] = {}
        self.salt = self.mark().salt

    def mark(self) -> Mark:
        marks = read_marks(self._folders[0])
        if not marks:
            raise DamageError("the log has no durable mark")
        return marks[0]

    def appended_position(self) -> int:
        """Return how far the log is written, synced or not."""
        name, header = self._segments()[-1]
        with self._open(name) as file:
            return header.first_position + file.seek(0, 2) - SEGMENT_HEADER_BYTES

    def segment_before(self, position: int) -> int:
        """Return the number of the segment that has the byte before a position, or 0 if there is none."""
        return max([each.segment for _, each in self._segments() if each.first_position < position], default=0)

    def pieces(self, start: int, end: int) -> Iterator[LogPiece]:
        """Yield the records between two positions."""
        while start < end:
            segments = self._segments()
            begun = [each for each in segments if each[1].first_position <= start]
            if not begun:
                raise DamageError(f"the log no longer has position {start}")
            name, header = begun[-1]
            last = min([end, *(later.first_position for _, later in segments[len(begun) :])])
            offset = start - header.first_position + SEGMENT_HEADER_BYTES
            with self._open(name) as file:
                data = _read_records(file, offset=offset, size_max=last - start)
            if not data:
                raise DamageError(f"the log has no record at position {start}")
            yield LogPiece(self.salt, header.segment, offset, start, data)
            start += len(data)

    def release_below(self, segment: int) -> None:
        """Remove earlier segments from the hold."""
        for name, header in self._segments():
            if header.segment < segment:
                (self._folders[1] / name).unlink(missing_ok=True)

    def _segments(self) -> list[tuple[str, SegmentHeader]]:
        names = sorted({path.name for folder in self._folders for path in folder.glob(f"*{SEGMENT_SUFFIX}")})
        self._headers = {name: found for name in names if (found := self._headers.get(name) or self._header_of(name))}
        return [(name, header) for name, header in self._headers.items() if header.salt == self.salt]

    def _header_of(self, name: str) -> SegmentHeader | None:
        """Return the header of a segment, or None. A segment that was just created may have no header yet."""
        with suppress(DamageError, FileNotFoundError), self._open(name) as file:
            return SegmentHeader.unpack(file.read(SEGMENT_HEADER_BYTES))
        return None

    def _open(self, name: str) -> BinaryIO:
        try:
            return (self._folders[0] / name).open("rb")
        except FileNotFoundError:
            return (self._folders[1] / name).open("rb")


def _read_records(file: BinaryIO, *, offset: int, size_max: int) -> bytes:
    """Return whole records, about `OBJECT_BYTES` at most, or no bytes if the file does not have them."""
    file.seek(offset)
    if size_max <= OBJECT_BYTES:
        data = file.read(size_max)
        return data if len(data) == size_max else b""
    data, size = file.read(OBJECT_BYTES), 0
    while size + RECORD_OVERHEAD_BYTES <= len(data):
        following = size + RECORD_OVERHEAD_BYTES + parse_record_header(data, size)[3]
        if following > len(data):
            if not size and following <= size_max:
                return data + file.read(following - len(data))
            break
        size = following
    return data[:size]
