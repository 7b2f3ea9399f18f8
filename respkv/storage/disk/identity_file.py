"""The small file `identity`, by which a starting node detects that its directory is a copy.

The file holds file system metadata, such as inode numbers and birth times, that copying does not preserve. This module
reads and saves the metadata, and `copies` compares it.

Rule 1: The file holds its own metadata. So one rename replaces both the file and what is saved about it, and no crash
makes a directory look like a copy.
Rule 2: The small file `inode` is still written as release 0.5.0 expects it.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from respkv.storage import copies
from respkv.storage.copies import DirectoryIdentity
from respkv.storage.disk.files import LOCK_NAME, replacing, trying_to, with_checksum, write_all, write_atomic
from respkv.storage.small_files import IDENTITY_NAME, INODE_NAME

# From linux/stat.h, linux/fcntl.h and linux/fs.h. Python has neither statx nor these numbers.
_STATX_BTIME: Final = 0x800
_AT_EMPTY_PATH: Final = 0x1000
_STATX_BYTES: Final = 256
_STATX_MASK_AND_BTIME: Final = struct.Struct("=I76xqI")
_LONG_BYTES: Final = struct.calcsize("l")
_FS_IOC_GETVERSION: Final = 0x80007601 | _LONG_BYTES << 16


def was_copied(directory: Path, small_files: Mapping[str, bytes]) -> bool:
    """Return whether a directory was copied or restored since its identity was saved."""
    with trying_to(f"examine the files in {directory}"):
        if IDENTITY_NAME not in small_files:
            return INODE_NAME in small_files and _was_copied_before_upgrade(directory, small_files[INODE_NAME])
        try:
            saved = msgspec.json.decode(small_files[IDENTITY_NAME], type=DirectoryIdentity)
        except msgspec.DecodeError:
            return True
        with _opened(directory / "state" / IDENTITY_NAME) as descriptor:
            return copies.is_copy(saved=saved, present=_identity(directory, descriptor))


def save_identity(directory: Path, small_files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Save a new identity, so that all earlier states of the directory count as copies. Returns both small files."""
    lock, path = directory / LOCK_NAME, directory / "state" / IDENTITY_NAME
    with trying_to(f"write {path}"):
        inode = b"%d" % lock.stat().st_ino
        if small_files.get(INODE_NAME) != inode:
            write_atomic(path.with_name(INODE_NAME), inode)
        if IDENTITY_NAME not in small_files:
            # A copy from before the upgrade has no `identity` to replace ours. Touch the lock, so that restoring such a
            # copy over this directory changes the lock's mtime.
            with _opened(lock) as descriptor:
                os.utime(descriptor)
                os.fsync(descriptor)
        with replacing(path) as descriptor:
            content = msgspec.json.encode(_identity(directory, descriptor))
            write_all(descriptor, with_checksum(content))
    return {INODE_NAME: inode, IDENTITY_NAME: content}


def _was_copied_before_upgrade(directory: Path, saved_inode: bytes) -> bool:
    """Return whether a directory of release 0.5.0 or earlier is a copy. These releases saved only the lock's inode.

    A node creates the lock before it writes other files. In a copy that preserves mtimes, the lock's birth time is
    later than the mtimes of all those files.
    """
    with _opened(directory / LOCK_NAME) as descriptor:
        inode, birth_ns = os.fstat(descriptor).st_ino, _birth_ns(descriptor)
    written_ns = max(path.lstat().st_mtime_ns for name in ("state", "log") for path in (directory / name).iterdir())
    return saved_inode != b"%d" % inode or (birth_ns is not None and birth_ns > written_ns)


def _identity(directory: Path, descriptor: int) -> DirectoryIdentity:
    lock = (directory / LOCK_NAME).stat()
    return DirectoryIdentity(
        lock_inode=lock.st_ino,
        lock_mtime_ns=lock.st_mtime_ns,
        lock_ctime_ns=lock.st_ctime_ns,
        inode=os.fstat(descriptor).st_ino,
        birth_ns=_birth_ns(descriptor),
        generation=_generation(descriptor),
    )


def _birth_ns(descriptor: int) -> int | None:
    statx = getattr(ctypes.CDLL(None), "statx", None)
    answer = ctypes.create_string_buffer(_STATX_BYTES)
    if statx is None or statx(descriptor, b"", _AT_EMPTY_PATH, _STATX_BTIME, answer) != 0:
        return None
    mask, seconds, nanoseconds = _STATX_MASK_AND_BTIME.unpack_from(answer)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME and seconds else None


def _generation(descriptor: int) -> int | None:
    """Return the inode generation, which distinguishes files that have reused one inode number."""
    try:
        answer = fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(_LONG_BYTES))
    except OSError:
        return None
    return int(struct.unpack_from("I", answer)[0]) or None


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[int]:
    with path.open("rb") as file:
        yield file.fileno()
