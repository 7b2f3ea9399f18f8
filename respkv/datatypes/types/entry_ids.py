"""IDs of the entries of a stream: milliseconds and a sequence number, 8 bytes each. Pure.

During a network partition, two leaders can add entries at the same time. Their IDs must differ, or one entry would
replace the other. So each replica of a key has its own range of sequence numbers: the first replica uses those below a
million, the second the next million, and so on. Usually the first replica leads, and users see IDs like
1700000000000-0.

With several regions, each region has its own block of such ranges, derived from its name. The region's index would not
work: it changes with the ring, and two regions that cannot reach each other may use different rings.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from typing import Final

_ID: Final = struct.Struct(">QQ")
ID_BYTES: Final = _ID.size
NO_ID: Final = bytes(ID_BYTES)
"""0-0, which no entry has."""
FIRST_ID: Final = _ID.pack(0, 1)
LAST_ID: Final = b"\xff" * ID_BYTES
PART_MAX: Final = 2**64 - 1
SEQUENCES: Final = 1_000_000
"""The size of a range: how many consecutive sequence numbers belong to one replica."""
REPLICAS_MAX: Final = 16
"""The ranges are assigned round-robin to this many replicas."""
BLOCKS: Final = 1000
"""With several regions, the ranges cycle through this many blocks of `REPLICAS_MAX` each. Block 0 is not used."""

pack_id: Final = _ID.pack


def unpack_id(entry_id: bytes) -> tuple[int, int]:
    milliseconds, sequence = _ID.unpack(entry_id)
    return milliseconds, sequence


def format_id(entry_id: bytes) -> bytes:
    return b"%d-%d" % _ID.unpack(entry_id)


def id_after(entry_id: bytes) -> bytes:
    """Return the next ID. There is none after `LAST_ID`."""
    return (int.from_bytes(entry_id, "big") + 1).to_bytes(ID_BYTES, "big")


def id_before(entry_id: bytes) -> bytes:
    """Return the previous ID. There is none before `NO_ID`."""
    return (int.from_bytes(entry_id, "big") - 1).to_bytes(ID_BYTES, "big")


def first_range(region: str, regions: Iterable[str]) -> int:
    """Return the first range in a region's block. If two names hash to one block, the later takes the next free one."""
    blocks: dict[str, int] = {}
    for name in sorted({region, *regions}):
        block = zlib.crc32(name.encode()) % (BLOCKS - 1) + 1
        while block in blocks.values() and len(blocks) < BLOCKS - 1:
            block = block % (BLOCKS - 1) + 1
        blocks[name] = block
    return blocks[region] * REPLICAS_MAX


def new_id(last_id: bytes, milliseconds: int, *, replica: int) -> bytes | None:
    """Return this replica's first ID above `last_id` with these milliseconds, or None if there is none.

    `replica` is the index of this node among the replicas of the key, plus the `first_range` of its region.
    """
    last_milliseconds, last_sequence = _ID.unpack(last_id)
    if not last_milliseconds <= milliseconds <= PART_MAX:
        return None
    sequence = last_sequence + 1 if milliseconds == last_milliseconds else 0
    foreign_ranges = (replica - sequence // SEQUENCES) % (
        REPLICAS_MAX if replica < REPLICAS_MAX else REPLICAS_MAX * BLOCKS
    )
    if foreign_ranges:
        sequence = (sequence // SEQUENCES + foreign_ranges) * SEQUENCES
    return _ID.pack(milliseconds, sequence) if sequence <= PART_MAX else None
