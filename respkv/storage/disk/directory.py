"""The data directory of a node: what is where, and how it is read when the node starts.

    lock      only one process may use the directory
    state/    small files
    summary   a cache of counts and hash trees, from a clean stop to the next start
    log/      the commit log and its mark
    tables/   RocksDB
    holds/    hard links to the log and the tables, for backups and the archive

Rule 1: Missing data is always noticed. The tables have a watermark: the first segment of the log that they do not
cover. If the log begins later, or has another salt (its random ID), data is missing, even if the tables are readable.
Rule 2: The small file `complete` says that the node has all data that it acknowledged. It is deleted before any change
on disk that could hide damage. The node writes it again once it has copied the missing data from the other nodes.
Rule 3: Damage is written to `state/losses` before the evidence is removed, and stays there until a node has started
despite it. So it is not forgotten if a start is killed or refused.
"""

from __future__ import annotations

import os
import re
import shutil
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from respkv.errors import ConfigurationError, DamageError, StorageError
from respkv.storage.disk.files import (
    DirectoryLock,
    correct_flipped_bit,
    make_directory,
    read_checked,
    sync_directory,
    trying_to,
    write_atomic,
)
from respkv.storage.disk.format_file import refuse_newer_format
from respkv.storage.disk.identity_file import save_identity, was_copied
from respkv.storage.disk.log import CommitLog
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.disk.mark import read_marks
from respkv.storage.disk.tables import Tables, TablesOptions
from respkv.storage.disk.tables_salvage import salvage
from respkv.storage.log_format import OWNER_BYTES, SALT_BYTES, Mark
from respkv.storage.small_files import (
    COMPLETE_NAME,
    DAMAGE_KNOWN_NAME,
    DISPENSABLE_NAMES,
    LOG_BEGUN_NAME,
    LOSSES_NAME,
    MARKER_NAMES,
    TABLES_DAMAGED_NAME,
    failed_checksum,
)

SUMMARY_NAME: Final = "summary"
_STATE_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]*")
_PARTS: Final = ("log", "state", "tables")
_WATERMARK = struct.Struct(f">{SALT_BYTES}s{OWNER_BYTES}sQ")


def state_path(directory: Path, name: str) -> Path:
    assert _STATE_NAME.fullmatch(name), name
    return directory / "state" / name


def pack_watermark(log: CommitLog, segment: int) -> bytes:
    """Return the watermark for tables that contain all writes from the log segments before `segment`."""
    return _WATERMARK.pack(log.salt, log.owner, segment)


def _refuse_part_of_another(path: Path) -> None:
    """Raise ConfigurationError if a new node would use the `log`, `state` or `tables` directory of another node."""
    # These functions return False where the methods of Path raise PermissionError.
    whole = Path(os.path.realpath(path))
    is_part = whole.name in _PARTS and all(Path(whole.parent / name).is_dir() for name in _PARTS)
    if is_part and not Path(whole / "state").is_dir():
        raise ConfigurationError(f"{path} is a part of the data directory {whole.parent}: name that as `dir`")


class Recovery:
    """The log and the tables of a starting node. Read all of `replay` first, then call `open_log`."""

    def __init__(self, directory: DataDirectory, tables: Tables, log: LogRecovery) -> None:
        self._directory = directory
        self.tables = tables
        self.log = log

    @property
    def damages(self) -> list[str]:
        """Durable data that is missing and was not reported by an earlier start, one sentence each.

        The list is complete only after `replay`.
        """
        known = self._directory.small_files.get(DAMAGE_KNOWN_NAME, b"").decode().splitlines()
        return self._directory.losses + [str(damage) for damage in self.log.damages if str(damage) not in known]

    def replay(self) -> Iterator[tuple[int, bytes, int]]:
        """Yield (kind, body, position of its end) of every record that the tables may lack."""
        return self.log.records()

    @contextmanager
    def reading_tables(self) -> Iterator[Tables]:
        """Yield the tables for reading at startup, and record any damage that is found.

        After a DamageError, close this recovery and call `recover` again, which rebuilds the tables.
        """
        try:
            self.tables.read_newest()
            yield self.tables
        except DamageError as error:
            self._directory.note_failed_read(error)
            raise

    def close(self) -> None:
        """Close the tables, if the node does not start."""
        self.tables.close()

    def open_log(self) -> CommitLog:
        """Truncate the torn tail of the log, and begin a new segment. If there is damage, delete `complete`."""
        directory = self._directory
        if self.damages:
            directory.forget(COMPLETE_NAME)
            # Damage to the durable mark need not be remembered, because the log writes a new mark now.
            lasting = [str(damage) for damage in self.log.damages if damage.end_position is not None]
            directory.keep(DAMAGE_KNOWN_NAME, "\n".join(lasting).encode())
            directory.forget(LOSSES_NAME)
        log = CommitLog(self.log)
        if LOG_BEGUN_NAME not in directory.small_files:
            directory.keep(LOG_BEGUN_NAME, log.salt.hex().encode())
        return log


class DataDirectory:
    """A locked data directory. One process owns it for its whole lifetime."""

    def __init__(self, path: Path) -> None:
        """Create the directory if necessary, lock it, and read its small files.

        A directory of a newer format is refused before anything is changed.
        """
        self.path = path
        refuse_newer_format(path)
        _refuse_part_of_another(path)
        make_directory(path)
        self._lock = DirectoryLock(path)
        for name in ("state", "log"):
            make_directory(path / name)
        self.small_files: dict[str, bytes] = {}
        self.repairs: list[str] = []
        """What was damaged without any loss, one sentence each."""
        damaged_names = []
        with trying_to(f"list {path / 'state'}"):
            names = sorted(entry.name for entry in (path / "state").iterdir())
        for name in filter(_STATE_NAME.fullmatch, names):
            try:
                self.small_files[name] = read_checked(state_path(path, name)) or b""
            except DamageError:
                damaged_names.append(name)
            except ConfigurationError:
                self.close()
                raise
        for name in [name for name in damaged_names if not self._repair(name)]:
            self._lose(failed_checksum(name))
            if name == TABLES_DAMAGED_NAME:
                self.small_files[name] = b""
        self.is_copied = was_copied(path, self.small_files)
        """Whether the directory was copied or restored since the last start."""

    def _repair(self, name: str) -> bool:
        """Repair a damaged small file, or do without it. Returns False if neither is possible."""
        if (content := correct_flipped_bit(state_path(self.path, name))) is not None:
            self.small_files[name], outcome = content, "one bit was flipped, and is corrected"
        elif name in MARKER_NAMES:
            self.keep(name, b"1")
            outcome = "it is written again"
        elif name in DISPENSABLE_NAMES:
            self.forget(name)
            outcome = "the node does without it"
        else:
            return False
        self.repairs.append(f"{failed_checksum(name)}: {outcome}. Check the disk and the memory of this machine")
        return True

    @property
    def losses(self) -> list[str]:
        """What is missing outside of the log, one sentence each."""
        return self.small_files.get(LOSSES_NAME, b"").decode(errors="replace").splitlines()

    def recover(self, *, owner: bytes, options: TablesOptions | None = None) -> Recovery:
        """Open the tables and the log of the node with the ID `owner` (20 bytes). Damaged tables are rebuilt."""
        log_recovery = LogRecovery(self.path / "log", owner=owner)
        mark = log_recovery.mark
        if log_recovery.is_new and LOG_BEGUN_NAME in self.small_files:
            self._lose("the log is missing")
        tables = self._open_tables(options)
        problem = self._watermark_problem(tables, mark)
        if problem is not None:
            self._lose(problem)
            self.forget(COMPLETE_NAME)
            content = _WATERMARK.pack(mark.salt, mark.owner, mark.first_segment)
            while not tables.write_watermark(content):
                tables.write_out()
            tables.write_out()
        return Recovery(self, tables, log_recovery)

    def find_owner(self) -> bytes:
        """Return the id of the node that has written the log here, or nothing if there is no log."""
        try:
            marks = read_marks(self.path / "log")
        except DamageError:
            return b""
        return marks[0].owner if marks else b""

    def remember_place(self) -> None:
        """Save a new identity: this directory now counts as the original, and all earlier copies as copies."""
        self.small_files.update(save_identity(self.path, self.small_files))

    def keep(self, name: str, content: bytes) -> None:
        """Write a small file durably."""
        self.small_files[name] = content
        write_atomic(state_path(self.path, name), content)

    def forget(self, name: str) -> None:
        """Delete a small file durably."""
        self.small_files.pop(name, None)
        path = state_path(self.path, name)
        with trying_to(f"delete {path}"):
            path.unlink(missing_ok=True)
        sync_directory(path.parent)

    def keep_summary(self, content: bytes) -> None:
        """It is no small file, because earlier releases take a damaged one of these for lost data."""
        write_atomic(self.path / SUMMARY_NAME, content)

    def take_summary(self) -> bytes | None:
        """Read and delete the summary. Returns None if it is missing or unreadable."""
        path, content = self.path / SUMMARY_NAME, None
        with suppress(ConfigurationError, DamageError, StorageError, OSError):
            content = read_checked(path)
        with suppress(OSError):
            path.unlink(missing_ok=True)
        return content

    def set_aside_data(self, *also: str) -> None:
        """Rename the log and the tables, so that the node starts empty.

        Also deletes the small files that describe them, and the small files named in `also`.
        """
        # `complete` must be deleted first: once `log-begun` is gone, a missing log does not count as damage.
        for name in (COMPLETE_NAME, DAMAGE_KNOWN_NAME, LOSSES_NAME, TABLES_DAMAGED_NAME, LOG_BEGUN_NAME, *also):
            self.forget(name)
        for name in ("log", "tables"):
            path = self.path / name
            aside = path.with_name(f"{name}.set-aside")
            # If this was interrupted by a crash, keep what was already renamed.
            if path.exists() and any(path.iterdir()):
                shutil.rmtree(aside, ignore_errors=True)
                _rename(path, aside)
        make_directory(self.path / "log")

    def close(self) -> None:
        self._lock.close()

    def _lose(self, sentence: str) -> None:
        """Record a loss of data durably, in `state/losses`."""
        sentence = " ".join(sentence.splitlines())
        if sentence not in self.losses:
            self.keep(LOSSES_NAME, "\n".join([*self.losses, sentence]).encode(errors="replace"))

    def _open_tables(self, options: TablesOptions | None) -> Tables:
        if TABLES_DAMAGED_NAME not in self.small_files:
            try:
                return Tables(self.path / "tables", options)
            except DamageError as error:
                self.keep(TABLES_DAMAGED_NAME, str(error).encode())
        self._rebuild_tables(options)
        return Tables(self.path / "tables", options)

    def note_failed_read(self, error: StorageError) -> None:
        """Make the next start rebuild the tables, if a read has found damage in them."""
        if isinstance(error, DamageError):
            self.keep(TABLES_DAMAGED_NAME, str(error).encode())

    def _rebuild_tables(self, options: TablesOptions | None) -> None:
        """Copy what can be read of damaged tables into new ones."""
        path, fresh = self.path / "tables", self.path / "tables.new"
        reason = self.small_files[TABLES_DAMAGED_NAME].decode(errors="replace")
        self._lose(f"RocksDB is damaged: {reason}")
        self.forget(COMPLETE_NAME)
        # If there are no old tables, a rebuild was interrupted between the two renames at its end.
        if path.exists():
            shutil.rmtree(fresh, ignore_errors=True)
            aside = _name_aside(path)
            left = f"the old RocksDB files are kept in {aside.name} until you delete them"
            try:
                source = Tables(path, options)
            except DamageError:
                self._lose(f"no rows were saved, because RocksDB cannot be opened; {left}")
            else:
                target = Tables(fresh, options)
                saved = salvage(source, target)
                source.close()
                target.close()
                self._lose(f"{saved.describe()}; {left}")
            _rename(path, aside)
        if fresh.exists():
            _rename(fresh, path)
        self.forget(TABLES_DAMAGED_NAME)

    def _watermark_problem(self, tables: Tables, mark: Mark) -> str | None:
        """Describe the gap or mismatch between the tables and the log, or return None if they fit together."""
        first_segment = mark.first_segment
        try:
            content = tables.watermark()
        except DamageError as error:
            return str(error)
        if content is None:
            return f"RocksDB lacks what the log had before segment {first_segment}" if first_segment else None
        salt, owner, segment = _WATERMARK.unpack(content)
        if owner != mark.owner:
            raise ConfigurationError(
                f"{self.path} holds the RocksDB files of node {owner.hex()}, this is node {mark.owner.hex()}"
            )
        if salt != mark.salt:
            return "the commit log does not belong to these RocksDB files"
        if segment < first_segment:
            return f"the data in RocksDB ends at segment {segment} of the log, which begins at {first_segment}"
        return None


def set_aside_bytes(directory: Path) -> int:
    """Return the disk space of the logs and tables that were set aside. An operator may be deleting them meanwhile."""
    total = 0
    for pattern in ("log.set-aside/*", "tables.set-aside/*", "tables.damaged-*/*"):
        with suppress(OSError):
            total += sum(path.lstat().st_size for path in directory.glob(pattern) if not path.parent.is_symlink())
    return total


def _name_aside(path: Path) -> Path:
    """Return an unused name under which to keep damaged tables."""
    number = 1
    while (aside := path.with_name(f"{path.name}.damaged-{number}")).exists():
        number += 1
    return aside


def _rename(path: Path, target: Path) -> None:
    with trying_to(f"rename {path}"):
        path.rename(target)
    sync_directory(path.parent)
