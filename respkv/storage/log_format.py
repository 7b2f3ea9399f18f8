"""The binary format of the commit log (the write-ahead log): segment headers, records and the durable mark. Pure.

A segment is a header, followed by records without gaps:

    header  magic 8 | version u32 | segment u64 | first position u64 | salt 8 | owner 20 | checksum u64
    record  magic u16 | kind u8 | zero u8 | body length u32 | checksum u64 | body

Rule 1: A record is valid only in the place where it was written. Its checksum depends on the random salt of the log,
the segment, the offset and the kind. So neither old bytes from another place nor a client's value that imitates a
record can pass for one.
Rule 2: A position is the number of bytes in all records since the log began, without segment headers. So it can be
computed from the appended records alone.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from librt.strings import BytesWriter, write_u16_be, write_u32_be, write_u64_be
from xxhash import xxh3_64_intdigest

from respkv.errors import DamageError

SEGMENT_PREFIX: Final = "log-"
SEGMENT_SUFFIX: Final = ".seg"
SEGMENT_MAGIC: Final = b"respkvlg"
MARK_MAGIC: Final = b"respkvmk"
VERSION: Final = 1
SALT_BYTES: Final = 8
OWNER_BYTES: Final = 20
BODY_BYTES_MAX: Final = 2**32 - 1

# Kinds of records, and their bodies in msgpack.
LOG_WRITES: Final = 1  # [key, record, key, record, ...]
LOG_HINTS: Final = 2  # [owner, [key, record, ...]]: stored like writes, with a hint for the owner
LOG_HINTS_DROPPED: Final = 3  # [owner, [key, ...]]
LOG_CONFIRMED: Final = 4
"""The number of a checkpoint (u64): all writes before it have reached their replicas or became hints. A longer body is
a note (see `moments.notes`)."""
LOG_CHECKPOINT: Final = 6  # its number (u64)
LOG_KEYS_DROPPED: Final = 5  # [key, ...]: copies held for other nodes or discarded, and reaped tombstones
LOG_REAPED: Final = 7  # stamp (u64) above all tombstones that were deleted

RECORD_MAGIC: Final = 0xC95A
RECORD_MAGIC_BYTES: Final = RECORD_MAGIC.to_bytes(2, "big")

_RECORD: Final = struct.Struct(">HBBIQ")
_HEADER: Final = struct.Struct(f">8sIQQ{SALT_BYTES}s{OWNER_BYTES}s")
_MARK: Final = struct.Struct(f">8sIQQQQ{SALT_BYTES}s{OWNER_BYTES}s")
_CHECKSUM: Final = struct.Struct(">Q")

RECORD_OVERHEAD_BYTES: Final = _RECORD.size
"""How far a record advances the position, in addition to the length of its body."""
SEGMENT_HEADER_BYTES: Final = _HEADER.size + _CHECKSUM.size
MARK_BYTES: Final = _MARK.size + _CHECKSUM.size

_NUMBER_MAX: Final = 2**62
"""Positions and sequence numbers need room to grow."""
_SEGMENT_MAX: Final = 10**15
"""Segment numbers need room to grow within the 16 digits of their file names."""
_MASK: Final = 2**64 - 1
# Multiplying by this odd number spreads the offset over all bits of the seed. For short bodies, xxh3 is weak if the
# seed and the body differ in the same few bits.
_SPREAD: Final = 0x9E3779B97F4A7C15

parse_record_header: Final = _RECORD.unpack_from
"""(magic, kind, zero, body length, checksum) at an offset of a buffer."""


def segment_path(directory: Path, segment: int) -> Path:
    return directory / f"{SEGMENT_PREFIX}{segment:016d}{SEGMENT_SUFFIX}"


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The first bytes of a segment."""

    segment: int
    first_position: int
    salt: bytes
    owner: bytes

    def pack(self) -> bytes:
        return _pack(_HEADER, SEGMENT_MAGIC, [self.segment, self.first_position, self.salt, self.owner])

    @classmethod
    def unpack(cls, content: bytes) -> SegmentHeader:
        """Read a header. Raises DamageError if it is not valid."""
        return cls(*_unpack(_HEADER, SEGMENT_MAGIC, content, what="segment header"))


@dataclass(frozen=True, slots=True)
class Mark:
    """How far the log is durable. Written after each sync."""

    sequence: int
    first_segment: int
    """The oldest segment that is still needed. Older files are left over from a deletion."""
    start_position: int
    """Where that segment begins. All records from here to `position` must be readable."""
    position: int
    salt: bytes
    owner: bytes

    def pack(self) -> bytes:
        return _pack(
            _MARK,
            MARK_MAGIC,
            [self.sequence, self.first_segment, self.start_position, self.position, self.salt, self.owner],
        )

    @classmethod
    def unpack(cls, content: bytes) -> Mark:
        """Read a mark. Raises DamageError if it is not valid."""
        mark = cls(*_unpack(_MARK, MARK_MAGIC, content, what="durable mark"))
        if mark.first_segment > _SEGMENT_MAX:
            raise DamageError("durable mark has an impossible number")
        return mark


def _pack(layout: struct.Struct, magic: bytes, fields: list[int | bytes]) -> bytes:
    """Put the magic and the version before the fields, and a checksum behind them."""
    content = layout.pack(magic, VERSION, *fields)
    return content + _CHECKSUM.pack(xxh3_64_intdigest(content))


def _unpack(layout: struct.Struct, magic: bytes, content: bytes, *, what: str) -> list[Any]:
    size = layout.size + _CHECKSUM.size
    if len(content) < size:
        raise DamageError(f"{what} has {len(content)} of {size} bytes")
    (expected,) = _CHECKSUM.unpack_from(content, layout.size)
    if xxh3_64_intdigest(content[: layout.size]) != expected:
        raise DamageError(f"{what} fails its checksum")
    found_magic, version, *fields = layout.unpack_from(content)
    if found_magic != magic or version != VERSION:
        raise DamageError(f"{what} has magic {found_magic!r} and version {version}")
    if any(isinstance(field, int) and field > _NUMBER_MAX for field in fields):
        raise DamageError(f"{what} has an impossible number")
    return fields


def segment_seed(salt: bytes, segment: int) -> int:
    """The part of a record's checksum that depends on its segment.

    It does not depend on the segment's header, so the records stay readable if the header is damaged.
    """
    return xxh3_64_intdigest(salt, segment)


def record_checksum(body: bytes | memoryview, *, kind: int, seed: int, offset: int) -> int:
    return xxh3_64_intdigest(body, (seed + ((offset << 8) + kind) * _SPREAD) & _MASK)


def pack_record_header(body: bytes, *, kind: int, seed: int, offset: int) -> bytes:
    """Return the header of a record. In compiled code, a `BytesWriter` is faster than `_RECORD.pack`."""
    writer = BytesWriter()
    write_u16_be(writer, RECORD_MAGIC)
    writer.append(kind)
    writer.append(0)
    write_u32_be(writer, len(body))
    write_u64_be(writer, record_checksum(body, kind=kind, seed=seed, offset=offset))
    return writer.getvalue()
