"""The durable mark says how far the commit log is synced to disk.

The file has two slots that are overwritten alternately, each with one synchronous write. This took 124 us, while
replacing the file took 473 us. It is just as safe: a mark fits into a sector, which disks write atomically. If a write
were torn anyway, the other slot would still have the previous mark, and the damage would be noticed.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from respkv.errors import DamageError, StorageError
from respkv.storage.disk.files import reading, replace_file, trying_to
from respkv.storage.log_format import MARK_BYTES, Mark

MARK_NAME: Final = "mark"
# Larger than the blocks of any disk, so that a failed write to one slot cannot damage the other one.
SLOT_BYTES: Final = 4096
# A write returns when the bytes are on the disk. The file never grows, so no metadata has to be synced.
_WRITE_THROUGH: Final = getattr(os, "O_DSYNC", os.O_SYNC)


def read_marks(directory: Path) -> list[Mark]:
    """Return the marks of the readable slots, the newest first, or none if there is no file.

    Raises DamageError if no slot is readable.
    """
    try:
        with reading(directory / MARK_NAME):
            content = (directory / MARK_NAME).read_bytes()
    except FileNotFoundError:
        return []
    except OSError as error:
        raise DamageError(f"cannot read the durable mark: {error}") from error
    marks: list[Mark] = []
    for slot in range(2):
        with suppress(DamageError):
            marks.append(Mark.unpack(content[slot * SLOT_BYTES :][:MARK_BYTES]))
    if not marks:
        raise DamageError("both slots of the durable mark are damaged")
    return sorted(marks, key=lambda mark: -mark.sequence)


class MarkFile:
    """Writes marks. Only one thread may use it at a time."""

    def __init__(self, directory: Path, first: Mark) -> None:
        """Replace the file by one with the same mark in both slots."""
        path = directory / MARK_NAME
        with trying_to(f"begin the durable mark {path}"):
            replace_file(path, first.pack().ljust(SLOT_BYTES, b"\0") * 2)
            self._descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC | _WRITE_THROUGH)

    def write(self, mark: Mark) -> None:
        """Write a mark. It is durable afterwards."""
        with trying_to("write the durable mark"):
            written = os.pwrite(self._descriptor, mark.pack(), (mark.sequence & 1) * SLOT_BYTES)
        if written != MARK_BYTES:
            raise StorageError(f"wrote {written} of {MARK_BYTES} bytes of the durable mark")

    def close(self) -> None:
        os.close(self._descriptor)
