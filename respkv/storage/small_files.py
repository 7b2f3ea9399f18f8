"""The names of the small files that describe a node's data. They are in `state/` in the data directory. Pure."""

from __future__ import annotations

from typing import Final

FORMAT_NAME: Final = "format"
"""The format of the directory, as a decimal number. Directories of release 0.1.0 lack it."""
COMPLETE_NAME: Final = "complete"
"""Exists if this node has all data that it acknowledged. The content does not matter."""
LOG_BEGUN_NAME: Final = "log-begun"
"""Exists once a commit log was created. Without this file, a missing log does not count as damage."""
TABLES_DAMAGED_NAME: Final = "tables-damaged"
"""Exists if the next start has to rebuild the tables. The content is the error that revealed the damage."""
DAMAGE_KNOWN_NAME: Final = "damage-known"
"""Damage in log segments that still exist, one line each. An earlier start reported it and deleted `complete`."""
INODE_NAME: Final = "inode"
"""The inode number of the directory's lock file. Releases up to 0.5.0 use it to detect most copies."""
IDENTITY_NAME: Final = "identity"
"""A `DirectoryIdentity` as JSON, which distinguishes the directory from its copies."""
COPIED_NAME: Final = "copied"
"""If not empty, the directory is a copy, and may lack writes that the original has acknowledged since."""
COPY: Final = b"1"
OUTDATED_COPY: Final = b"outdated"
"""The content of `copied` once another member has confirmed that the original kept running after the copy."""
LOSSES_NAME: Final = "losses"
"""Damage that a start found outside of the log, one line each. The first start that continues despite the damage
deletes the file."""
MARKER_NAMES: Final = frozenset({COMPLETE_NAME, LOG_BEGUN_NAME})
"""Only their existence matters, so damage to their content is harmless."""
DISPENSABLE_NAMES: Final = frozenset(
    {FORMAT_NAME, INODE_NAME, "addresses", "last-start", "node-id"}
    | {"cleanup-size", "dead-keys", "moved-partitions", "rebuilt-partitions", "scripts"}
    | {"crashes", "damages", "snapshot"}
)
"""A node that lacks one of these still has all its data and votes. It finds the content elsewhere (first line), repeats
some work (second line), or reports less (third line). Damage to any other file counts as lost data."""


def failed_checksum(name: str) -> str:
    """Return the line in `losses` about a damaged small file."""
    return f"state/{name} fails its checksum"


def encode_format(number: int) -> bytes:
    return b"%d" % number


def decode_format(content: bytes | None) -> int | None:
    """Return the number in the file `format`, or None if there is none. A later release may add words after it."""
    words = (content or b"").split()
    return int(words[0]) if words and words[0].isdigit() and len(words[0]) < 10 else None
