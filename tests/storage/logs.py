"""Logs to test with."""

from __future__ import annotations

import random
from pathlib import Path

from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.log_format import RECORD_OVERHEAD_BYTES

OWNER = bytes(range(20))
Records = list[tuple[int, bytes]]


def recover(directory: Path) -> tuple[LogRecovery, Records]:
    recovery = LogRecovery(directory, owner=OWNER)
    records = [(kind, body) for kind, body, _ in recovery.records()]
    return recovery, records


def open_log(directory: Path) -> tuple[CommitLog, Records, LogRecovery]:
    recovery, records = recover(directory)
    return CommitLog(recovery), records, recovery


def appended_bytes(records: Records) -> int:
    """By how much appending these records moves the position."""
    return sum(len(body) + RECORD_OVERHEAD_BYTES for _, body in records)


def some_records(rng: random.Random, count: int, *, body_len_max: int = 300) -> Records:
    return [(rng.randrange(1, 6), rng.randbytes(rng.randrange(body_len_max))) for _ in range(count)]


def fill(directory: Path, *, synced: Records, unsynced: Records, segment_records: int = 1000) -> None:
    """A log as a power cut finds it: one part behind the mark."""
    log, _, _ = open_log(directory)
    for number, record in enumerate(synced, 1):
        log.append_all([record])
        if number % segment_records == 0:
            log.rotate()
    log.sync()
    for record in unsynced:
        log.append_all([record])
    log.close()


def last_segment(directory: Path) -> Path:
    return max(directory.glob("log-*.seg"))


def flip(path: Path, offset: int, *, mask: int = 0x10) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ mask]))


def is_subsequence(part: Records, whole: Records) -> bool:
    rest = iter(whole)
    return all(any(record == other for other in rest) for record in part)
