"""Reads the commit log when a node starts, also after a crash, a power cut or damage.

The durable mark (see `mark`) says up to which position the log was synced. That decides whether an unreadable record is
a harmless *torn tail* or lost data.

Rule 1: Records after the durable mark may be unreadable after a power cut. The log is truncated at the first unreadable
one, so that what remains is exactly what was appended up to there.
Rule 2: Unreadable records before the mark are damage. All other records are still returned, and `damages` reports what
is lost.
Rule 3: Reading changes nothing on the disk. `cut` truncates the log, once the caller has decided to continue.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from respkv.errors import ConfigurationError, DamageError
from respkv.storage.disk.files import reading, sync_data, sync_directory, trying_to
from respkv.storage.disk.mark import read_marks
from respkv.storage.log_format import (
    OWNER_BYTES,
    RECORD_MAGIC,
    RECORD_MAGIC_BYTES,
    RECORD_OVERHEAD_BYTES,
    SALT_BYTES,
    SEGMENT_HEADER_BYTES,
    SEGMENT_PREFIX,
    SEGMENT_SUFFIX,
    Mark,
    SegmentHeader,
    parse_record_header,
    record_checksum,
    segment_seed,
)

_SEGMENT_NAME: Final = re.compile(rf"{SEGMENT_PREFIX}(\d{{16}}){re.escape(SEGMENT_SUFFIX)}")
_READ_AHEAD_BYTES: Final = 1 << 20
# The search for the next good record hashes whatever follows a magic number. A value full of these must not delay a
# start for minutes.
_RESYNC_HASHED_BYTES_MAX: Final = 1 << 30
# Without a mark, everything that is unreadable counts as damage.
_POSITION_UNKNOWN: Final = 2**63


@dataclass(frozen=True, slots=True)
class Damage:
    """Positions that were durable and cannot be read. The range is empty if only the header of a segment is damaged."""

    start_position: int
    end_position: int | None
    """None if the end of the log is unknown."""
    reason: str

    def __str__(self) -> str:
        end = "its end" if self.end_position is None else self.end_position
        return f"the log from position {self.start_position} to {end}: {self.reason}".replace("\n", " ")


@dataclass(slots=True)
class _Found:
    """A segment file and its header, or what is wrong with it."""

    number: int
    path: Path
    size_bytes: int
    """The size of the file. Once a torn tail is found, it is no longer included."""
    header: SegmentHeader | None = None
    problem: str = ""
    first_position: int = 0
    """The log position at which the segment begins. Known once the records before it were read."""


class LogRecovery:
    """Reads the log of a directory, once."""

    def __init__(self, directory: Path, *, owner: bytes) -> None:
        """Read the mark and the headers of the segments."""
        assert len(owner) == OWNER_BYTES
        self.directory = directory
        self.is_complete = self._is_synced = False
        self.damages: list[Damage] = []
        self.torn_tail = ""
        """Where the log has to be truncated after a power cut, and why."""
        self.mark = Mark(sequence=0, first_segment=0, start_position=0, position=0, salt=b"", owner=owner)
        """The newest mark, or a substitute if there is none."""
        self._durable_position = 0
        self._read_mark()
        segments = self._list_segments()
        self._found = [found for found in segments if found.number >= self.mark.first_segment]
        self.kept_segments: list[_Found] = []
        self._rejected = [found for found in segments if found.number < self.mark.first_segment]
        """The segments that `cut` deletes: leftovers of an interrupted deletion, and segments after a torn tail."""
        self.next_segment = max([self.mark.first_segment, *(found.number for found in segments)]) + 1
        self.is_new = not self.mark.salt and not self._found and not self.damages
        """Whether the directory has no trace of a log."""
        self._read_headers()
        self.position = self.mark.start_position

    def records(self) -> Iterator[tuple[int, bytes, int]]:
        """Yield (kind, body, position of its end) of every readable record, in order."""
        assert not self.is_complete
        for index, found in enumerate(self._found):
            headers = (later.header for later in islice(self._found, index + 1, None) if later.header)
            if self.torn_tail or not self._enter(found):
                # An earlier start may have kept a damaged segment without records, and begun a new one at the same
                # position.
                if not self.torn_tail and all(header.first_position != self.position for header in headers):
                    self._tear(found.problem or f"segment {found.number} does not follow")
                self._rejected.append(found)
                continue
            found.first_position = self.position
            self.kept_segments.append(found)
            following = next(headers, None)
            yield from self._records_of(found, end_position=following.first_position if following else None)
        if self.position < self.mark.position:
            self._damage(self.mark.position, "the end of the log is missing")
            self.position = self.mark.position
        self.is_complete = True

    def sync(self) -> None:
        """Make all segments durable as they are, so that rows may be written from their records."""
        with trying_to(f"sync the log in {self.directory}"):
            for found in () if self._is_synced else self._found:
                with found.path.open("rb", buffering=0) as file:
                    sync_data(file.fileno())
        self._is_synced = True

    def cut(self) -> None:
        """Delete the rejected segments and the torn tail, and sync the rest, because the next mark will cover it."""
        with trying_to(f"cut the log in {self.directory}"):
            for found in reversed(self._rejected):
                found.path.unlink(missing_ok=True)
            for found in self.kept_segments:
                is_last = found is self.kept_segments[-1]
                if is_last or found.first_position + found.size_bytes - SEGMENT_HEADER_BYTES > self.mark.position:
                    with found.path.open("r+b", buffering=0) as file:
                        if is_last:
                            file.truncate(found.size_bytes)
                        sync_data(file.fileno())
        sync_directory(self.directory)

    def _read_mark(self) -> None:
        try:
            marks = read_marks(self.directory)
        except DamageError as error:
            self._lose_end(str(error))
            return
        if not marks:
            return
        if marks[0].owner != self.mark.owner:
            raise ConfigurationError(
                f"{self.directory} holds the log of node {marks[0].owner.hex()}, this is node {self.mark.owner.hex()}"
            )
        self.mark = marks[0]
        self._durable_position = self.mark.position
        if len(marks) == 1:
            # The damaged slot may have held the newer mark. A power cut cannot cause this, because disks write so few
            # bytes atomically.
            self._lose_end("one slot of the durable mark is damaged")

    def _lose_end(self, reason: str) -> None:
        """Note that it is unknown how far the log was durable."""
        self.damages.append(Damage(self.mark.position, None, reason))
        self._durable_position = _POSITION_UNKNOWN

    def _list_segments(self) -> list[_Found]:
        with trying_to(f"list {self.directory}"):
            paths = sorted(self.directory.iterdir())
            return [
                _Found(int(match[1]), path, path.stat().st_size)
                for path in paths
                if (match := _SEGMENT_NAME.fullmatch(path.name))
            ]

    def _read_headers(self) -> None:
        for found in self._found:
            self._read_header(found)
        if not self.mark.salt:
            self._substitute_mark()
        for found in self._found:
            if found.header and found.header.salt != self.mark.salt:
                found.header = None
                found.problem = f"segment {found.number} belongs to another log"

    def _substitute_mark(self) -> None:
        """Make up for a missing mark: use the most common salt of the headers, and start at its first segment.

        A new log gets a random salt.
        """
        if self._found and not self.damages:
            self._lose_end("the durable mark is missing")
        headers = [found.header for found in self._found if found.header]
        salts = [header.salt for header in headers]
        salt = max(salts, key=salts.count, default=os.urandom(SALT_BYTES))
        start_position = next((header.first_position for header in headers if header.salt == salt), 0)
        self.mark = replace(self.mark, salt=salt, start_position=start_position)

    def _read_header(self, found: _Found) -> None:
        try:
            with reading(found.path), found.path.open("rb") as file:
                header = SegmentHeader.unpack(file.read(SEGMENT_HEADER_BYTES))
        except (OSError, DamageError) as error:
            found.problem = f"segment {found.number}: {error}"
            return
        if header.segment != found.number or header.owner != self.mark.owner:
            found.problem = f"segment {found.number} holds segment {header.segment} of node {header.owner.hex()}"
            return
        found.header = header

    def _enter(self, found: _Found) -> bool:
        """Move the position to the beginning of a segment, and record any gap or bad header as damage.

        Returns False if the segment does not follow the previous one and lies after the durable mark.
        """
        first_position = found.header.first_position if found.header else self.position
        if first_position == self.position and not found.problem:
            return True
        if self.position >= self._durable_position or first_position > self._durable_position:
            return False
        if first_position > self.position:
            self._damage(first_position, f"bytes before segment {found.number} are missing")
            self.position = first_position
            return True
        # The header is wrong or unreadable, but the records do not depend on it. Assume that the segment comes next.
        reason = found.problem or f"segment {found.number} overlaps the one before it"
        self.damages.append(Damage(self.position, self.position, reason))
        return True

    def _damage(self, end_position: int, reason: str) -> None:
        end: int | None = min(end_position, self._durable_position)
        self.damages.append(Damage(self.position, None if end == _POSITION_UNKNOWN else end, reason))

    def _tear(self, reason: str) -> None:
        self.torn_tail = f"everything behind position {self.position} ({reason})"

    def _records_of(self, found: _Found, *, end_position: int | None) -> Iterator[tuple[int, bytes, int]]:
        """Yield the records of one segment. It ends where the next one begins."""
        seed = segment_seed(self.mark.salt, found.number)
        base = found.first_position - SEGMENT_HEADER_BYTES
        end_offset = found.size_bytes
        if end_position is not None and end_position >= found.first_position:
            end_offset = min(end_offset, end_position - base)
        offset = SEGMENT_HEADER_BYTES
        try:
            with found.path.open("rb", buffering=_READ_AHEAD_BYTES) as file:
                file.seek(offset)
                while offset < end_offset:
                    record = _read_record(file, seed=seed, offset=offset, end_offset=end_offset)
                    if record is not None:
                        offset += RECORD_OVERHEAD_BYTES + len(record[1])
                        self.position = base + offset
                        yield *record, self.position
                        continue
                    reason = f"segment {found.number} is unreadable at {offset}"
                    is_durable = self.position < self._durable_position
                    resumed = (
                        _next_good_record(file, seed=seed, offset=offset + 1, end_offset=end_offset)
                        if is_durable
                        else None
                    )
                    if resumed is None:
                        self._lose_rest(found, base=base, offset=offset, end_offset=end_offset, reason=reason)
                        return
                    self._damage(base + resumed, reason)
                    offset = resumed
                    self.position = base + offset
                    file.seek(offset)
        except OSError as error:
            self._lose_rest(found, base=base, offset=offset, end_offset=end_offset, reason=str(error))

    def _lose_rest(self, found: _Found, *, base: int, offset: int, end_offset: int, reason: str) -> None:
        """Skip the rest of a segment. It counts as damage up to the durable mark, and as a torn tail after it."""
        end_position = base + end_offset
        if self.position < self._durable_position:
            self._damage(end_position, reason)
            self.position = min(end_position, self._durable_position)
            if end_position <= self._durable_position:
                return
            offset = max(offset, self._durable_position - base)
        found.size_bytes = offset
        self._tear(reason)


def _read_record(file: BinaryIO, *, seed: int, offset: int, end_offset: int) -> tuple[int, bytes] | None:
    """Read the record at the current offset of the file, or return None if it is unreadable."""
    header = file.read(RECORD_OVERHEAD_BYTES)
    if len(header) < RECORD_OVERHEAD_BYTES:
        return None
    magic, kind, zero, body_len, checksum = parse_record_header(header)
    if magic != RECORD_MAGIC or zero or body_len > end_offset - offset - RECORD_OVERHEAD_BYTES:
        return None
    body = file.read(body_len)
    if len(body) != body_len or record_checksum(body, kind=kind, seed=seed, offset=offset) != checksum:
        return None
    return kind, body


def _next_good_record(file: BinaryIO, *, seed: int, offset: int, end_offset: int) -> int | None:
    """Return the offset of the next readable record. Checksums cover the offset, so no other bytes can pass for one."""
    hashed_bytes = 0
    for start in range(offset, end_offset, _READ_AHEAD_BYTES):
        file.seek(start)
        chunk = file.read(min(_READ_AHEAD_BYTES + RECORD_OVERHEAD_BYTES - 1, end_offset - start))
        at = chunk.find(RECORD_MAGIC_BYTES)
        while 0 <= at <= len(chunk) - RECORD_OVERHEAD_BYTES and hashed_bytes < _RESYNC_HASHED_BYTES_MAX:
            _, _, zero, body_len, _ = parse_record_header(chunk, at)
            if not zero and body_len <= end_offset - start - at - RECORD_OVERHEAD_BYTES:
                hashed_bytes += body_len
                file.seek(start + at)
                if _read_record(file, seed=seed, offset=start + at, end_offset=end_offset) is not None:
                    return start + at
            at = chunk.find(RECORD_MAGIC_BYTES, at + 1)
    return None
