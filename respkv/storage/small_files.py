"""The names of the small files about a node's data. They are in the folder `state` of its directory. Pure."""

from __future__ import annotations

from typing import Final

FORMAT_NAME: Final = "format"
"""The format of the directory, as a decimal number. Directories of release 0.1.0 lack it."""
COMPLETE_NAME: Final = "complete"
"""This node has all data that it acknowledged. Only the existence of the file matters."""
LOG_BEGUN_NAME: Final = "log-begun"
"""There must be a log. Without this file a missing log is no damage."""
TABLES_DAMAGED_NAME: Final = "tables-damaged"
"""The next start has to rebuild the tables. The content is the error that a running node met."""
DAMAGE_KNOWN_NAME: Final = "damage-known"
"""Damage in log segments that still exist, one line each. An earlier start reported it and deleted `complete`."""
INODE_NAME: Final = "inode"
"""The inode number of the directory's lock, by which releases up to 0.5.0 notice most copies."""
IDENTITY_NAME: Final = "identity"
"""What tells the directory from its copies: a `DirectoryIdentity` as JSON."""
COPIED_NAME: Final = "copied"
"""Unless it is empty: the directory is a copy, and may lack what the original has acknowledged since."""
COPY: Final = b"1"
OUTDATED_COPY: Final = b"outdated"
"""In `copied`: another member has confirmed that the original went on after the copy was made."""
LOSSES_NAME: Final = "losses"
"""Damage that a start found outside of the log, one line each. The first start that goes on in spite of it deletes the
file."""


def encode_format(number: int) -> bytes:
    return b"%d" % number


def decode_format(content: bytes | None) -> int | None:
    """Return the number in the file `format`, or None if there is none. A later release may add words after it."""
    words = (content or b"").split()
    return int(words[0]) if words and words[0].isdigit() and len(words[0]) < 10 else None
