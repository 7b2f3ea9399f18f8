"""Decides whether a data directory is a copy, from the file system's metadata of two of its files. Pure.

A directory that was copied or restored may lack writes that the original has acknowledged since. So each start saves
the metadata of `lock` and `state/identity`, and the next start compares it (see `disk.identity_file`).

Rule 1: Equal inode numbers prove nothing, because ext4 and others reuse the number of a deleted file. But a program
that copies a file cannot preserve its birth time, its generation or its ctime.
Rule 2: The device number is ignored, because it may change with each boot. The ctime is compared only if there is no
birth time and no generation, because `chown` and `chmod` change it.
Rule 3: A field is compared only if both identities have it, because another kernel may report other fields.
"""

from __future__ import annotations

import msgspec


class DirectoryIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """Metadata that distinguishes a directory from its copies. A field is None if it was not reported or not saved."""

    lock_inode: int
    """Releases up to 0.5.0 save only this."""
    lock_mtime_ns: int | None = None
    """The first start after an upgrade from 0.5.0 or earlier touches the lock, so older copies have another mtime."""
    lock_ctime_ns: int | None = None
    inode: int | None = None
    """This and the following fields describe the file `state/identity`. Each start replaces that file, so that an older
    copy is noticed even if it is written over the existing files."""
    birth_ns: int | None = None
    generation: int | None = None


def is_copy(*, saved: DirectoryIdentity, present: DirectoryIdentity) -> bool:
    """Return whether the present directory differs from the one that saved the identity."""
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
