"""The commit log (the write-ahead log). A write is acknowledged only after it was appended here.

The log is a series of segment files. After each sync, the durable mark (see `mark`) records how far it is on disk. Old
segments are deleted once the tables have their writes.

Rule 1: After a failed write or sync the log cannot be used any more, and nothing is retried. The kernel may have marked
the lost pages as clean, so a second sync would succeed although data is missing (PostgreSQL's "fsyncgate").
Rule 2: Nothing is appended to a file that another process wrote. Each start begins a new segment.
Rule 3: The mark is synced before the records below it are reported as durable. So recovery can distinguish damage from
the torn tail that a power cut leaves.

`append_all` and `rotate` belong to the thread of the event loop. `sync` and `drop_below` may run in another thread at
the same time. A lock keeps `sync` and `drop_below` from overlapping each other.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from dataclasses import replace
from pathlib import Path
from typing import Final

from respkv.errors import StorageError
from respkv.pulse import PULSE
from respkv.storage.disk.files import sync_data, sync_directory, write_all
from respkv.storage.disk.holds import keep_in_holds
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.disk.mark import MarkFile
from respkv.storage.log_format import (
    BODY_BYTES_MAX,
    RECORD_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    Mark,
    SegmentHeader,
    pack_record_header,
    segment_path,
    segment_seed,
)

_VECTOR_LEN_MAX: Final = min(os.sysconf("SC_IOV_MAX"), 1024)


class _Segment:
    """One file of the log."""

    def __init__(self, path: Path, *, number: int, first_position: int, size_bytes: int) -> None:
        self.path = path
        self.number = number
        self.first_position = first_position
        self.size_bytes = size_bytes
        self.seed = 0
        self.descriptor = -1
        """The open file, or -1. Only segments that this process has begun are open, until they are full and synced."""
        self.name_is_durable = False


class CommitLog:
    """Append-only segment files in a directory."""

    def __init__(self, recovery: LogRecovery) -> None:
        """Continue a log that was read to its end. Records that the recovery returned are durable afterwards."""
        assert recovery.is_complete
        self._directory = recovery.directory
        self.owner = recovery.mark.owner
        self.salt = recovery.mark.salt
        self._broken: StorageError | None = None
        self._thread_lock = threading.Lock()
        self._appends_total = self._syncs_total = 0
        self._opened_at_position = self.position = recovery.position
        recovery.cut()
        self._segments = deque(
            [
                _Segment(kept.path, number=kept.number, first_position=kept.first_position, size_bytes=kept.size_bytes)
                for kept in recovery.kept_segments
            ]
        )
        # Keep the old mark's start position. If segments are missing, the next start has to notice it again.
        self._mark = replace(recovery.mark, sequence=recovery.mark.sequence + 1, position=self.position)
        self._mark_file = MarkFile(self._directory, self._mark)
        self._segment = self._begin_segment(recovery.next_segment)

    @property
    def segment(self) -> int:
        return self._segment.number

    @property
    def synced_position(self) -> int:
        return self._mark.position

    def append_all(self, records: list[tuple[int, bytes]]) -> int:
        """Append (kind, body) pairs with one write. Returns the position after the last one.

        The records now survive a crash of the process. They survive a power cut after the next sync.
        """
        if self._broken is not None:
            raise self._broken
        segment = self._segment
        seed = segment.seed
        offset = segment.size_bytes
        parts: list[bytes] = []
        for kind, body in records:
            PULSE.step()
            assert len(body) <= BODY_BYTES_MAX
            parts.append(pack_record_header(body, kind=kind, seed=seed, offset=offset))
            parts.append(body)
            offset += RECORD_OVERHEAD_BYTES + len(body)
        total_bytes = offset - segment.size_bytes
        PULSE.announce_bytes(total_bytes)
        try:
            if len(parts) > _VECTOR_LEN_MAX:
                parts = [b"".join(parts)]
            written_bytes = os.writev(segment.descriptor, parts)
            if written_bytes != total_bytes:
                # A short write: the disk is nearly full, or there were more than 2 GiB. `write_all` either finishes it
                # or raises the error.
                write_all(segment.descriptor, b"".join(parts)[written_bytes:])
        except OSError as error:
            raise self._break(f"cannot append to {segment.path}: {error}") from error
        segment.size_bytes = offset
        # This comes last, because a sync in another thread reads the position and must not count unwritten bytes.
        self.position += total_bytes
        self._appends_total += 1
        return self.position

    def rotate(self) -> int:
        """Begin a new segment and return its number. All earlier records are in older segments."""
        if self._broken is not None:
            raise self._broken
        if self._segment.size_bytes > SEGMENT_HEADER_BYTES:
            self._segment = self._begin_segment(self._segment.number + 1)
        return self._segment.number

    def sync(self) -> int:
        """Make all records durable that were appended before this call. Returns the position up to which they are."""
        with self._thread_lock:
            return self._sync()

    def drop_below(self, segment: int) -> None:
        """Delete the segments that are older than this one.

        The mark is changed first. After a crash in between, the next start deletes surplus files instead of reporting
        a gap.
        """
        with self._thread_lock:
            self._sync()
            segments = list(self._segments)
            dropped = [old for old in segments if old.number < segment]
            first = segments[len(dropped)]
            if first.number == self._mark.first_segment:
                return
            keep_in_holds(self._directory.parent, [old.path for old in dropped])
            self._write_mark(replace(self._mark, first_segment=first.number, start_position=first.first_position))
            for old in dropped:
                assert self._segments[0] is old
                self._segments.popleft()
                try:
                    old.path.unlink(missing_ok=True)
                except OSError as error:
                    raise self._break(f"cannot delete {old.path}: {error}") from error

    def size_bytes(self) -> int:
        return sum([segment.size_bytes for segment in list(self._segments)])

    # INFO disk_log_position: The end of the commit log, as an offset in bytes.
    # INFO disk_log_synced_position: The offset in bytes up to which the commit log is synced to disk.
    # INFO disk_log_segments_count: Files of the commit log.
    # INFO disk_log_bytes_on_disk: Size of the commit log.
    # INFO disk_log_appends_total: Appends to the commit log so far.
    # INFO disk_log_appended_bytes_total: Data appended to the commit log so far.
    # INFO disk_log_syncs_total: Syncs of the commit log so far.
    def statistics(self) -> dict[str, int]:
        """Figures for INFO. The totals count from the start of the process."""
        return {
            "position": self.position,
            "synced_position": self.synced_position,
            "segments_count": len(self._segments),
            "bytes_on_disk": self.size_bytes(),
            "appends_total": self._appends_total,
            "appended_bytes_total": self.position - self._opened_at_position,
            "syncs_total": self._syncs_total,
        }

    def close(self) -> None:
        """Close the files without a sync. No other thread may use the log."""
        assert not self._thread_lock.locked()
        for segment in self._segments:
            if segment.descriptor >= 0:
                os.close(segment.descriptor)
                segment.descriptor = -1
        self._mark_file.close()
        self._broken = self._broken or StorageError("the commit log is closed")

    def _break(self, reason: str) -> StorageError:
        self._broken = StorageError(reason)
        return self._broken

    def _begin_segment(self, number: int) -> _Segment:
        path = segment_path(self._directory, number)
        header = SegmentHeader(segment=number, first_position=self.position, salt=self.salt, owner=self.owner)
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600)
            write_all(descriptor, header.pack())
        except OSError as error:
            raise self._break(f"cannot begin {path}: {error}") from error
        segment = _Segment(path, number=number, first_position=self.position, size_bytes=SEGMENT_HEADER_BYTES)
        segment.seed, segment.descriptor = segment_seed(self.salt, number), descriptor
        self._segments.append(segment)
        return segment

    def _sync(self) -> int:
        if self._broken is not None:
            raise self._broken
        # The position is read before the segments. So all records below it are in these files, even if more are
        # appended now.
        position = self.position
        segments = [segment for segment in list(self._segments) if segment.descriptor >= 0]
        if position == self.synced_position and len(segments) == 1 and segments[0].name_is_durable:
            return position
        try:
            for segment in segments:
                sync_data(segment.descriptor)
            if not all(segment.name_is_durable for segment in segments):
                sync_directory(self._directory)
        except (OSError, StorageError) as error:
            raise self._break(f"cannot sync {segments[0].path}: {error}") from error
        for segment in segments:
            segment.name_is_durable = True
        for segment in segments[:-1]:
            os.close(segment.descriptor)
            segment.descriptor = -1
        self._write_mark(replace(self._mark, position=position))
        self._syncs_total += 1
        return position

    def _write_mark(self, mark: Mark) -> None:
        assert self._mark.position <= mark.position <= self.position, "rule 3: what was called durable stays so"
        mark = replace(mark, sequence=self._mark.sequence + 1)
        try:
            self._mark_file.write(mark)
        except StorageError as error:
            self._broken = error
            raise
        self._mark = mark
