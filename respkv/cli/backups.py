"""`respkv backup` writes all keys of a running cluster into a file of Redis's format, and `respkv restore` reads such a file.

The file has values, not the versions that replicas compare. Restored keys are new writes. So they win over everything that nodes remember,
and a node that comes back with old data cannot undo them.
"""

from __future__ import annotations

import mmap
import os
import struct
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

from rich.text import Text

from respkv.cli.connection import Address
from respkv.cli.importing import exceptions
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, print_parts, progress_bar, refuse
from respkv.cli.redis_source import GROUP_BYTES_MAX, PIECE_BYTES, PIECE_ELEMENTS_MAX, Command, RedisNode, Writer
from respkv.cli.units import show_bytes, show_duration
from respkv.datatypes import rdb, rdb_files
from respkv.datatypes.dumps import dumped_elements, restored
from respkv.datatypes.parts import pack_score
from respkv.errors import ClientError, StorageError
from respkv.storage.files import sync_directory
from respkv.versions.records import HASH, LIST, SET, SORTED_SET

GROUP_KEYS_MAX: Final = 500


class Output:
    """A file that appears under its name only once it is complete."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._part = path.with_name(path.name + ".part")
        self._file: BinaryIO = os.fdopen(os.open(self._part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")
        self._checksum = 0
        self.size = 0

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self._checksum = rdb.checksum(data, self._checksum)
        self.size += len(data)

    def finish(self) -> None:
        """End the file, and give it its name once it is on the disk."""
        self.write(rdb_files.packed_end(self._checksum))
        self._file.flush()
        os.fsync(self._file.fileno())
        self._part.replace(self._path)
        sync_directory(self._path.parent)

    def close(self) -> None:
        """Delete the file unless it is complete."""
        # On a full disk this fails again, because it writes the rest of the buffer. `finish` has synced a complete file.
        with suppress(OSError):
            self._file.close()
        self._part.unlink(missing_ok=True)


def run_backup(address: Address, path: Path) -> int:
    """Write the keys into a file, show the progress, and return the exit code."""
    started = time.monotonic()
    if path.exists() and not path.is_file():
        return refuse(f"cannot write {path}: it exists, and is not a regular file")
    node = RedisNode(address)
    count, failed = 0, defaultdict[str, list[bytes]](list)
    try:
        output = Output(path.resolve())
    except OSError as error:
        return refuse(f"cannot write {path}: {error.strerror}")
    try:
        with progress_bar() as progress:
            task = progress.add_task("saving", total=node.count(), said="")
            output.write(rdb_files.HEADER + rdb_files.packed_libraries(node.demand(b"FUNCTION", b"DUMP")))
            for keys in node.scan(None):
                for key, expire_at_ms, payload in _values(node, keys):
                    if isinstance(payload, Exception):
                        failed[f"the cluster answered: {payload}"].append(key)
                    elif payload is not None:
                        output.write(rdb_files.packed_entry(key, expire_at_ms, payload))
                        count += 1
                progress.update(task, advance=len(keys), said=f"{count} keys")
        output.finish()
    except OSError as error:
        return refuse(f"cannot write {path}: {error.strerror}")
    except StorageError as error:
        return refuse(error)
    finally:
        output.close()
    lines = [f"{count} keys ({show_bytes(output.size)}) saved in {path} in {show_duration(time.monotonic() - started)}"]
    print_parts(*map(Text, [*lines, *exceptions("saved", failed)]))
    return EXIT_PROBLEM if failed else EXIT_OK


def _values(node: RedisNode, keys: list[bytes]) -> Iterator[tuple[bytes, int, Any]]:
    """Return each key with its expiry, and its payload or an error. The payload is None if the key is gone."""
    for group, pieces in node.groups(keys):
        if pieces is None:
            for key, (expire_at_ms, payload) in zip(group, node.dumps(group, expiry=b"PEXPIRETIME"), strict=True):
                yield key, expire_at_ms, payload
        else:
            yield group[0], node.expiry(group[0], b"PEXPIRETIME"), _joined(pieces)


def _joined(pieces: Iterable[Command]) -> bytes | None:
    """Return the payload of a collection, of which these commands write a part each."""
    verb, words = b"", list[bytes]()
    for verb, *elements in cast("Iterable[list[bytes]]", pieces):  # noqa: B007
        words += elements
    if not words:
        return None
    if verb == b"RPUSH":
        return dumped_elements(LIST, words)
    if verb == b"SADD":
        # SSCAN may return a member twice.
        return dumped_elements(SET, dict.fromkeys(words, b""))
    pairs = zip(words[::2], words[1::2], strict=True)
    if verb == b"HSET":
        return dumped_elements(HASH, dict(pairs))
    return dumped_elements(SORTED_SET, {name: pack_score(float(score)) for score, name in pairs})


def run_restore(address: Address, path: Path, *, may_replace: bool) -> int:
    """Write the keys of a file into the cluster, show the progress, and return the exit code."""
    started = time.monotonic()
    cluster = RedisNode(address)
    held_count = cluster.count()
    if held_count and not may_replace:
        return refuse(
            f"the cluster holds {held_count} keys. Keys that were deleted since the backup would return, and others would become "
            "older. `--replace` accepts that; FLUSHALL deletes everything first."
        )
    writer = Writer(cluster)
    with progress_bar() as progress:
        try:
            if not path.stat().st_size:
                return refuse(f"{path}: the file is empty")
            with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
                task = progress.add_task("restoring", total=len(data), said="")
                file = rdb_files.File(cast("bytes", data))
                for group in _groups(file.entries()):
                    _restore(writer, group)
                    progress.update(task, completed=file.position, said=f"{writer.count} keys")
                for library in file.libraries:
                    (reply,) = cluster.ask([b"FUNCTION", b"RESTORE", library, b"REPLACE"])
                    if isinstance(reply, Exception):
                        writer.failed[f"the cluster answered: {reply}"].append(b"a library of functions")
        except OSError as error:
            return refuse(f"cannot read {path}: {error.strerror}")
        except (ClientError, ValueError) as error:
            return refuse(f"{path}: {error}; {writer.count} keys were restored")
    lines = [f"{writer.count} keys restored from {path} in {show_duration(time.monotonic() - started)}"]
    print_parts(*map(Text, [*lines, *exceptions("restored", writer.failed)]))
    return EXIT_PROBLEM if writer.failed else EXIT_OK


def _groups(entries: Iterable[rdb_files.Entry]) -> Iterator[list[rdb_files.Entry]]:
    """Divide keys into groups that are written in one round trip."""
    group: list[rdb_files.Entry] = []
    group_bytes = 0
    for entry in entries:
        group.append(entry)
        group_bytes += len(entry.payload)
        if group_bytes > GROUP_BYTES_MAX or len(group) >= GROUP_KEYS_MAX:
            yield group
            group, group_bytes = [], 0
    yield group


def _restore(writer: Writer, group: list[rdb_files.Entry]) -> None:
    values = []
    for entry in group:
        if entry.database:
            writer.failed[f"it is in database {entry.database}, and respkv has only one"].append(entry.key)
        elif len(entry.payload) > GROUP_BYTES_MAX and (steps := _steps(entry)):
            writer.write_in_steps(entry.key, steps)
        else:
            values.append((entry.key, entry.expire_at_ms, entry.payload))
    writer.write(values, b"ABSTTL")


def _steps(entry: rdb_files.Entry) -> Iterator[Command] | None:
    """Return the commands that write a large collection in pieces, or None for other types."""
    kind, elements = restored(entry.payload)
    if kind == LIST and isinstance(elements, list):
        return _commands(entry, b"RPUSH", ([value] for value in elements))
    if not isinstance(elements, dict):
        return None
    if kind == SET:
        return _commands(entry, b"SADD", ([name] for name in elements))
    if kind == HASH:
        return _commands(entry, b"HSET", ([name, value] for name, value in elements.items()))
    assert kind == SORTED_SET
    return _commands(entry, b"ZADD", ([b"%r" % struct.unpack(">d", score), name] for name, score in elements.items()))


def _commands(entry: rdb_files.Entry, verb: bytes, elements: Iterable[list[bytes]]) -> Iterator[Command]:
    yield [b"DEL", entry.key]
    words: list[bytes] = []
    size = 0
    for each in elements:
        words += each
        size += sum(map(len, each))
        if size > PIECE_BYTES or len(words) >= PIECE_ELEMENTS_MAX:
            yield [verb, entry.key, *words]
            words, size = [], 0
    if words:
        yield [verb, entry.key, *words]
    if entry.expire_at_ms:
        yield [b"PEXPIREAT", entry.key, entry.expire_at_ms]
