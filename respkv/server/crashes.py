"""Saves the internal errors that have stopped the node. Otherwise it would look healthy after an automatic restart."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import msgspec

from respkv.errors import StorageError
from respkv.metrics import InternalErrors, kind_of
from respkv.storage.disk.directory import DataDirectory

CRASHES_FILE = "crashes"
"""A small file with the unix milliseconds and the kind of the last internal errors that ended a process."""
CRASHES_KEPT_MAX = 10


@contextlib.contextmanager
def remembering_crashes(directory: DataDirectory, errors: InternalErrors) -> Iterator[None]:
    """Count the crashes of earlier processes as internal errors, and save a crash of this one."""
    crashes: list[tuple[int, str]] = []
    with contextlib.suppress(msgspec.DecodeError):
        crashes = msgspec.json.decode(directory.small_files.get(CRASHES_FILE, b"[]"), type=list[tuple[int, str]])
    for wall_ms, kind in crashes:
        errors.note(kind, wall_ms)
    try:
        yield
    except StorageError:
        raise
    except Exception as error:
        crashes.append((time.time_ns() // 1_000_000, f"{kind_of(first_of(error))} (it stops the node)"))
        with contextlib.suppress(StorageError):
            directory.keep(CRASHES_FILE, msgspec.json.encode(crashes[-CRASHES_KEPT_MAX:]))
        raise


def first_of(error: BaseException) -> BaseException:
    """Return the first error in nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
