"""Builds the records of servers that the tests cannot run: Redis 8.10, its JSON module, KeyDB and Dragonfly."""

from __future__ import annotations

from respkv.datatypes.kinds.documents import MODULE_ID
from respkv.datatypes.rdb.encoding import length, string

LATER_MS = 4_000_000_000_000
LATER_IN_DRAGONFLY = b"2324790400"
"""The same time in seconds from 1 February 2023."""


def strings(*texts):
    return b"".join(map(string, texts))


def fact(name, value):
    return b"\xfa" + strings(name, value)


def record(number, key, value):
    return bytes((number,)) + string(key) + value


def file_of(header, *records):
    """Return a file without a checksum, with these records in database 0."""
    return header + b"\xfe\x00" + b"".join(records) + b"\xff" + bytes(8)


def binary_document(cbor):
    """Return a value of type 7."""
    return length(MODULE_ID + 1) + b"\x05" + string(cbor) + b"\x00"


def template(number, *names):
    return b"\xf2" + length(number) + length(len(names)) + strings(*names)


def keydb_expiry(name, at_ms=LATER_MS):
    return fact(b"keydb-subexpire-key", name) + fact(b"keydb-subexpire-when", b"%d" % at_ms)


KEYDB = b"REDIS0009" + fact(b"redis-ver", b"6.3.4")
DRAGONFLY = b"REDIS0009" + fact(b"redis-ver", b"7.4.0") + fact(b"df-ver", b"df-v1.34.1")
