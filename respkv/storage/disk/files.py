"""Atomic replacement of files, the lock of a directory, and free disk space."""

from __future__ import annotations

import errno
import fcntl
import itertools
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from xxhash import xxh3_64_hexdigest

from respkv.errors import ConfigurationError, DamageError, StorageError

_HEADER_WORD = b"respkv-file-1"
_HEADER_BYTES_MAX = 80
_CORRECTED_BYTES_MAX = 64 << 10
"""Trying each bit of this much takes a few seconds."""
UNKNOWN_FREE_BYTES: Final = 1 << 50
"""A file system that does not report its free space is taken to have plenty."""

# macOS has no fdatasync.
sync_data = getattr(os, "fdatasync", os.fsync)


@contextmanager
def trying_to(action: str) -> Iterator[None]:
    """Turn an OSError into a StorageError that names the action."""
    try:
        yield
    except OSError as error:
        raise StorageError(f"cannot {action}: {error}") from error


@contextmanager
def reading(path: Path) -> Iterator[None]:
    """Turn a PermissionError into a ConfigurationError, which aborts the start.

    The file is intact, so it must not be discarded or replaced as if it were damaged.
    """
    try:
        yield
    except PermissionError as error:
        raise ConfigurationError(
            f"cannot read {path}: {error.strerror}. Give the directory to the user who runs the node"
        ) from error


def sync_directory(directory: Path) -> None:
    """Make new, renamed and deleted names in a directory durable."""
    with trying_to(f"sync the directory {directory}"):
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def write_all(descriptor: int, content: bytes) -> None:
    """Write all bytes, with several calls if necessary."""
    view = memoryview(content)
    while view:
        view = view[os.write(descriptor, view) :]


def write_atomic(path: Path, content: bytes) -> None:
    """Replace a file atomically, with a checksum that `read_checked` verifies."""
    with trying_to(f"write {path}"):
        replace_file(path, with_checksum(content))


def with_checksum(content: bytes) -> bytes:
    """Return the content behind a header line with its length and checksum. The content stays human-readable."""
    return b"%b %d %b\n%b" % (_HEADER_WORD, len(content), xxh3_64_hexdigest(content).encode(), content)


def temporary_path(path: Path) -> Path:
    """Return where `replace_file` writes the new content first."""
    return path.with_name(path.name + ".tmp")


def replace_file(path: Path, content: bytes | Iterable[bytes], *, mode: int = 0o600) -> None:
    """Replace a file. After a crash it has either the old or the new content, and after an exception the old one."""
    with replacing(path, mode=mode) as descriptor:
        for piece in [content] if isinstance(content, bytes) else content:
            write_all(descriptor, piece)


@contextmanager
def replacing(path: Path, *, mode: int = 0o600) -> Iterator[int]:
    """Yield the descriptor of a temporary file, which atomically replaces `path` when the block ends."""
    temporary = temporary_path(path)
    try:
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            os.fchmod(descriptor, mode)
            yield descriptor
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def read_checked(path: Path) -> bytes | None:
    """Read a file from `write_atomic`, or return None if it is missing. Raises DamageError on a wrong checksum."""
    try:
        with reading(path):
            content = path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise DamageError(f"cannot read {path}: {error}") from error
    if (body := _checked_body(content)) is None:
        raise DamageError(f"{path} fails its checksum")
    return body


def _checked_body(content: bytes) -> bytes | None:
    header, newline, body = content.partition(b"\n")
    words = header[:_HEADER_BYTES_MAX].split(b" ")
    is_intact = newline and words == [_HEADER_WORD, b"%d" % len(body), xxh3_64_hexdigest(body).encode()]
    return body if is_intact else None


def correct_flipped_bit(path: Path) -> bytes | None:
    """Repair a file from `write_atomic` if its checksum fits after flipping one bit, and return its content then.

    The file is changed in place, so it keeps the metadata by which a start detects copies.
    """
    with suppress(OSError), path.open("r+b", buffering=0) as file:
        content = bytearray(file.read(_CORRECTED_BYTES_MAX))
        for at, bit in itertools.product(range(len(content)), range(8)):
            content[at] ^= 1 << bit
            if (body := _checked_body(bytes(content))) is not None:
                os.pwrite(file.fileno(), content[at : at + 1], at)
                os.fsync(file.fileno())
                return body
            content[at] ^= 1 << bit
    return None


def make_directory(directory: Path) -> None:
    """Create a directory and its parents durably, unless they exist."""
    with trying_to(f"make the directory {directory}"):
        missing = [path for path in (directory, *directory.parents) if not path.exists()]
        directory.mkdir(parents=True, mode=0o700, exist_ok=True)
    for path in missing:
        sync_directory(path.parent)


LOCK_NAME: Final = "lock"


class DirectoryLock:
    """Keeps other processes out of a directory. The kernel releases the lock when the process ends."""

    def __init__(self, directory: Path) -> None:
        """Take the lock. Raises ConfigurationError if another process has it."""
        path = directory / LOCK_NAME
        with trying_to(f"open {path}"):
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._descriptor)
            raise ConfigurationError(f"{directory} is in use by another process") from error

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def free_disk_bytes(directory: Path) -> int:
    """Return the space that unprivileged processes may still use on the file system of a directory."""
    with trying_to(f"ask for the free space of {directory}"):
        try:
            status = os.statvfs(directory)
        except OSError as error:
            if error.errno not in {errno.ENOSYS, errno.EOPNOTSUPP}:
                raise
            return UNKNOWN_FREE_BYTES
    return status.f_bavail * status.f_frsize
