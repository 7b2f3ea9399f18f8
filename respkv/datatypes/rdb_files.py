"""Files of keys in Redis's own format (RDB), so that Redis and its tools can read a backup. Pure.

A file begins with `REDIS` and four digits for the version. Then each record begins with a byte that says what it is. For a key that is the
type of its value, as in what DUMP returns, and the key and the value follow. An expiry stands before it. The file ends with the byte 255
and a checksum of everything before, which is 0 if there is none.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

from respkv.datatypes import rdb
from respkv.datatypes.dumps import Value, read_value
from respkv.errors import ClientError, MalformedDumpError

HEADER: Final = b"REDIS%04d" % rdb.VERSION
_MAGIC: Final = b"REDIS"
_CHECKSUM_BYTES: Final = 8
_PIECE_BYTES: Final = 1 << 20

_SLOT = 244
_LIBRARY = 245
_IDLE_TIME = 248
_FREQUENCY = 249
_FACT = 250
_SIZES = 251
_EXPIRES_AT_MS = 252
_EXPIRES_AT_S = 253
_DATABASE = 254
_END = 255
_SKIPPED: Final = {_SLOT: "nnn", _IDLE_TIME: "n", _FREQUENCY: "b", _FACT: "ss", _SIZES: "nn"}
"""Records that a restored cluster does not need. They consist of numbers, bytes and strings."""


class Entry(NamedTuple):
    """A key of a file."""

    key: bytes
    expire_at_ms: int
    """0 if it never expires."""
    payload: bytes
    """Its value, as DUMP returns it."""
    value: Value
    database: int


def packed_entry(key: bytes, expire_at_ms: int, payload: bytes) -> bytes:
    """Return the record of a key. `payload` is what DUMP has returned."""
    expiry = bytes((_EXPIRES_AT_MS,)) + expire_at_ms.to_bytes(8, "little") if expire_at_ms else b""
    return expiry + payload[:1] + rdb.string(key) + payload[1 : -rdb.FOOTER_BYTES]


def packed_libraries(payload: bytes) -> bytes:
    """Return the records of the libraries that FUNCTION DUMP has returned."""
    return payload[: -rdb.FOOTER_BYTES]


def packed_file(records: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a file with these records, piece by piece."""
    checksum = 0
    for piece in chain([HEADER], records, [bytes((_END,))]):
        checksum = rdb.checksum(piece, checksum)
        yield piece
    yield checksum.to_bytes(_CHECKSUM_BYTES, "little")


class File:
    """Reads a file. It may be a `mmap.mmap`, so that it need not fit into memory."""

    def __init__(self, data: bytes) -> None:
        """Raises ClientError if these are not the bytes of a complete file."""
        if len(data) < len(HEADER) or data[: len(_MAGIC)] != _MAGIC or not data[len(_MAGIC) : len(HEADER)].isdigit():
            raise ClientError("this is not a file of Redis")
        if int(data[len(_MAGIC) : len(HEADER)]) > rdb.VERSION_MAX:
            raise ClientError("the file was written by a later version of Redis than respkv knows")
        expected = int.from_bytes(data[-_CHECKSUM_BYTES:], "little")
        if data[-_CHECKSUM_BYTES - 1] != _END or (expected and _checksum(data) != expected):
            raise ClientError("the file is damaged or incomplete")
        self._data = data
        self.position = len(HEADER)
        self.libraries: list[bytes] = []
        """The libraries that were read so far, each as FUNCTION DUMP would return it."""

    def entries(self) -> Iterator[Entry]:
        """Return the keys one after the other. Raises ClientError at a value of a type that respkv does not know."""
        database, expire_at_ms = 0, 0
        while True:
            reader = rdb.Reader(self._data, self.position)
            kind = reader.byte()
            if kind == _END:
                return
            if kind == _EXPIRES_AT_MS:
                expire_at_ms = int.from_bytes(reader.take(8), "little")
            elif kind == _EXPIRES_AT_S:
                expire_at_ms = 1000 * int.from_bytes(reader.take(4), "little")
            elif kind == _DATABASE:
                database = reader.length()
            elif kind == _LIBRARY:
                reader.string()
                self.libraries.append(rdb.sealed(self._data[self.position : reader.position]))
            elif kind in _SKIPPED:
                _skip(reader, _SKIPPED[kind])
            else:
                key, start = reader.string(), reader.position
                try:
                    value = read_value(kind, reader)
                except MalformedDumpError:
                    name = key.decode("utf-8", "backslashreplace")
                    raise ClientError(f"respkv cannot read the value of {name}, which has the type {kind} of Redis") from None
                yield Entry(key, expire_at_ms, rdb.sealed(bytes((kind,)) + self._data[start : reader.position]), value, database)
                expire_at_ms = 0
            self.position = reader.position


def _skip(reader: rdb.Reader, fields: str) -> None:
    for field in fields:
        {"n": reader.length, "b": reader.byte, "s": reader.string}[field]()


def _checksum(data: bytes) -> int:
    """Return the checksum of a file without its end. It is calculated in pieces, because the file may not fit into memory."""
    checksum, end = 0, len(data) - _CHECKSUM_BYTES
    for start in range(0, end, _PIECE_BYTES):
        checksum = rdb.checksum(data[start : min(start + _PIECE_BYTES, end)], checksum)
    return checksum
