"""The bytes of a ring in a message or a file. Pure."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import chain

import msgspec

from respkv import formats
from respkv.databases import SHARDS_DEFAULT
from respkv.ids import NodeId

NOBODY = 0xFFFF
"""Fills up the rows of small replica sets."""
OPTIONAL_DEFAULTS = (formats.BASE, 0, 0, (), (), SHARDS_DEFAULT)
"""The defaults of the last fields of `PackedRing`. They are left out, so that earlier releases can read the ring."""


class PackedMember(msgspec.Struct, frozen=True, array_like=True):
    """A `ring.Member` without its region."""

    node: NodeId
    zone: str = ""
    weight: int = 1
    disk: str = ""
    since: int = 0


class PackedRing(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A ring in a message or a file. Replica sets are packed into two bytes for each node.

    Release 0.1.0 refuses a ring with more fields than `is_due`, and so the link or the directory that it comes from.
    """

    epoch: int
    cluster: bytes
    members: tuple[PackedMember, ...]
    size: int
    sets: bytes
    stage: int
    moves_count: int
    moves: bytes
    is_due: bool
    format: int = formats.BASE
    mark: int = 0
    """Only in a file: the newer format that the next ring may have."""
    single_leader_count: int = 0
    linearizable: tuple[int, ...] = ()
    regions: tuple[str, ...] = ()
    """The region of each member, unless all are in the default one."""
    db0_shards: int = SHARDS_DEFAULT


_decoder = msgspec.msgpack.Decoder(PackedRing)


def decode_packed(data: bytes) -> PackedRing:
    """Raises msgspec.DecodeError."""
    try:
        return _decoder.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from None


def pack_rows(rows: Sequence[Sequence[int]]) -> bytes:
    lengths = set(map(len, rows))
    width = max(lengths, default=0)
    if len(lengths) > 1:
        rows = [(*row, *(NOBODY,) * (width - len(row))) for row in rows]
    return struct.pack(f"<{len(rows) * width}H", *chain.from_iterable(rows))


def unpack_rows(data: bytes, *, count: int) -> tuple[tuple[int, ...], ...]:
    if len(data) % (2 * count) if count else data:
        raise msgspec.ValidationError("ring with replica sets of different lengths")
    if not data:
        return ((),) * count
    rows = tuple(struct.iter_unpack(f"<{len(data) // 2 // count}H", data))
    if b"\xff\xff" not in data:
        return rows
    return tuple(tuple(number for number in row if number != NOBODY) for row in rows)
