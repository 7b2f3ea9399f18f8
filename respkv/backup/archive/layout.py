"""The names and the bytes of the objects in an archive. Pure.

    CLUSTER/NODE/CHAIN/index                               `ChainIndex`
    CLUSTER/NODE/CHAIN/log/START-END-STAMP-WALL-DIGEST     a `LogPiece` of the log
    CLUSTER/NODE/CHAIN/base/DIGEST                         a chunk of a base: bytes of a file, or a `LogPiece`

    object   magic 8 | format u16 | size of the name u16 | its name | the content in zstd | checksum of all that u64

Rule 1: This is stored data, which all later releases must open. A change needs a new `FORMAT`.
Rule 2: Only the index is ever replaced. All other names contain the digest of their content.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
import zstandard
from xxhash import xxh3_64_digest, xxh3_64_hexdigest, xxh3_128_hexdigest

from respkv.errors import DamageError
from respkv.moments.notes import Clocks, NodeState
from respkv.storage.log_format import (
    RECORD_MAGIC,
    RECORD_OVERHEAD_BYTES,
    parse_record_header,
    record_checksum,
    segment_seed,
)

FORMAT: Final = 1
MAGIC: Final = b"respkvar"
INDEX: Final = "index"
LOG: Final = "log"
BASE: Final = "base"
OBJECT_BYTES: Final = 8 << 20
"""The size of a chunk or a piece before compression. Only a single record of the log can be longer."""
ID: Final = re.compile(r"[0-9a-f]{8,64}")
"""The name of a cluster, a node or a chain."""
DIGEST: Final = re.compile(r"[0-9a-f]{32}")

_HEADER: Final = struct.Struct(">8sHH")
_CHECKSUM_BYTES: Final = 8
_LEVEL: Final = 1
_PIECE_NAME: Final = re.compile(r"(\d{20})-(\d{20})-(\d{20})-(\d{15})-([0-9a-f]{16})")


class LaterFormatError(DamageError):
    """An object is intact, but has the format of a later release."""


class LogPiece(msgspec.Struct, frozen=True):
    """Whole records of one segment of a log, as they are on the disk."""

    salt: bytes
    segment: int
    offset: int
    start: int
    """The position of the first record."""
    data: bytes

    @property
    def end(self) -> int:
        return self.start + len(self.data)

    def records(self) -> Iterator[tuple[int, bytes, int]]:
        """Yield (kind, body, position of its start). Raises DamageError."""
        data, seed, at = self.data, segment_seed(self.salt, self.segment), 0
        while at < len(data):
            body_at = at + RECORD_OVERHEAD_BYTES
            magic, kind, _, size, checksum = parse_record_header(data, at) if body_at <= len(data) else (0, 0, 0, 0, 0)
            body = data[body_at : body_at + size]
            if (
                magic != RECORD_MAGIC
                or record_checksum(body, kind=kind, seed=seed, offset=self.offset + at) != checksum
            ):
                raise DamageError(f"the record of the log at position {self.start + at} fails its checksum")
            yield kind, body, self.start + at
            at = body_at + size


class PieceName(NamedTuple):
    """What a listing tells about a piece. Names sort by their positions."""

    start: int
    end: int
    clocks: Clocks
    """The last clock note up to the end of the piece. It may lie in an earlier piece."""
    digest: str

    def __str__(self) -> str:
        return f"{self.start:020d}-{self.end:020d}-{self.clocks.stamp:020d}-{self.clocks.wall_ms:015d}-{self.digest}"


def name_piece(piece: LogPiece, clocks: Clocks) -> PieceName:
    return PieceName(piece.start, piece.end, clocks, xxh3_64_hexdigest(piece.data))


def parse_piece_name(name: str) -> PieceName | None:
    found = _PIECE_NAME.fullmatch(name)
    return found and PieceName(int(found[1]), int(found[2]), Clocks(int(found[3]), int(found[4])), found[5])


def name_chunk(content: bytes) -> str:
    return xxh3_128_hexdigest(content)


class Base(msgspec.Struct, frozen=True):
    """A snapshot of a node's tables, with the log that they may still lack. Chunks are named by their digests."""

    clocks: Clocks
    """The base can restore the moments from this stamp on."""
    position: int
    """The log position at which `log` ends, and the pieces of the chain take over."""
    files: dict[str, list[str]]
    log: list[str]
    size_bytes: int

    def chunks(self) -> set[str]:
        return {*self.log, *(chunk for chunks in self.files.values() for chunk in chunks)}


class Standing(msgspec.Struct, frozen=True):
    """The fields of a state note that say which nodes a restore needs. They are valid until the next standing."""

    clocks: Clocks
    position: int
    state: NodeState


class Flush(msgspec.Struct, frozen=True):
    """A FLUSHDB or FLUSHALL, and the time at which the node learnt of it."""

    stamp: int
    databases: list[int]
    wall_ms: int


class ChainIndex(msgspec.Struct, frozen=True):
    """The index of a chain: its bases, standings and flushes, each in the order of time."""

    retention_s: int
    bases: list[Base] = []
    standings: list[Standing] = []
    flushes: list[Flush] = []


def seal(name: str, content: bytes) -> bytes:
    """Return the bytes to store for an object: the header, the name, the compressed content and the checksum."""
    compressed = zstandard.ZstdCompressor(level=_LEVEL).compress(content)
    sealed = _HEADER.pack(MAGIC, FORMAT, len(name)) + name.encode() + compressed
    return sealed + xxh3_64_digest(sealed)


def unseal(name: str, data: bytes) -> bytes:
    """Return the content of an object. Raises DamageError, which names the object."""
    if len(data) < _HEADER.size + _CHECKSUM_BYTES or not data.startswith(MAGIC):
        raise DamageError(f"{name} is damaged, or was not written by respkv")
    _, number, size = _HEADER.unpack_from(data)
    view = memoryview(data)[:-_CHECKSUM_BYTES]
    if xxh3_64_digest(view) != data[-_CHECKSUM_BYTES:]:
        raise DamageError(f"{name} is damaged: it fails its checksum")
    if number > FORMAT:
        raise LaterFormatError(f"{name} has format {number} of archives, and this release reads format {FORMAT}")
    if (own := str(view[_HEADER.size : _HEADER.size + size], "ascii", "replace")) != name:
        raise DamageError(f"{name} is foreign: it was written as {own}")
    try:
        return zstandard.decompress(view[_HEADER.size + size :])
    except zstandard.ZstdError as error:
        raise DamageError(f"{name} is damaged: {error}") from None


def pack(value: LogPiece | ChainIndex) -> bytes:
    return msgspec.msgpack.encode(value)


def unpack[T](name: str, content: bytes, kind: type[T]) -> T:
    """Decode the content of an object. Raises DamageError, which names the object."""
    try:
        return msgspec.msgpack.decode(content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamageError(f"{name} is damaged: {error}") from None
