"""The file with the share of one node: its rows at a moment.

    blocks   see `rows.pack_block`. Each has rows of one partition
    ranges   the cells of large collections, before the blocks with their outlines (see `large_rows`)
    summary  `Summary` in msgpack
    trailer  the size of the summary (u64) | its checksum (u64) | magic 8

A share is kept only for one backup or restore. Its layout still has to stay compatible, because `respkv backup` may be
of another release than the node that it reads. So a share has the magic of version 2 only if it has ranges.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import groupby
from typing import BinaryIO, Final

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128

from respkv.backup.large_rows import LargeRows, append, large_among
from respkv.backup.replay import Base, Log, Place, large_rows_for, rows_at
from respkv.backup.rows import Block, Run, pack_block
from respkv.errors import DamageError
from respkv.moments.notes import NodeState, check_state
from respkv.storage.freeze import from_tables
from respkv.versions.records import identity

MAGIC: Final = b"respkvs1"
MAGIC_WITH_RANGES: Final = b"respkvs2"
_TRAILER: Final = struct.Struct(">QQ8s")
TRAILER_BYTES: Final = _TRAILER.size
SHARE_BLOCK_BYTES: Final = 2 << 20
"""At this size most partitions fit into one block, so that many partitions can be requested at once."""


class Partition(msgspec.Struct, frozen=True, array_like=True):
    """The rows of a partition in a share."""

    digest: bytes
    """A hash of the rows, with the identities of outlines. It does not depend on how they are divided into blocks."""
    blocks: list[tuple[int, int]]
    """The offset and the size of each block."""


class Summary(msgspec.Struct, frozen=True):
    """The table of contents of a share, with the node's state and wall time at the moment."""

    state: NodeState
    wall_ms: int
    partitions: dict[int, Partition]
    """Only the partitions that have rows."""
    has_ranges: bool = False


def write_share_at(file: BinaryIO, place: Place, *, log: Log, base: Base, scratch: BinaryIO) -> None:
    """Write the share that a base and the log since that base give. Raises DamageError."""
    large = large_rows_for(place, base=base, scratch=scratch)
    write_share(file, place, rows_at(place, log=log, base=base, large=large), large)


def write_share(file: BinaryIO, place: Place, rows: Run, large: LargeRows) -> None:
    writer = _Writer(file, large)
    partitions = {
        partition: writer.write_partition(block for _, block in blocks)
        for partition, blocks in groupby(_by_partition(rows), key=lambda each: each[0])
    }
    summary = msgspec.msgpack.encode(Summary(place.state, place.wall_ms, partitions, writer.has_ranges))
    magic = MAGIC_WITH_RANGES if writer.has_ranges else MAGIC
    file.write(summary + _TRAILER.pack(len(summary), xxh3_64_intdigest(summary), magic))


def _by_partition(rows: Run) -> Iterator[tuple[int, Block]]:
    for names, records in rows:
        start = 0
        while start < len(names):
            number = int.from_bytes(names[start][:2])
            end = bisect_left(names, (number + 1).to_bytes(2), start)
            yield from_tables(number)[0], (names[start:end], records[start:end])
            start = end


class _Writer:
    """Writes blocks and ranges."""

    def __init__(self, file: BinaryIO, large: LargeRows) -> None:
        self._file = file
        self._large = large
        self.has_ranges = False

    def write_partition(self, blocks: Iterator[Block]) -> Partition:
        of_names, of_records = xxh3_128(), xxh3_128()
        written: list[tuple[int, int]] = []
        waiting: Block = [], []
        size = 0
        for names, records in blocks:
            kept, hashed = self._write_ranges(records)
            of_names.update(b"".join(names))
            of_records.update(b"".join(hashed))
            waiting[0].extend(names)
            waiting[1].extend(kept)
            size += sum(map(len, names)) + sum(map(len, kept))
            if size >= SHARE_BLOCK_BYTES:
                written.append(append(self._file, pack_block(waiting)))
                waiting, size = ([], []), 0
        if waiting[0]:
            written.append(append(self._file, pack_block(waiting)))
        return Partition(of_names.digest() + of_records.digest(), written)

    def _write_ranges(self, records: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Write the ranges of the large rows. Returns the records for the block, and those for the digest."""
        kept, hashed = records.copy(), records.copy()
        for index in large_among(records):
            self.has_ranges = True
            kept[index] = self._large.copy_to(self._file, records[index])
            hashed[index] = identity(kept[index])
        return kept, hashed


def summary_bytes(trailer: bytes) -> int:
    """Return the size of the summary, given the end of a share. Raises DamageError."""
    if len(trailer) != TRAILER_BYTES or not trailer.endswith((MAGIC, MAGIC_WITH_RANGES)):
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
