"""Adds bases, which are snapshots of the tables, to the chain of a running node.

A restore replays a node's log onto a base, so a recent base keeps restores short. This file decides when a new base is
due, uploads the chunks that the archive lacks, and lists the base in the chain's index.

Rule 1: A base can restore only moments after it was complete. So it carries the clocks of a note that was logged later.
Rule 2: A base has its own copy of the log up to that note. An idle node keeps a segment for days, and a restore would
otherwise need all pieces of that time.
Rule 3: A listing may still show a chunk that was deleted. So a listed chunk is reused only if the index names it, too,
or this process has stored it.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from respkv.backup.archive import layout
from respkv.backup.archive.layout import BASE, OBJECT_BYTES, Base, ChainIndex, name_chunk
from respkv.backup.archive.local_log import LocalLog
from respkv.backup.archive.shipping import StateNoted, Uploader
from respkv.errors import DamageError
from respkv.storage.disk.holds import ARCHIVE_BASE_HOLD, hold_path, make_base
from respkv.storage.disk.mark import read_marks

AGE_MIN_S: Final = 600
AGE_MAX_S: Final = 6 * 3600
"""The longest time between two bases. It bounds the work of a restore, which reads all pieces since a base."""
BASES_IN_RETENTION_MIN: Final = 4
"""Old data is deleted one base at a time, so the retention period has to contain several bases."""
LOG_BYTES_MIN: Final = 64 << 20


def is_base_due(index: ChainIndex, *, position: int, wall_ms: int) -> bool:
    """Return whether to add a base: the last one is old, or the log since then has grown as large as that base."""
    if not index.bases:
        return True
    last = index.bases[-1]
    age_s = abs(wall_ms - last.clocks.wall_ms) / 1000
    if age_s >= min(AGE_MAX_S, index.retention_s / BASES_IN_RETENTION_MIN):
        return True
    return age_s >= AGE_MIN_S and position - last.position >= max(last.size_bytes, LOG_BYTES_MIN)


def add_base(uploader: Uploader, *, wait_for_state: Callable[[int], StateNoted]) -> None:
    """Store the chunks that the chain lacks, and add the base to the index. Raises what the uploader raises.

    `wait_for_state` makes the node log a state note after a log position, and returns once that note is uploaded.
    """
    hold = hold_path(uploader.directory, ARCHIVE_BASE_HOLD)
    chunks = _Chunks(uploader)
    shutil.rmtree(hold, ignore_errors=True)
    try:
        make_base(uploader.directory, hold)
        log = LocalLog(uploader.directory, hold)
        noted = wait_for_state(log.appended_position())
        end = uploader.progress.position
        head = chunks.store(map(layout.pack, log.pieces(read_marks(hold / "log")[0].start_position, end)))
        shutil.rmtree(hold / "log", ignore_errors=True)
        files = {}
        for path in sorted((hold / "tables").iterdir()):
            with path.open("rb") as file:
                files[path.name] = chunks.store(iter(partial(file.read, OBJECT_BYTES), b""))
            path.unlink()
    finally:
        shutil.rmtree(hold, ignore_errors=True)
    base = Base(noted.clocks, end, files, head, chunks.size_bytes)
    kept = [each for each in uploader.index.bases if not uploader.was_index_missing or not chunks.is_lost(each)]
    uploader.change_index(lambda index: replace(index, bases=[*kept, base]))
    uploader.unnamed_chunks.clear()
    uploader.trust_bases()


class _Chunks:
    """Stores each distinct chunk once, so that table files which have not changed are not uploaded again."""

    def __init__(self, uploader: Uploader) -> None:
        self._storage = uploader.storage
        self._folder = f"{uploader.chain}/{BASE}"
        self._unnamed = uploader.unnamed_chunks
        known = self._unnamed.union(*map(Base.chunks, uploader.index.bases))
        self._stored = {listed.name for listed in self._storage.names(self._folder) if listed.name in known}
        self.size_bytes = 0

    def store(self, contents: Iterable[bytes]) -> list[str]:
        names = []
        for content in contents:
            names.append(name := name_chunk(content))
            self.size_bytes += len(content)
            if name not in self._stored:
                self._storage.put(f"{self._folder}/{name}", content)
                self._stored.add(name)
                self._unnamed.add(name)
        return names

    def is_lost(self, base: Base) -> bool:
        """Return whether the storage has lost a base. Of the chunks that are not listed, only the first is read."""
        try:
            for name in sorted(base.chunks() - self._stored)[:1]:
                self._storage.get(f"{self._folder}/{name}")
        except DamageError:
            return True
        return False
