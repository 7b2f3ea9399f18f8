"""Finds the memory limit that a container or a systemd unit sets for this process, with cgroups v1 or v2."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

_FILES: Final = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}
"""By the type of the file system. Above `memory.high`, the kernel throttles a process until it is useless."""


def memory_limit_bytes(proc: Path = Path("/proc/self")) -> int:
    """Return the lowest limit of this process's cgroup and its ancestors, or 0 if none can be read.

    A cgroup of v1 without a limit reports a number near 2**63.
    """
    limits = []
    with suppress(OSError, ValueError, IndexError):
        for path in _limit_files(proc):
            with suppress(OSError, ValueError):
                limits.append(int(path.read_text()))
    return min(limits, default=0)


def _limit_files(proc: Path) -> Iterator[Path]:
    groups = {}
    for line in (proc / "cgroup").read_text().splitlines():
        _, controllers, group = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = PurePosixPath(group)
    for line in (proc / "mountinfo").read_text(errors="surrogateescape").splitlines():
        place, _, source = line.partition(" - ")
        kind, *_, options = source.split()
        if kind in groups and (kind == "cgroup2" or "memory" in options.split(",")):
            root, mount_point = map(_unescaped, place.split()[3:5])
            # A container may see only its own part of the hierarchy.
            inside = groups[kind].relative_to(root) if groups[kind].is_relative_to(root) else PurePosixPath()
            for folder in (inside, *inside.parents):
                yield from (Path(mount_point, folder, name) for name in _FILES[kind])


def _unescaped(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
