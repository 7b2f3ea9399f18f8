"""Decide whether a data directory is a copy, from what its file system says about two of its files. Pure.

Rule 1: equal inode numbers prove nothing, because ext4 and others give the number of a deleted file to the next one.
But a program that copies a file cannot preserve its birth time, its generation or its ctime.
Rule 2: the device number is left out, because it may change with each boot. The ctime counts only if there is nothing
better, because `chown` and `chmod` change it.
Rule 3: a field is compared only if both identities have it, because another kernel may report other fields.
"""

from __future__ import annotations

import msgspec


class DirectoryIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """What tells a directory from its copies. None: the file system does not report it, or it was not saved."""

    lock_inode: int
    """Releases up to 0.5.0 save only this."""
    lock_mtime_ns: int | None = None
    """The first start after an upgrade from those releases changes it, so all older copies have another one."""
    lock_ctime_ns: int | None = None
    inode: int | None = None
    """This and the following fields describe the file `state/identity`. Each start replaces that file, so that an older
    copy is noticed even if it is written over the existing files."""
    birth_ns: int | None = None
    generation: int | None = None


def is_copy(*, saved: DirectoryIdentity, present: DirectoryIdentity) -> bool:
    """Return whether the present directory is another one than the directory that saved its identity."""
    unique = _known((saved.birth_ns, present.birth_ns), (saved.generation, present.generation))
    others = _known(
        (saved.lock_inode, present.lock_inode),
        (saved.lock_mtime_ns, present.lock_mtime_ns),
        (saved.inode, present.inode),
    )
    compared = others + (unique or _known((saved.lock_ctime_ns, present.lock_ctime_ns)))
    return any(before != now for before, now in compared)


def _known(*pairs: tuple[int | None, int | None]) -> list[tuple[int | None, int | None]]:
    return [pair for pair in pairs if None not in pair]
