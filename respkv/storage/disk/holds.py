"""Holds: hard links that keep the tables and the log of a running node for a backup or the archive.

    holds/NAME/tables   the files of RocksDB as they were when `make_base` ran
    holds/NAME/log      the segments of the log. The node adds each segment before it deletes it

Rule 1: The linked files are shared with the running node, so they are only read. Open the tables with `is_read_only`:
otherwise RocksDB could write a new table over a link.
Rule 2: RocksDB's manifest and the log's durable mark change in place, so they are copied instead of linked.
Rule 3: The hold's log directory is created before the tables are linked. So it gets every segment with writes that the
linked tables lack.

rocksdict's `Checkpoint` would do the same for the tables, but holds the GIL for up to a third of a second.
"""

from __future__ import annotations

import os
import shutil
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Final

from respkv.errors import StorageError
from respkv.storage.disk.files import trying_to
from respkv.storage.disk.mark import MARK_NAME
from respkv.storage.log_format import SEGMENT_SUFFIX

HOLDS_NAME: Final = "holds"
ARCHIVE_HOLD: Final = "archive"
"""The hold with the segments that are not uploaded to the archive yet. It has no tables."""
ARCHIVE_BASE_HOLD: Final = "archive-base"
ARCHIVE_MOUNT: Final = "archive-mount"
"""A file beside the holds that records which mount contains the archive directory."""
ARCHIVE_CLAIMS: Final = "archive-claims"
"""A file in the data directory, which says what this directory has written to archives. It is empty in a copy."""
TRIES_MAX: Final = 20
_LINKS: Final = (f"log/*{SEGMENT_SUFFIX}", "tables/*.sst")


def hold_path(directory: Path, name: str) -> Path:
    return directory / HOLDS_NAME / name


def make_base(directory: Path, hold: Path) -> None:
    """Link the log and the tables of a data directory into a hold. Raises StorageError."""
    with trying_to(f"link the files of {directory} into {hold}"):
        for folder in (hold.parent, hold, hold / "log"):
            folder.mkdir(mode=0o700, exist_ok=True)
        link_log(directory, hold)
        # The hold lacks segments that were deleted before its directory existed. The copied mark says that the log
        # begins after them.
        shutil.copyfile(directory / "log" / MARK_NAME, hold / "log" / MARK_NAME)
        link_log(directory, hold)
        shutil.rmtree(hold / "tables", ignore_errors=True)
        (hold / "tables").mkdir(mode=0o700)
        for _ in range(TRIES_MAX):
            with suppress(FileNotFoundError):
                if _link_tables(directory / "tables", hold / "tables"):
                    return
    raise StorageError(f"the RocksDB files in {directory} have changed in each of {TRIES_MAX} tries to link them")


def link_log(directory: Path, hold: Path) -> None:
    """Link the node's current log segments into a hold. Raises OSError."""
    _link((directory / "log").glob(f"*{SEGMENT_SUFFIX}"), hold / "log")


def keep_in_holds(directory: Path, segments: list[Path]) -> None:
    """Link segments that are about to be deleted into all holds. If that fails, a hold's reader sees the gap."""
    with suppress(OSError):
        for folder in list((directory / HOLDS_NAME).glob("*/log")):
            with suppress(OSError):
                _link(segments, folder)


def held_bytes(holds: Iterable[Path]) -> int:
    """Return the size of the files that only these holds keep.

    What cannot be read is left out, because another process may be deleting the files and folders of a hold.
    """
    paths: list[Path] = []
    for hold, pattern in product(holds, _LINKS):
        with suppress(OSError):
            paths += hold.glob(pattern)
    links: Counter[tuple[int, int, int]] = Counter()
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            links[status.st_ino, status.st_nlink, status.st_size] += 1
    return sum(size for (_, links_count, size), count in links.items() if count >= links_count)


def _link_tables(source: Path, target: Path) -> bool:
    """Link the tables and copy the manifest. Returns False if the manifest has changed meanwhile.

    RocksDB adds an entry to the manifest before it deletes a table. So if the manifest is unchanged, none is missing.
    """
    current = (source / "CURRENT").read_bytes()
    manifest = source / current.decode().strip()
    content = manifest.read_bytes()
    _link(source.glob("*.sst"), target)
    if (source / "CURRENT").read_bytes() != current or manifest.stat().st_size != len(content):
        return False
    (target / manifest.name).write_bytes(content)
    (target / "CURRENT").write_bytes(current)
    return True


def _link(paths: Iterable[Path], folder: Path) -> None:
    for path in paths:
        with suppress(FileExistsError, FileNotFoundError):
            os.link(path, folder / path.name)
