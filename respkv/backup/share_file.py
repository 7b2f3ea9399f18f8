"""Builds a share: the file with the rows that one node had at one point in time."""

from __future__ import annotations

import tempfile
from pathlib import Path

from respkv.backup.replay import Log, Place
from respkv.backup.shares import write_share_at
from respkv.storage.disk.tables import Tables, TablesOptions

_OPTIONS = TablesOptions(block_cache_bytes=4 << 20)


def build_share(path: Path, place: Place, *, log: Log, tables: Path) -> None:
    """Write a share from the tables in some folder and the log since then. Raises StorageError or OSError."""
    base = Tables(tables, _OPTIONS, is_read_only=True)
    try:
        with tempfile.TemporaryFile(dir=path.parent) as scratch, path.open("wb") as file:
            write_share_at(file, place, log=log, base=base, scratch=scratch)
    finally:
        base.close()
