"""What a process or a folder uses, as Linux reports it."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import NamedTuple

_ENDED = (FileNotFoundError, ProcessLookupError, PermissionError)
"""What reading /proc raises once a process or a thread has ended. The files of a zombie belong to root."""


class ProcessUse(NamedTuple):
    """The figures of one process, without its children."""

    allocated_bytes: int = 0
    """Resident or swapped memory, without the pages of mapped files.

    The kernel evicts and reloads tens of MB of program code at any time, which would hide a leak or feign one.
    """
    peak_bytes: int = 0
    """The most resident memory since the start of the process, also between two samples."""
    open_files: int = 0
    threads: int = 0
    processor_s: float = 0.0


class FolderUse(NamedTuple):
    """The figures of a folder, with its subfolders."""

    files: int
    size_bytes: int


def process_use(pid: int) -> ProcessUse:
    """Measure one process. All figures are 0 if it has ended."""
    folder = Path(f"/proc/{pid}")
    try:
        status = {name: rest for name, *rest in map(str.split, (folder / "status").read_text().splitlines())}
        stat = (folder / "stat").read_text().rpartition(")")[2].split()
        open_files = len(list((folder / "fd").iterdir()))
    except _ENDED:
        return ProcessUse()
    if "VmRSS:" not in status:
        return ProcessUse()
    return ProcessUse(
        allocated_bytes=sum(int(status[name][0]) for name in ("RssAnon:", "RssShmem:", "VmSwap:")) << 10,
        peak_bytes=int(status["VmHWM:"][0]) << 10,
        open_files=open_files,
        threads=int(status["Threads:"][0]),
        processor_s=(int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK"),
    )


def descendants(pid: int) -> list[int]:
    """Return the ids of the children of a process, and of their children. Zombies are included."""
    children: dict[int, list[int]] = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(*_ENDED):
            parent = int((folder / "stat").read_text().rpartition(")")[2].split()[1])
            children.setdefault(parent, []).append(int(folder.name))
    found, parents = [], [pid]
    while parents:
        direct = children.pop(parents.pop(), [])
        found += direct
        parents += direct
    return found


def folder_use(folder: Path) -> FolderUse:
    """Count the files and subfolders below a folder, and add up their sizes. Hard links to one file count once."""
    sizes: dict[int, int] = {}
    for parent, folders, files in os.walk(folder):
        for name in (*folders, *files):
            # A node may delete a file meanwhile.
            with contextlib.suppress(FileNotFoundError):
                stat = Path(parent, name).stat()
                sizes[stat.st_ino] = stat.st_size
    return FolderUse(len(sizes), sum(sizes.values()))
