"""Finds the writes that an RDB file of Redis lacks because they are in an append-only file (AOF).

Up to Redis 6, an AOF is one file: an optional snapshot, followed by commands. Since Redis 7, it is a directory with a
base file, incremental files of commands, and a manifest that lists them. respkv restores snapshots, and no
commands. It only reads those to prove that a snapshot is complete (`aof_replay`).
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final, cast

from respkv.config.quoting import split_words
from respkv.datatypes.rdb import files
from respkv.errors import ClientError, RefusedError
from respkv.resp.reader import RequestReader

HOW_TO_MOVE: Final = (
    "To move all data, start `redis-server --appendonly yes` on a copy of Redis's directory, and run `respkv import`"
)
MANIFEST_BYTES_MAX: Final = 1 << 20
READ_BYTES: Final = 1 << 20
_DEFAULT_DIRECTORY: Final = "appendonlydir"
_COMMAND_STARTS: Final = (b"*1\r\n", b"*2\r\n", b"*3\r\n", b"#TS:")
"""An AOF without a snapshot begins with MULTI, SELECT, FUNCTION LOAD or a timestamp."""


def refuse_commands(path: Path) -> None:
    """Raise RefusedError if `path` is an AOF without a snapshot, a manifest, or a directory with a manifest."""
    try:
        is_directory = path.is_dir()
    except OSError as error:
        raise RefusedError(f"cannot read {path}: {error.strerror}") from None
    if is_directory:
        what = "the directory of an append-only file" if _parts_in(path) else ""
    elif path.suffix == ".manifest" and _parts_of(path):
        what = "the manifest of an append-only file"
    else:
        is_commands = _start_of(path, files.START_BYTES).startswith(_COMMAND_STARTS)
        what = "an append-only file without a snapshot" if is_commands else ""
    if what:
        raise RefusedError(f"{path} is {what}, and respkv cannot replay the commands of Redis. {HOW_TO_MOVE}")


def missing_writes(path: Path, file: files.File) -> str:
    """Say which writes the snapshot in `file` lacks, or return an empty string if no AOF has later ones."""
    if file.command_bytes:
        return (
            f"{path} is an append-only file, whose snapshot lacks the {file.command_bytes} bytes of commands after it"
        )
    real = path.resolve()
    if real in (parts := _parts_in(real.parent)):
        later = [part for part in parts if part != real and _may_have_writes(part, since_s=0)]
        return f"{path} is the base of an append-only file, and lacks the writes in {_show(later)}" if later else ""
    if file.facts.get(files.AOF_BASE) == b"1":
        return f"{path} is the base of an append-only file, and lacks the writes in its *.incr.aof files, if any"
    if (saved_s := file.facts.get(files.SAVED_AT, b"")).isdigit() and not file.is_append_only:
        # The time in the header survives a copy of the directory. The file's modification time does not.
        found = _files_in(real.parent) | _files_in(path.parent.resolve())
        later = sorted(each for each in found - {real} if _may_have_writes(each, since_s=int(saved_s)))
        for parts in _whole_files(later):
            if _is_included(parts, file):
                later = [each for each in later if each not in parts]
        if later:
            return f"{path} may be stale: it lacks any later writes in the append-only file {_show(later)}"
    return ""


def _whole_files(paths: list[Path]) -> list[list[Path]]:
    """Return the parts of each AOF to which some files belong."""
    listed = [
        _parts_of(manifest)
        for folder in sorted({path.parent for path in paths})
        for manifest in folder.glob("*.manifest")
    ]
    alone = [[path] for path in paths if not any(path in parts for parts in listed)]
    return [parts for parts in listed + alone if not set(parts).isdisjoint(paths)]


def _is_included(parts: list[Path], snapshot: files.File) -> bool:
    """Return whether the contents prove that a snapshot has all writes of an AOF."""
    # Only this case needs the code of all commands, which takes half a second to import.
    from respkv.backup.aof_replay import has_all_writes  # noqa: PLC0415

    first, *others = parts
    try:
        if len(parts) > 1 and not first.stat().st_size:
            return has_all_writes(snapshot, base=None, commands=partial(_commands_in, [(each, 0) for each in others]))
        # A base of plain commands is refused here. It has no time, so it may be later than the snapshot.
        with first.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
            release = partial(data.madvise, mmap.MADV_DONTNEED)
            base = files.File(cast("bytes", data), whole_bytes_max=READ_BYTES, release=release)
            starts = [(first, len(data) - base.command_bytes), *((each, 0) for each in others)]
            return has_all_writes(snapshot, base=base, commands=partial(_commands_in, starts))
    except ClientError, OSError, ValueError:
        return False


def _commands_in(starts: list[tuple[Path, int]]) -> Iterator[list[bytes]]:
    """Yield the commands of some files, each from an offset on. Raises ClientError if one is damaged or cut off."""
    for path, offset in starts:
        reader = RequestReader()
        with path.open("rb") as opened:
            opened.seek(offset)
            while data := opened.read(READ_BYTES):
                yield from reader.feed(data)
        if reader.error or reader.pending_bytes:
            raise ClientError(f"{path} is damaged")


def _files_in(directory: Path) -> set[Path]:
    """Return the files of all AOFs in the `dir` of a Redis, whatever its `appenddirname` is."""
    found = set(directory.glob("*.aof"))
    for manifest in directory.glob("*/*.manifest"):
        found.update(_parts_of(manifest))
    default = directory / _DEFAULT_DIRECTORY
    if not _parts_in(default) and default.is_dir():
        # The manifest is missing, or only the user of Redis may read it.
        found.update(default.iterdir() if os.access(default, os.R_OK | os.X_OK) else [default / "*"])
    return found


def _parts_in(directory: Path) -> list[Path]:
    return [part for manifest in sorted(directory.glob("*.manifest")) for part in _parts_of(manifest)]


def _parts_of(manifest: Path) -> list[Path]:
    """Return the base and the incremental files. Each has a line such as `file NAME seq 2 type i`."""
    parts = []
    for line in _start_of(manifest, MANIFEST_BYTES_MAX).splitlines():
        words = split_words(line) or []
        fields = dict(zip(words[::2], words[1::2], strict=False))
        if b"file" in fields and fields.get(b"type") in {b"b", b"i"}:
            parts.append(manifest.parent / os.fsdecode(fields[b"file"]))
    return parts


def _may_have_writes(path: Path, *, since_s: int) -> bool:
    """Return whether a file has content that was written since then. One that is missing or inaccessible may have."""
    try:
        status = path.stat()
    except OSError:
        return True
    return status.st_size > 0 and status.st_mtime >= since_s


def _start_of(path: Path, size: int) -> bytes:
    """Return the first bytes of a regular file, or none if it cannot be read."""
    try:
        if not path.is_file():
            return b""
        with path.open("rb") as opened:
            return opened.read(size)
    except OSError:
        return b""


def _show(paths: list[Path]) -> str:
    return str(paths[-1]) + (f" and {len(paths) - 1} more" if len(paths) > 1 else "")
