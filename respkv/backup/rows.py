"""Sorted runs of rows, divided into blocks, and the merge of several runs. Pure.

The *name* of a row is its key in the tables: the partition, the hash of the key, and the key (see `storage.row_keys`).
A *run* yields blocks in ascending order of names. A row with an empty record says that the node has dropped the key: it
hides that key's rows in earlier runs.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
import zstandard

from respkv.datatypes.collection import open_record
from respkv.errors import DamageError
from respkv.versions import vectors
from respkv.versions.records import FORM_AT, PLAIN_FORM_MAX, identity, is_collection

Block = tuple[list[bytes], list[bytes]]
"""The names of some rows, and their records. A block is never empty."""
Run = Iterator[Block]
Merge = Callable[[bytes, list[bytes]], bytes]
"""Merges the records of one key: `merge_records`, or `LargeRows.merge`."""

BLOCK_BYTES: Final = 256 << 10
_LEVEL: Final = 1
_decode: Final = msgspec.msgpack.Decoder(Block).decode


def compressed(data: bytes) -> bytes:
    """Return some bytes compressed, and with a checksum."""
    return zstandard.ZstdCompressor(level=_LEVEL, write_checksum=True).compress(data)


def decompressed(data: bytes) -> bytes:
    """Raises DamageError."""
    # `zstandard.decompress` would allocate as much memory as a damaged header says.
    stream = zstandard.ZstdDecompressor().decompressobj(write_size=BLOCK_BYTES)
    try:
        content = stream.decompress(data)
    except zstandard.ZstdError as error:
        raise DamageError(f"a block of rows cannot be read: {error}") from None
    if not stream.eof:
        raise DamageError("a block of rows lacks its checksum")
    return content


def pack_block(block: Block) -> bytes:
    return compressed(msgspec.msgpack.encode(block))


def unpack_block(data: bytes) -> Block:
    """Raises DamageError."""
    try:
        block: Block = _decode(decompressed(data))
    except msgspec.DecodeError as error:
        raise DamageError(f"a block of rows cannot be read: {error}") from None
    return block


def in_blocks(rows: Iterable[tuple[bytes, bytes]]) -> Run:
    """Divide (name, record) pairs, which are in order, into blocks."""
    names: list[bytes] = []
    records: list[bytes] = []
    size = 0
    for name, record in rows:
        names.append(name)
        records.append(record)
        size += len(name) + len(record)
        if size >= BLOCK_BYTES:
            yield names, records
            names, records, size = [], [], 0
    if names:
        yield names, records


def run_of(records: dict[bytes, bytes]) -> Run:
    """Return a sorted run of the records in a dict from names to records."""
    return in_blocks([(name, records[name]) for name in sorted(records)])


class _Cursor:
    """A place in a run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.names: list[bytes] = []
        self._records: list[bytes] = []
        self._at = 0
        self._advance()

    def _advance(self) -> None:
        self.names, self._records = next(self._run, ([], []))
        self._at = 0

    def take(self, last: bytes) -> Block:
        """Return the next rows of the current block, up to and including the name `last`. There may be none."""
        start, end = self._at, bisect_right(self.names, last, self._at)
        taken = self.names[start:end], self._records[start:end]
        self._at = end
        if end == len(self.names):
            self._advance()
        return taken


def merge_runs(runs: Sequence[Run], merge: Merge) -> Run:
    """Merge runs, which are given with the earliest first. Memory holds one block of each run."""
    cursors = [_Cursor(run) for run in runs]
    while cursors := [cursor for cursor in cursors if cursor.names]:
        last = min([cursor.names[-1] for cursor in cursors])
        block = _merge_blocks([taken for cursor in cursors if (taken := cursor.take(last))[0]], merge)
        if block[0]:
            yield block


def _merge_blocks(blocks: list[Block], merge: Merge) -> Block:
    if all(blocks[0][1]) and all(block == blocks[0] for block in blocks[1:]):
        return blocks[0]
    found: dict[bytes, bytes] = {}
    further: dict[bytes, list[bytes]] = {}
    for names, records in blocks:
        for index, name in enumerate(names):
            record = records[index]
            if not record:
                found.pop(name, None)
                further.pop(name, None)
            elif found.setdefault(name, record) != record:
                further.setdefault(name, []).append(record)
    for name, others in further.items():
        found[name] = merge(found[name], others)
    names = sorted([name for name, record in found.items() if record])
    return names, [found[name] for name in names]


def merge_records(first: bytes, others: list[bytes]) -> bytes:
    """Merge whole records as `collection.merge` would, but open and pack a collection only once."""
    for index, other in enumerate(others):
        if first[FORM_AT] <= PLAIN_FORM_MAX and other[FORM_AT] <= PLAIN_FORM_MAX:
            first = max(first, other)
        elif not is_collection(first) and not is_collection(other):
            first = vectors.merge(first, other)
        elif identity(first) != identity(other):
            merged = open_record(first)
            for record in others[index:]:
                merged.merge_record(record)
            return merged.pack()
    return first
