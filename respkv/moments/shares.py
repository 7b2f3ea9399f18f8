"""The file with the share of one node: its rows at a moment.

    blocks   see `rows.pack_block`. Each has rows of one partition
    summary  `Summary` in msgpack
    trailer  the size of the summary (u64) | its checksum (u64) | magic 8

A share is kept only for one backup or restore. Its layout still has to stay compatible, because `respkv backup` may be
of another release than the node that it reads.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import groupby
from typing import BinaryIO, Final

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128

from respkv.errors import DamageError
from respkv.moments.notes import NodeState, check_state
from respkv.moments.replay import Place
from respkv.moments.rows import Block, Run, pack_block
from respkv.storage.freeze import from_tables

MAGIC: Final = b"respkvs1"
_TRAILER: Final = struct.Struct(">QQ8s")
TRAILER_BYTES: Final = _TRAILER.size
SHARE_BLOCK_BYTES: Final = 2 << 20
"""At this size most partitions fit into one block, so that many partitions can be requested at once."""


class Partition(msgspec.Struct, frozen=True, array_like=True):
    """The rows of a partition in a share."""

    digest: bytes
    """A hash of the rows. It does not depend on how they are divided into blocks."""
    blocks: list[tuple[int, int]]
    """The offset and the size of each block."""


class Summary(msgspec.Struct, frozen=True):
    """The table of contents of a share, with the node's state and wall time at the moment."""

    state: NodeState
    wall_ms: int
    partitions: dict[int, Partition]
    """Only the partitions that have rows."""


def write_share(file: BinaryIO, place: Place, rows: Run) -> None:
    partitions = {
        partition: _write_partition(file, (block for _, block in blocks))
        for partition, blocks in groupby(_by_partition(rows), key=lambda each: each[0])
    }
    summary = msgspec.msgpack.encode(Summary(place.state, place.wall_ms, partitions))
    file.write(summary + _TRAILER.pack(len(summary), xxh3_64_intdigest(summary), MAGIC))


def _by_partition(rows: Run) -> Iterator[tuple[int, Block]]:
    for names, records in rows:
        start = 0
        while start < len(names):
            number = int.from_bytes(names[start][:2])
            end = bisect_left(names, (number + 1).to_bytes(2), start)
            yield from_tables(number)[0], (names[start:end], records[start:end])
            start = end


def _write_partition(file: BinaryIO, blocks: Iterator[Block]) -> Partition:
    of_names, of_records = xxh3_128(), xxh3_128()
    ranges: list[tuple[int, int]] = []
    waiting: Block = [], []
    size = 0
    for names, records in blocks:
        for digest, parts, kept in ((of_names, names, waiting[0]), (of_records, records, waiting[1])):
            joined = b"".join(parts)
            digest.update(joined)
            kept.extend(parts)
            size += len(joined)
        if size >= SHARE_BLOCK_BYTES:
            ranges.append((file.tell(), file.write(pack_block(waiting))))
            waiting, size = ([], []), 0
    if waiting[0]:
        ranges.append((file.tell(), file.write(pack_block(waiting))))
    return Partition(of_names.digest() + of_records.digest(), ranges)


def summary_bytes(trailer: bytes) -> int:
    """Return the size of the summary, given the end of a share. Raises DamageError."""
    if len(trailer) != TRAILER_BYTES or not trailer.endswith(MAGIC):
        raise DamageError("its share has a form that this release does not read")
    size: int = _TRAILER.unpack(trailer)[0]
    return size


def read_summary(data: bytes, *, trailer: bytes) -> Summary:
    """Raises DamageError."""
    if xxh3_64_intdigest(data) != _TRAILER.unpack(trailer)[1]:
        raise DamageError("its share fails its checksum")
    try:
        summary = msgspec.msgpack.decode(data, type=Summary)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamageError(f"its share cannot be read: {error}") from None
    check_state(summary.state)
    return summary
